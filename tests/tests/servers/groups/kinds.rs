//! Group settings combined with nginx, two slots, builds, a reboot, local `node.toml` files, and an
//! adopted unit.

use baton_tests::client::LoadClient;
use baton_tests::guide::{command, exact_steps};
use baton_tests::lab::{Lab, LabServer};

use super::{ENV_GUIDE, GROUPS_GUIDE, env_value, put_shop, run_logged};
use crate::shop::{assert_none_failed, wait_until};

const BUILD: &str = r#"
[build]
command = ["sh", "-c", "echo token $NPM_TOKEN, key $STRIPE_KEY.; printf %s $NPM_TOKEN | wc -c >built"]
[[task]]
name = "migrate"
command = ["sh", "-c", "printf %s \"$STRIPE_KEY ${workers}\" >>uploads/task"]
"#;

const SITE: &str =
    "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }";

const ADOPTED_UNIT: &str = "[Service]\nWorkingDirectory=/root/shop\nEnvironment=DEBUG=unit\n\
                        ExecStart=/usr/bin/gunicorn --bind 0.0.0.0:8000 shop:app\n[Install]\nWantedBy=multi-user.target\n";

fn start_mesh(names: &[&str]) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    lab.form_mesh();
    Some(lab)
}

fn wait_for_status(server: &LabServer, expected: &str) {
    wait_until(60, expected, || server.shell("baton status").stdout.contains(expected));
}

#[test]
fn two_slots_behind_nginx_get_vars_paths_and_secrets_without_a_failed_request() {
    let Some(lab) = start_mesh(&["web1", "web2", "lb1"]) else { return };
    let (web1, web2, lb1) = (&lab["web1"], &lab["web2"], &lab["lb1"]);
    let create = "baton group create web --servers web1,web2 --port 8000 --balancer lb1";
    let without_site = format!("{create} --default-server=false");
    assert!(run_logged(web1, &without_site, 1).contains("neither nginx nor HAProxy runs there"));
    lb1.output("systemctl enable --now nginx");
    assert!(run_logged(web1, create, 0).contains("include /etc/nginx/baton/web.conf;"));
    lb1.put_file("/etc/nginx/sites-enabled/default", SITE);
    lb1.output("systemctl reload nginx");
    run_logged(web1, "baton group set web --min-healthy 2s --separate-files", 0);
    exact_steps::<2>(GROUPS_GUIDE, "Change a group").iter().for_each(|step| step.follow(&lab, 0));
    command(ENV_GUIDE, "baton env set NPM_TOKEN").run_with_input(&lab, "npm-s3cr3t").assert_code(0);
    run_logged(web1, "printf first-key | baton env set STRIPE_KEY", 0);
    put_shop(web1, BUILD);
    assert!(
        run_logged(web1, "baton deploy ./shop --build --version v1", 0)
            .contains("token ${NPM_TOKEN}, key .")
    );
    assert_eq!(run_logged(web2, "baton run -- cat built", 0).trim(), "10");
    let of_task = [web1, web2]
        .map(|server| server.shell("cat /var/lib/baton-groups/web/uploads/task").stdout);
    assert_eq!(of_task.concat(), "first-key 8");

    let users = LoadClient::browse((lb1.address, 80).into(), 50);
    run_logged(web1, "printf fatal-key | baton env set STRIPE_KEY", 3);
    assert_eq!([web1, web2].map(|it| env_value(it, "STRIPE_KEY")), ["first-key"; 2]);
    run_logged(web1, "printf second-key | baton env set STRIPE_KEY", 0);
    assert_eq!([web1, web2].map(|it| env_value(it, "STRIPE_KEY")), ["second-key"; 2]);
    command(ENV_GUIDE, "baton env unset").follow(&lab, 0);
    assert!(
        command(ENV_GUIDE, "baton env list").run(&lab).assert_code(0).stdout.contains("STRIPE_KEY")
    );
    assert_none_failed(users);

    web2.power_off();
    run_logged(web1, "baton server quarantine web2 && baton group set web --allow-downtime", 0);
    run_logged(web1, "printf third-key | baton env set STRIPE_KEY", 0);
    web2.power_on();
    wait_until(90, "the service after the boot", || !env_value(web2, "STRIPE_KEY").is_empty());
    assert_eq!(env_value(web2, "STRIPE_KEY"), "third-key");

    command(GROUPS_GUIDE, "baton group remove").follow(&lab, 0);
    wait_until(30, "the end of the group", || {
        [web1, web2]
            .iter()
            .all(|server| server.output("cat /var/lib/baton/groups.json").trim() == "{}")
    });
    assert_eq!(env_value(web2, "STRIPE_KEY"), "");
}

#[test]
fn env_file_overrides_the_group_until_migrated_and_an_export_keeps_the_values() {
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
    run_logged(
        web1,
        "baton group set web --allow-downtime --min-healthy 1s && baton deploy ./shop --version v1",
        0,
    );

    run_logged(web1, "baton group create web --servers web1 --port 8000", 0);
    let [import, status] = exact_steps(ENV_GUIDE, "Move over from env_file");
    import.follow(&lab, 0);
    wait_for_status(web1, "on web1 (STRIPE_KEY)");
    assert!(
        status
            .run(&lab)
            .stdout
            .contains(ENV_GUIDE.lines().find(|it| it.starts_with("web: node.toml")).unwrap())
    );
    web1.put_file("/etc/baton/node.toml", "[groups.web\n");
    run_logged(web1, "systemctl reload baton", 1);
    web1.put_file("/etc/baton/node.toml", "");
    run_logged(web1, "systemctl reload baton && rm /etc/shop.env && baton restart", 0);
    assert_eq!(env_value(web1, "STRIPE_KEY"), "of the # file");
    assert!(!run_logged(web1, "baton status", 0).contains("overrides"));

    run_logged(web1, "baton export acme.tar && baton env unset STRIPE_KEY", 0);
    assert_eq!(env_value(web1, "STRIPE_KEY"), "");
    command(ENV_GUIDE, "baton env import -g web --archive")
        .run_with_input(&lab, recovery)
        .assert_code(0);
    assert_eq!(env_value(web1, "STRIPE_KEY"), "of the # file");
}

#[test]
fn an_adopted_unit_gets_the_variables_only_if_its_server_allows_that() {
    let Some(lab) = start_mesh(&["web1"]) else { return };
    let web1 = &lab["web1"];
    put_shop(web1, "");
    web1.output("mv shop /srv && rm /srv/shop/baton.toml");
    web1.put_file("/etc/systemd/system/shop.service", ADOPTED_UNIT.replace("/root", "/srv"));
    web1.output("systemctl enable --now shop");
    web1.wait_for("curl -sf localhost:8000");
    run_logged(web1, "baton adopt shop.service -g web", 0);
    run_logged(
        web1,
        "baton group set web --allow-downtime --min-healthy 1s && baton server allow web1 --group web",
        0,
    );
    run_logged(web1, "printf group | baton env set DEBUG", 0);
    assert_eq!(env_value(web1, "DEBUG"), "unit");
    wait_for_status(web1, "group_env = true");
    web1.output("sed -i '/^\\[groups.web\\]/a group_env = true' /etc/baton/node.toml");
    run_logged(web1, "systemctl reload baton && baton restart", 0);
    assert_eq!(
        [env_value(web1, "DEBUG"), run_logged(web1, "baton run -- printenv DEBUG", 0)],
        ["group", "group\n"]
    );
}
