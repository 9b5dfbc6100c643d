//! An admin's config snippets (`--lines`) reach each new server, so that a path with a password is
//! never open.

use baton_tests::lab::laptop::LAPTOP;

use super::{deploy, start_bare_servers};
use crate::groups::run_on_laptop;

const WRITE_SNIPPETS: &str = r#"set -e; mkdir -p ~/lines/site ~/lines/domain admin private; cd ~/lines
echo 'ann:{PLAIN}open-sesame' | tee site/passwords >domain/passwords
echo 'location ^~ /private/ { auth_basic shop; auth_basic_user_file /etc/nginx/baton-site/shop/passwords; }' >site/own.conf
echo 'client_max_body_size 1g; set $realm off; if ($uri ~ ^/admin/) { set $realm shop; }
auth_basic $realm; auth_basic_user_file /etc/nginx/baton-domain/shop/passwords;' >domain/own.conf"#;

/// Requests the protected paths without a password, from both balancers and from `web3`, for at
/// most ten minutes.
const ANONYMOUS_CLIENT: &str = r#"while sleep 0.1; do
  for front in lb1 lb2; do curl -skm 1 --connect-timeout 0.2 --connect-to ::$front: -w '%{stderr}'$front' %{http_code}\n' http{,s}://shop.example/{admin,private}/; done
  curl -sm 1 -w '%{stderr}web3 %{http_code}\n' web3:8000/private/
done >/dev/null 2>/root/answers"#;

#[test]
fn password_snippet_applies_on_an_added_server_and_on_a_replaced_balancer() {
    let Some(lab) = start_bare_servers(&["web1", "web2", "web3", "lb1", "lb2"], "lb1") else {
        return;
    };
    let laptop = &lab[LAPTOP];
    run_on_laptop(&lab, WRITE_SNIPPETS, 0);
    run_on_laptop(
        &lab,
        "echo shop | tee index.html admin/index.html private/index.html && baton init acme --with dev@web1,dev@web2 --witness dev@lb1",
        0,
    );
    run_on_laptop(
        &lab,
        "baton --ssh dev@lb1 config set notifications.chat.slack http://127.0.0.1:9/",
        0,
    );
    let created = run_on_laptop(
        &lab,
        "baton group create shop --kind static --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example --lines ~/lines --yes",
        0,
    );
    assert!(created.contains("auth_basic shop") && !created.contains("open-sesame"), "{created}");
    deploy(&lab, "shop");
    lab["web2"].output("! grep -rqa open-sesame /var/lib/baton /run/baton*");
    laptop.put_file("/root/stranger", ANONYMOUS_CLIENT);
    laptop.output("systemd-run --unit stranger timeout 600 bash /root/stranger");

    let rejected = run_on_laptop(
        &lab,
        "cp -r ~/lines ~/bad && echo 'nonsense;' >>~/bad/site/own.conf && baton group set shop --lines ~/bad --yes",
        1,
    );
    assert!(rejected.contains("the lines are not kept"), "{rejected}");
    run_on_laptop(
        &lab,
        &format!("baton group set shop --intended open-port:{}", laptop.address),
        0,
    );
    let rejected = run_on_laptop(&lab, "rm -r ~/lines; baton server add dev@web3 --yes", 2);
    let accept = rejected[rejected.find("--accept-lines").expect(&rejected)..].trim();
    // Without a login, the server joins the group, and waits.
    run_on_laptop(
        &lab,
        "baton init acme --with dev@web3 && baton --ssh dev@web3 server prepare -g shop --kind static --port 8000 --yes",
        0,
    );
    assert!(
        run_on_laptop(&lab, "baton server add web3 --prepared", 4).contains("web3 gets no users")
    );
    run_on_laptop(&lab, &format!("baton server add web3 --yes {accept}"), 0);

    lab["lb1"].cut_power();
    lab.point_domain("shop.example", &["lb2"]);
    lab["web1"].wait_for("baton status | grep '4, 3 connected'");
    let replaced =
        run_on_laptop(&lab, &format!("baton server replace lb1 dev@lb2 --yes {accept}"), 0);
    assert!(replaced.contains("[notifications.chat]"), "{replaced}");
    laptop.wait_for("grep -q 'lb2 401' /root/answers && grep -q 'web3 401' /root/answers");
    let responses = laptop.output("systemctl stop stranger; sort /root/answers | uniq -c");
    println!("{responses}");
    assert!(!responses.lines().any(|line| line.ends_with("200")), "{responses}");
    assert_eq!(
        laptop.output("curl -sSfu ann:open-sesame https://shop.example/admin/ web3:8000/private/"),
        "shop\nshop"
    );
}
