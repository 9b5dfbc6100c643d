//! A group grows from two servers to ten, and nobody edits a file on the new servers.

use baton_tests::client::LoadClient;
use baton_tests::guide::{command, exact_steps};
use baton_tests::lab::Lab;
use baton_tests::package::debian_package;
use baton_tests::webhook_receiver::WebhookReceiver;

use super::{ENV_GUIDE, GROUPS_GUIDE, env_value, put_shop, run_logged};
use crate::shop::assert_none_failed;

const NEW_SERVERS: [&str; 8] = ["web3", "web4", "web5", "web6", "web7", "web8", "web9", "web10"];

/// A value with every character that a shell, systemd or a dotenv parser would mangle.
const TRICKY_VALUE: &str = " s3cr3t 'a' \"b\" \\n \\ $HOME `c` %n # ä\r\n\tend\\\n";

/// Script that signs in to the web UI, and prints a page.
const PAGE: &str = r#"
code=$(baton web | sed -n 's/.*sign-in=//p')
token=$(curl -s -H 'Content-Type: application/json' -d "{\"code\": \"$code\"}" localhost:7403/session | cut -d'"' -f4)
curl -fsN -m 2 -H "Authorization: Bearer $token" "localhost:7403/live?page=$1"
"#;

/// Every way in which a server shows its mesh, each with a word that proves that the command has
/// worked.
const INSPECTION_COMMANDS: [(&str, &str); 18] = [
    ("baton status; baton status -o json", "web10"),
    ("baton audit; baton audit -o json", "STRIPE_KEY"),
    ("baton doctor; baton doctor -o json", "findings"),
    ("baton events; baton events -o json", "STRIPE_KEY"),
    ("baton rollout list -g web; baton rollout list -g web -o json", "STRIPE_KEY"),
    ("baton group show web; baton group show web -o json", "web10"),
    ("baton env list -g web; baton env list -g web -o json", "STRIPE_KEY"),
    ("api overview", "web10"),
    ("api export", "web10"),
    ("api health", "web10"),
    ("api groups/web/variables", "STRIPE_KEY"),
    ("sh page /; sh page /history", "groups/web"),
    ("sh page /groups/web", "web10"),
    ("sh page /audit", "STRIPE_KEY"),
    ("baton export /tmp/mesh.tar && cat /tmp/mesh.tar", "STRIPE_KEY"),
    ("cat /var/lib/baton/state.redb", "STRIPE_KEY"),
    ("cat /proc/[0-9]*/cmdline", "journal[d]"),
    (
        "journalctl -u baton; api environments/web; systemctl show baton-web; cat /etc/systemd/system/baton-web.service",
        "Started",
    ),
];

#[test]
fn two_servers_become_ten_and_get_a_new_secret_without_a_failed_request() {
    let package = debian_package();
    let Some(lab) = Lab::start(["web1", "web2", "lb1", "db1"].into_iter().chain(NEW_SERVERS))
    else {
        return;
    };
    let (web1, lb1) = (&lab["web1"], &lab["lb1"]);
    let webs = || lab.servers().iter().filter(|it| it.name.starts_with("web"));
    let receiver = WebhookReceiver::start(lab.host_address().into());
    web1.install_package(&package);
    lab.allow_ssh("web1");
    lb1.output("systemctl enable --now haproxy");
    lb1.output(
        r"printf 'frontend public\n bind :80\n default_backend web\n' >>/etc/haproxy/haproxy.cfg",
    );
    run_logged(web1, "baton init acme --with web2,db1 --witness lb1", 0);
    lab["db1"].put_file(
        "/etc/baton/node.toml",
        format!("[notifications.chat]\nwebhook = '{}/hook'\n", receiver.address),
    );
    run_logged(&lab["db1"], "systemctl reload baton", 0);
    put_shop(web1, "");
    web1.put_file(
        "/root/.env.production",
        "\u{feff}# shop\r\nexport STRIPE_KEY='first s3cr3t'\r\nDEBUG=false # note\r\n",
    );

    exact_steps::<3>(GROUPS_GUIDE, "Create a group").iter().for_each(|step| step.follow(&lab, 0));
    run_logged(web1, "baton group create db --servers db1", 0);
    assert_eq!(
        [env_value(web1, "STRIPE_KEY"), env_value(&lab["web2"], "DEBUG")],
        ["first s3cr3t", "false"]
    );
    let users = LoadClient::browse_at((lb1.address, 80).into(), "/pay", 50);
    let added = run_logged(web1, &format!("baton server add {} -g web", NEW_SERVERS.join(",")), 0);
    assert!(added.contains("and lb1 sends to them"), "{added}");
    assert!(webs().all(|server| env_value(server, "STRIPE_KEY") == "first s3cr3t"));
    assert!(webs().all(|server| server.shell("grep -q '^[^#]' /etc/baton/node.toml").code == 1));
    command(GROUPS_GUIDE, "baton server add").follow(&lab, 0);

    run_logged(web1, "baton group set web --max-unavailable 3 --min-healthy 3s", 0);
    command(ENV_GUIDE, "baton env set STRIPE_KEY")
        .run_with_input(&lab, TRICKY_VALUE)
        .assert_code(0);
    webs().for_each(|server| assert_eq!(env_value(server, "STRIPE_KEY"), TRICKY_VALUE));
    let failed = command(ENV_GUIDE, "baton env set STRIPE_KEY")
        .run_with_input(&lab, "fatal s3cr3t")
        .assert_code(3)
        .stdout;
    assert!(failed.contains("cannot use ${STRIPE_KEY}"), "{failed}");
    webs().for_each(|server| assert_eq!(env_value(server, "STRIPE_KEY"), TRICKY_VALUE));
    assert_none_failed(users);

    // This one passes the probe.
    let users = LoadClient::browse_at((lb1.address, 80).into(), "/pay", 100);
    let failed = command(ENV_GUIDE, "baton env set STRIPE_KEY")
        .run_with_input(&lab, "expired s3cr3t")
        .assert_code(3)
        .stdout;
    assert!(failed.contains("with the new settings has failed"), "{failed}");
    users.finish();
    webs().for_each(|server| assert_eq!(env_value(server, "STRIPE_KEY"), TRICKY_VALUE));

    let api = "api() { curl -s --unix-socket /var/lib/baton/baton.sock baton/v1/$1; }";
    let mut wrong = Vec::new();
    for server in ["web1", "lb1", "db1"] {
        lab[server].put_file("/root/page", PAGE);
        // A witness gets no releases, and so writes no export.
        for (line, word) in INSPECTION_COMMANDS
            .iter()
            .filter(|entry| server != "lb1" || !entry.0.contains("mesh.tar"))
        {
            let found = lab[server]
                .output(&format!("{api}; ({line}) 2>&1 | grep -aoE '{word}|s3cr[3]t' | sort -u"));
            if found.trim() != word.replace(['[', ']'], "") {
                wrong.push(format!("{server}: {line}: {found:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    for server in ["lb1", "db1"] {
        lab[server].shell("grep -rlsa 's3cr[3]t' /etc /var/lib/baton /var/log /run /tmp /root /srv -D skip | grep .").assert_code(1);
    }
    receiver.wait_for("/hook", "STRIPE_KEY");
    assert!(receiver.received("/hook", "s3cr3t").is_empty());
}
