//! Removing a group leaves only the files that the command lists, and does not touch other groups.

use baton_tests::lab::laptop::LAPTOP;

use super::{deploy, start_bare_servers};
use crate::groups::run_on_laptop;

/// Lists the paths with the name of the group, its service or its domain, and the settings that
/// mention it.
const FIND_LEFTOVERS: &str = "find /etc /var -xdev -path '*shop*' -prune -print; grep -rl shop /etc/baton /etc/nginx /etc/letsencrypt /etc/systemd; true";

#[test]
fn nothing_is_left_of_a_removed_group_but_what_the_command_lists() {
    let Some(lab) = start_bare_servers(&["web1", "web2", "lb1"], "lb1") else { return };
    let (laptop, web1, lb1) = (&lab[LAPTOP], &lab["web1"], &lab["lb1"]);
    run_on_laptop(
        &lab,
        "baton init acme --with dev@web1,dev@web2 --witness dev@lb1 && baton group create blog --kind static --servers web1 --port 8001 --yes",
        0,
    );
    run_on_laptop(
        &lab,
        "echo blog >index.html && baton new && sed -i 's/^service.*/service = \"blog\"/' baton.toml",
        0,
    );
    deploy(&lab, "blog");
    run_on_laptop(
        &lab,
        "rm index.html baton.toml && mkdir -p ~/lines/domain && echo 'gzip off;' >~/lines/domain/own.conf && echo 'pm.max_requests = 9' >~/lines/php.conf",
        0,
    );
    let create = "baton group create shop --kind php --servers web1 --port 8000 --persist uploads --balancer lb1 --domain shop.example --lines ~/lines --yes";
    run_on_laptop(&lab, create, 0);
    laptop.put_in_project("index.php", "<?php echo file_put_contents('uploads/photo', 'kept');");
    run_on_laptop(&lab, "baton new && sed -i 's/^service.*/service = \"shop\"/' baton.toml", 0);
    deploy(&lab, "shop");
    web1.output("echo '# mine' >/etc/nginx/baton-site/shop/mine.conf");

    lb1.output("mv ~dev/.ssh /root/ssh");
    let mut output = run_on_laptop(&lab, "baton group remove shop --yes", 0);
    lb1.output("mv /root/ssh ~dev/.ssh");
    let finish =
        output.lines().find_map(|line| line.strip_prefix("to finish: ")).expect(&output).to_owned();
    output += &run_on_laptop(&lab, &finish, 0);
    web1.wait_for("baton status | grep '^All is well'");
    for server in [web1, lb1] {
        let traces = server.output(FIND_LEFTOVERS);
        let unlisted = Vec::from_iter(traces.lines().filter(|path| !output.contains(path)));
        assert!(unlisted.is_empty(), "{}: {unlisted:#?}\n{output}", server.name);
        server.output("nginx -t && ! ss -Hltn | grep -E ':(8000|443) '");
    }
    assert_eq!(
        web1.output("cat /var/lib/baton-groups/shop/uploads/photo /etc/nginx/baton-site/shop/*"),
        "kept# mine"
    );
    assert_eq!(laptop.output("curl -sSf web1:8001"), "blog");
    let releases = run_on_laptop(&lab, "baton release list", 0);
    assert!(releases.contains("blog") && !releases.contains("shop"), "{releases}");

    run_on_laptop(&lab, create, 0);
    deploy(&lab, "shop");
    assert_eq!(laptop.output("curl -sSf https://shop.example/"), "4");
}
