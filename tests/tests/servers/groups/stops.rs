//! Stops that need a build, a domain or a booted server, each lifted by the command that it prints.

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabImage};

use super::{run_on_laptop, start_with_laptop};

const SERVICE: &str = r#"service = "shop"
build.command = ["sh", "-c", "echo $API >index.html"]
run.command = ["python3", "-m", "http.server", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
"#;

#[test]
fn promotion_and_astro_stop_until_the_printed_command_has_run() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    let lift = |command: &str, cause: &str| {
        let refusal = run_on_laptop(&lab, command, 2);
        assert!(refusal.contains(cause), "{refusal}");
        let (_, fix) = refusal.trim_end().rsplit_once(": baton ").unwrap();
        run_on_laptop(&lab, &format!("baton {fix} && {command}"), 0);
    };
    lab.start_authority(90 * 24 * 3600);
    lab.point_domain("shop.example", &["lb1"]);
    lab[LAPTOP].put_in_project("baton.toml", SERVICE);
    let setup = "set -e; baton group create staging --servers web2 --port 8100
        baton group create web --servers web1 --port 8000 --second-port 8001 --balancer lb1 --domain shop.example --yes
        for group in web staging; do baton group set $group --min-healthy 1s; echo $group | baton env set API -g $group --build; done
        baton deploy -g staging --version v1";
    run_on_laptop(&lab, setup, 0);
    lift("baton deploy v1 -g web", "the values that staging has for API");

    lab[LAPTOP].put_in_project("package.json", r#"{"dependencies": {"astro": "^5.17.3"}}"#);
    lab[LAPTOP].put_in_project("astro.config.mjs", "import node from '@astrojs/node'");
    lift("baton deploy -g web --version v2", r#"allowedDomains: [{ hostname: "shop.example" }]"#);
    assert_eq!(
        lab["lb1"].output("curl -sfk --resolve shop.example:443:127.0.0.1 https://shop.example"),
        "web"
    );
}

#[test]
fn dropped_and_hidden_files_stop_until_the_printed_command_has_run() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web1 = &lab["web1"];
    lab.install_baton();
    web1.put_file(
        "/etc/baton/node.toml",
        "[groups.web]\ndirectory = '/srv/shop'\nuser = 'www-data'\npersist = ['uploads']\n",
    );
    web1.put_file("/root/shop/baton.toml", "service = 'shop'\n[files]\n");
    web1.put_file("/root/shop/index.html", "shop");
    lab.form_mesh();
    web1.wait_for("baton group set web --min-healthy 1s");
    for (file, cause) in [
        ("/srv/shop/cat.jpg", "would no longer be served"),
        ("/root/shop/uploads/logo.png", "hides these files"),
    ] {
        web1.put_file(file, "picture");
        let refusal = web1.shell("baton deploy ./shop").assert_code(2).stderr;
        assert!(refusal.contains(cause), "{refusal}");
        let (_, fix) = refusal.trim_end().rsplit_once(": baton ").unwrap();
        web1.output(&format!("baton {fix} && baton deploy ./shop"));
    }
}
