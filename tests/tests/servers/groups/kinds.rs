//! Settings of a group with nginx, two slots, builds, a boot, files of the servers, and an adopted unit.

use baton_tests::client::Client;
use baton_tests::guide::{command, exact_steps};
use baton_tests::lab::{Lab, Server};

use super::{ENV, GROUPS, put_shop, say, value};
use crate::shop::{assert_none_failed, within};

const BUILD: &str = r#"
[build]
command = ["sh", "-c", "echo token $NPM_TOKEN, key $STRIPE_KEY.; printf %s $NPM_TOKEN | wc -c >built"]
[[task]]
name = "migrate"
command = ["sh", "-c", "printf %s \"$STRIPE_KEY ${workers}\" >>uploads/task"]
"#;

const SITE: &str =
    "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }";

const OWN_UNIT: &str = "[Service]\nWorkingDirectory=/root/shop\nEnvironment=DEBUG=unit\n\
                        ExecStart=/usr/bin/gunicorn --bind 0.0.0.0:8000 shop:app\n[Install]\nWantedBy=multi-user.target\n";

fn mesh(names: &[&str]) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    lab.form_mesh();
    Some(lab)
}

fn await_status(server: &Server, words: &str) {
    within(60, words, || server.shell("baton status").stdout.contains(words));
}

#[test]
fn two_slots_behind_nginx_get_vars_paths_and_secrets_without_a_failed_request() {
    let Some(lab) = mesh(&["web1", "web2", "lb1"]) else { return };
    let (web1, web2, lb1) = (&lab["web1"], &lab["web2"], &lab["lb1"]);
    let create = "baton group create web --servers web1,web2 --port 8000 --balancer lb1";
    let without_site = format!("{create} --default-server=false");
    assert!(say(web1, &without_site, 1).contains("neither nginx nor HAProxy runs there"));
    lb1.output("systemctl enable --now nginx");
    assert!(say(web1, create, 0).contains("include /etc/nginx/baton/web.conf;"));
    lb1.put_file("/etc/nginx/sites-enabled/default", SITE);
    lb1.output("systemctl reload nginx");
    say(web1, "baton group set web --min-healthy 2s", 0);
    exact_steps::<2>(GROUPS, "Change a group").iter().for_each(|step| step.follow(&lab, 0));
    command(ENV, "baton env set NPM_TOKEN").answer(&lab, "npm-s3cr3t").code(0);
    say(web1, "printf first-key | baton env set STRIPE_KEY", 0);
    put_shop(web1, BUILD);
    assert!(
        say(web1, "baton deploy ./shop --build --version v1", 0)
            .contains("token ${NPM_TOKEN}, key .")
    );
    assert_eq!(say(web2, "baton run -- cat built", 0).trim(), "10");
    let of_task =
        [web1, web2].map(|it| it.shell("cat /var/lib/baton-groups/web/uploads/task").stdout);
    assert_eq!(of_task.concat(), "first-key 8");

    let users = Client::browse((lb1.address, 80).into(), 50);
    say(web1, "printf fatal-key | baton env set STRIPE_KEY", 3);
    assert_eq!([web1, web2].map(|it| value(it, "STRIPE_KEY")), ["first-key"; 2]);
    say(web1, "printf second-key | baton env set STRIPE_KEY", 0);
    assert_eq!([web1, web2].map(|it| value(it, "STRIPE_KEY")), ["second-key"; 2]);
    command(ENV, "baton env unset").follow(&lab, 0);
    assert!(command(ENV, "baton env list").run(&lab).code(0).stdout.contains("STRIPE_KEY"));
    assert_none_failed(users);

    web2.power_off();
    say(web1, "baton server quarantine web2 && baton group set web --allow-downtime", 0);
    say(web1, "printf third-key | baton env set STRIPE_KEY", 0);
    web2.power_on();
    within(90, "the service after the boot", || !value(web2, "STRIPE_KEY").is_empty());
    assert_eq!(value(web2, "STRIPE_KEY"), "third-key");

    command(GROUPS, "baton group remove").follow(&lab, 0);
    within(30, "the end of the group", || {
        [web1, web2].iter().all(|it| it.output("cat /var/lib/baton/groups.json").trim() == "{}")
    });
    assert_eq!(value(web2, "STRIPE_KEY"), "");
}

#[test]
fn files_of_servers_override_the_group_until_they_are_moved_over_and_an_archive_keeps_the_values() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web1 = &lab["web1"];
    lab.install_baton();
    web1.put_file("/etc/shop.env", "export STRIPE_KEY=of the # file\n");
    web1.put_file(
        "/etc/baton/node.toml",
        "[groups.web]\nvars = { port = '8000' }\nenv_file = '/etc/shop.env'\n",
    );
    let founded = web1.output("baton init acme");
    let recovery = founded.split_whitespace().find(|it| it.matches('-').count() == 13).unwrap();
    put_shop(web1, "");
    web1.wait_for("baton group show web");
    say(
        web1,
        "baton group set web --allow-downtime --min-healthy 1s && baton deploy ./shop --version v1",
        0,
    );

    say(web1, "baton group create web --servers web1 --port 8000", 0);
    let [import, status] = exact_steps(ENV, "Move over from env_file");
    import.follow(&lab, 0);
    await_status(web1, "on web1 (STRIPE_KEY)");
    assert!(
        status
            .run(&lab)
            .stdout
            .contains(ENV.lines().find(|it| it.starts_with("web: node.toml")).unwrap())
    );
    web1.put_file("/etc/baton/node.toml", "[groups.web\n");
    say(web1, "systemctl reload baton", 1);
    web1.put_file("/etc/baton/node.toml", "");
    say(web1, "systemctl reload baton && rm /etc/shop.env && baton restart", 0);
    assert_eq!(value(web1, "STRIPE_KEY"), "of the # file");
    assert!(!say(web1, "baton status", 0).contains("overrides"));

    say(web1, "baton export acme.tar && baton env unset STRIPE_KEY", 0);
    assert_eq!(value(web1, "STRIPE_KEY"), "");
    command(ENV, "baton env import -g web --archive").answer(&lab, recovery).code(0);
    assert_eq!(value(web1, "STRIPE_KEY"), "of the # file");
}

#[test]
fn an_adopted_unit_gets_the_variables_only_if_its_server_allows_that() {
    let Some(lab) = mesh(&["web1"]) else { return };
    let web1 = &lab["web1"];
    put_shop(web1, "");
    web1.output("mv shop /srv && rm /srv/shop/baton.toml");
    web1.put_file("/etc/systemd/system/shop.service", OWN_UNIT.replace("/root", "/srv"));
    web1.output("systemctl enable --now shop");
    web1.wait_for("curl -sf localhost:8000");
    say(web1, "baton adopt shop.service -g web", 0);
    say(
        web1,
        "baton group set web --allow-downtime --min-healthy 1s && baton server allow web1 --group web",
        0,
    );
    say(web1, "printf group | baton env set DEBUG", 0);
    assert_eq!(value(web1, "DEBUG"), "unit");
    await_status(web1, "group_env = true");
    web1.output("sed -i '/^\\[groups.web\\]/a group_env = true' /etc/baton/node.toml");
    say(web1, "systemctl reload baton && baton restart", 0);
    assert_eq!(
        [value(web1, "DEBUG"), say(web1, "baton run -- printenv DEBUG", 0)],
        ["group", "group\n"]
    );
}
