//! A removed group leaves only what the command lists, and takes nothing from another one.

use baton_tests::lab::laptop::LAPTOP;

use super::{bare, deploy};
use crate::groups::typed;

/// Lists the paths with the name of the group, its service or its domain, and the settings that mention it.
const TRACES: &str = "find /etc /var -xdev -path '*shop*' -prune -print; grep -rl shop /etc/baton /etc/nginx /etc/letsencrypt /etc/systemd; true";

#[test]
fn nothing_is_left_of_a_removed_group_but_what_the_command_lists() {
    let Some(lab) = bare(&["web1", "web2", "lb1"], "lb1") else { return };
    let (laptop, web1, lb1) = (&lab[LAPTOP], &lab["web1"], &lab["lb1"]);
    typed(
        &lab,
        "baton init acme --with dev@web1,dev@web2 --witness dev@lb1 && baton group create blog --kind static --servers web1 --port 8001 --yes",
        0,
    );
    typed(
        &lab,
        "echo blog >index.html && baton new && sed -i 's/^service.*/service = \"blog\"/' baton.toml",
        0,
    );
    deploy(&lab, "blog");
    typed(
        &lab,
        "rm index.html baton.toml && mkdir -p ~/lines/domain && echo 'gzip off;' >~/lines/domain/own.conf && echo 'pm.max_requests = 9' >~/lines/php.conf",
        0,
    );
    let create = "baton group create shop --kind php --servers web1 --port 8000 --persist uploads --balancer lb1 --domain shop.example --lines ~/lines --yes";
    typed(&lab, create, 0);
    laptop.put_in_project("index.php", "<?php echo file_put_contents('uploads/photo', 'kept');");
    typed(&lab, "baton new && sed -i 's/^service.*/service = \"shop\"/' baton.toml", 0);
    deploy(&lab, "shop");
    web1.output("echo '# mine' >/etc/nginx/baton-site/shop/mine.conf");

    lb1.output("mv ~dev/.ssh /root/ssh");
    let mut said = typed(&lab, "baton group remove shop --yes", 0);
    lb1.output("mv /root/ssh ~dev/.ssh");
    let finish =
        said.lines().find_map(|line| line.strip_prefix("to finish: ")).expect(&said).to_owned();
    said += &typed(&lab, &finish, 0);
    web1.wait_for("baton status | grep '^All is well'");
    for server in [web1, lb1] {
        let traces = server.output(TRACES);
        let unlisted = Vec::from_iter(traces.lines().filter(|path| !said.contains(path)));
        assert!(unlisted.is_empty(), "{}: {unlisted:#?}\n{said}", server.name);
        server.output("nginx -t && ! ss -Hltn | grep -E ':(8000|443) '");
    }
    assert_eq!(
        web1.output("cat /var/lib/baton-groups/shop/uploads/photo /etc/nginx/baton-site/shop/*"),
        "kept# mine"
    );
    assert_eq!(laptop.output("curl -sSf web1:8001"), "blog");
    let releases = typed(&lab, "baton release list", 0);
    assert!(releases.contains("blog") && !releases.contains("shop"), "{releases}");

    typed(&lab, create, 0);
    deploy(&lab, "shop");
    assert_eq!(laptop.output("curl -sSf https://shop.example/"), "4");
}
