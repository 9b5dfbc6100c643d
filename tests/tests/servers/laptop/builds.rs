//! Builds that are started from a laptop. Each group gets its own build, and sources and secrets
//! leak to nobody else.

use std::process::Stdio;

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::package::debian_package;

use super::{assert_contains_all, run_as_user};

/// Project whose build writes a variable into its page and a token into a file, and waits while the
/// server has `/srv/hold`.
const RELEASE: &str = r#"
service = "shop"
[build]
command = ["sh", "-ec", "echo $TOKEN >.npmrc; for i in $(seq 1200); do test -e /srv/hold || break; sleep 0.1; done; rm .npmrc; echo $API $BATON_VERSION $BATON_COMMIT >index.html"]
[run]
command = ["python3", "-m", "http.server", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

const COMMIT: &str =
    "git add . && git -c user.name=ann -c user.email=ann@shop.example commit -qm next";

/// Founds a mesh of `web1` with these groups, at the ports from 8000 on. `web2` stays outside.
fn start(groups: &[&str]) -> Option<Lab> {
    let (package, lab) = (debian_package(), Lab::start(["web1", "web2", LAPTOP])?);
    let laptop = lab.set_up_laptop(&package);
    laptop.put_in_project("baton.toml", RELEASE);
    laptop.put_in_project("settings.py", "canary-in-source");
    run_as_user(
        laptop,
        &format!("git init -qb main && {COMMIT} && baton init acme --with dev@web1"),
        0,
    );
    for (port, group) in (8000..).zip(groups) {
        run_as_user(
            laptop,
            &format!(
                "baton group create {group} --servers web1 --port {port} && baton group set {group} --min-healthy 1s --allow-downtime"
            ),
            0,
        );
    }
    Some(lab)
}

#[test]
fn a_build_is_reused_only_with_the_same_variables() {
    let Some(lab) = start(&["web", "staging"]) else { return };
    let (laptop, web) = (&lab[LAPTOP], &lab["web1"]);
    let commit = run_as_user(laptop, "git rev-parse HEAD", 0).trim().to_owned();
    let version = &commit[..12];
    let page = |port: u16| web.output(&format!("curl -sf 127.0.0.1:{port}"));
    run_as_user(
        laptop,
        "for g in web staging; do printf api-of-$g | baton env set API -g $g --build; printf same-token | baton env set TOKEN -g $g --build=only; done",
        0,
    );
    run_as_user(laptop, "baton deploy -g staging", 0);
    assert_eq!(page(8001), format!("api-of-staging {version} {commit}"));
    run_as_user(laptop, "baton run -g staging -- printenv TOKEN", 1);

    assert_contains_all(
        &run_as_user(laptop, &format!("baton plan {version} -g web"), 2),
        &["the values that staging has for API,"],
    );
    assert_contains_all(
        &run_as_user(laptop, "baton deploy -g web", 0),
        &["other values for API, so"],
    );
    assert_eq!(page(8000), format!("api-of-web {version}-build2 {commit}"));

    assert_contains_all(
        &run_as_user(laptop, "printf api-of-web | baton env set API -g staging", 0),
        &["To build it anew"],
    );
    assert_contains_all(
        &run_as_user(laptop, "baton deploy -g staging", 0),
        &["-build2 was built before"],
    );
    assert_eq!(page(8001), page(8000));

    run_as_user(laptop, "printf later | baton env set WAITS -g web --no-restart", 0);
    assert!(
        !run_as_user(laptop, "printf next-token | baton env set TOKEN -g web", 0)
            .contains("restarts")
    );

    let sparse = "git sparse-checkout set --no-cone /baton.toml && baton plan -g web";
    assert_contains_all(
        &run_as_user(laptop, sparse, 2),
        &["lacks parts of its commit", "settings.py"],
    );
}

fn find_secrets_as_nobody(server: &LabServer) -> String {
    let search = "grep -rs canary- /var/tmp /tmp /run/baton-env /var/cache/baton /var/lib/baton";
    server.shell(&format!("setpriv --reuid=nobody --regid=nogroup --clear-groups {search}")).stdout
}

#[test]
fn sources_and_secrets_leak_to_no_user_or_journal_and_are_deleted_after_the_build() {
    let Some(lab) = start(&["web"]) else { return };
    let (laptop, web) = (&lab[LAPTOP], &lab["web1"]);
    run_as_user(laptop, "baton env set KEY=canary-argument", 2);
    run_as_user(laptop, "baton env set KEY canary_argument </dev/null", 2);
    run_as_user(
        laptop,
        "baton --ssh dev@web1 follow git+https://ann:canary-password@127.0.0.1/shop -g web",
        2,
    );
    run_as_user(laptop, "printf canary-of-build | baton env set TOKEN --build=only", 0);
    run_as_user(
        laptop,
        "git config --global url.file://$PWD.insteadOf https://ann:canary-password@127.0.0.1/shop",
        0,
    );

    web.output("touch /srv/hold");
    let deploy = "baton deploy git+https://ann:canary-password@127.0.0.1/shop#main";
    let mut deploying = laptop.user_command(deploy).stdin(Stdio::null()).spawn().unwrap();
    web.wait_for("grep -qs canary-of-build /var/tmp/baton-checkout-*/files/.npmrc");
    assert_eq!(find_secrets_as_nobody(web), "");
    // This process is the one that has started the build.
    web.output("kill -9 $(ps -o ppid= -C systemd-run)");
    assert!(!deploying.wait().unwrap().success());
    web.wait_for("! grep -rqs canary-of-build /var/tmp /run/baton-env");
    assert_eq!(web.shell("journalctl --sync; journalctl -o cat | grep canary").stdout, "");

    // `script` gives the command a terminal, where ssh could take `~V` for one of its escape
    // sequences.
    let typed = r#"shown() { timeout 50 sh -c "until grep -qs '$1' ~/screen; do sleep 0.1; done"; }
        (shown 'Value of'; printf '~Vx9\npass\n'; shown 'KEY for') | timeout 60 script -qefc 'baton env set KEY' ~/screen"#;
    run_as_user(laptop, typed, 0);
    web.output("rm /srv/hold");
    run_as_user(laptop, "baton deploy", 0);
    assert_eq!(run_as_user(laptop, "baton run -- printenv KEY", 0), "~Vx9\npass\n");
}

#[test]
fn init_adds_servers_to_the_mesh_that_the_project_is_connected_to() {
    let Some(lab) = start(&[]) else { return };
    let laptop = &lab[LAPTOP];
    assert_contains_all(
        &run_as_user(laptop, "baton init other --with dev@web2", 2),
        &["in the mesh acme", "baton connect --forget"],
    );
    lab["web1"].output("systemctl stop ssh");
    assert_contains_all(
        &run_as_user(laptop, "baton init acme --with dev@web2", 2),
        &["may still exist"],
    );
    lab["web2"].output("! test -e /usr/bin/baton");
    lab["web1"].output("systemctl start ssh");
    assert!(!run_as_user(laptop, "baton init acme --with dev@web2", 0).contains("has founded"));
    assert_contains_all(
        &run_as_user(laptop, "baton server list; baton connect", 0),
        &["\nweb1 ", "\nweb2 ", "dev@web1, or else dev@web2"],
    );
}

/// Project whose installation lists what it sees, and whose build changes the installed files.
const WITH_INSTALL: &str = r#"
service = "shop"
[build]
install = ["sh", "-ec", "echo installs now; seen=$(ls); mkdir lib; echo $seen $(cat lock) $BATON_VERSION >lib/made; echo same >lib/still"]
install_from = ["lock", ".npmrc"]
command = ["sh", "-ec", "cat VERSION >>lib/made; touch lib/$(cat VERSION); echo $(cat lib/made) $(ls lib) >built; sleep 2"]
[run]
command = ["gunicorn", "--bind", "0.0.0.0:${port}", "shop:app"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

#[test]
fn dependencies_are_installed_once_per_lock_file_and_builds_cannot_change_them() {
    let Some(lab) = super::start(&[]) else { return };
    let (laptop, web1) = (&lab[LAPTOP], &lab["web1"]);
    laptop.put_in_project("baton.toml", WITH_INSTALL);
    run_as_user(
        laptop,
        "baton group create web --servers web1,web2 --port 8000 --persist media --separate-files && baton group set web --min-healthy 200ms",
        0,
    );
    assert_contains_all(
        &run_as_user(laptop, "baton deploy", 2),
        &["none of the files in build.install_from"],
    );
    let mut last = String::new();
    for (line, installs, page) in [
        ("echo one >lock && baton deploy", true, "lock one v1 made still v1"),
        ("echo v2 >VERSION && baton deploy", false, "lock one v2 made still v2"),
        ("baton deploy --clean-build", true, "lock one v2 made still v2"),
        ("echo two >lock && baton deploy", true, "lock two v2 made still v2"),
    ] {
        assert_eq!(run_as_user(laptop, line, 0).contains("installs now"), installs, "{line}");
        assert_eq!(web1.output("curl -sf web2:8000"), page);
        let inode = web1.output("stat -c %i /var/lib/baton/current/web/lib/still");
        assert!(installs || inode == last, "an installed file was packed again");
        last = inode;
    }
    assert_contains_all(
        &run_as_user(
            laptop,
            "rm lock && touch .npmrc && sed -i 's/echo installs now/cat VERSION/' baton.toml && baton deploy",
            2,
        ),
        &["has seen only .npmrc"],
    );
    let back = "echo two >lock && rm .npmrc && sed -i 's/cat VERSION;/echo installs now;/' baton.toml && echo v3 >VERSION && baton deploy";
    assert_contains_all(&run_as_user(laptop, back, 0), &["the dependencies are installed already"]);
    web1.wait_for("test $(find /var/lib/baton-groups/.web.baton -maxdepth 1 -type d -name '[0-9]*' | wc -l) = 4");
    run_as_user(laptop, "baton group remove web --yes", 0);
    web1.wait_for("test ! -e /var/cache/baton/+installed/web");
}

/// Project whose page lists the versions that its compiler's cache and its home have seen.
const WITH_CACHES: &str = r#"
service = "shop"
[build]
install = ["sh", "-ec", "test ! -e /srv/offline; mkdir lib; echo same >lib/still"]
install_from = ["package.json"]
command = ["sh", "-ec", """mkdir -p .next/cache/webpack; tee -a .next/cache/webpack/seen ~/seen <VERSION
echo $(cat .next/cache/webpack/seen) / $(cat ~/seen) >built; test ! -e broken"""]
[run]
command = ["gunicorn", "--bind", "0.0.0.0:${port}", "shop:app"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

#[test]
fn compiler_caches_are_kept_per_group_until_a_clean_build_succeeds() {
    let Some(lab) = super::start(&[]) else { return };
    let (laptop, web1) = (&lab[LAPTOP], &lab["web1"]);
    laptop.put_in_project("baton.toml", WITH_CACHES);
    laptop.put_in_project("package.json", "{}");
    for (group, port) in [("web", 8000), ("staging", 8001)] {
        run_as_user(
            laptop,
            &format!(
                "baton group create {group} --servers web1,web2 --port {port} && baton group set {group} --min-healthy 200ms"
            ),
            0,
        );
    }
    let deploy = |version: &str, options: &str, code| {
        run_as_user(laptop, &format!("echo {version} >VERSION && baton deploy {options}"), code);
        web1.output("curl -sf web2:8000")
    };
    assert_eq!(deploy("v1", "-g web", 0), "v1 / v1");
    laptop.put_in_project("broken", "");
    deploy("v2", "-g web", 2);
    run_as_user(laptop, "rm broken", 0);
    deploy("v3", "-g staging", 0);
    assert_eq!(web1.output("curl -sf web2:8001"), "v3 / v3");

    web1.output("cd /var/cache/baton/web && mkdir .m2 && chown --reference=. .m2 && touch /srv/offline .m2/settings.xml");
    deploy("v4", "-g web --clean-build", 2);
    assert_eq!(deploy("v5", "-g web", 0), "v1 v2 v5 / v1 v2 v5");
    web1.output("rm /srv/offline");
    assert_eq!(deploy("v6", "-g web --clean-build", 0), "v6 / v6");
    web1.output(
        "test -e /var/cache/baton/web/.m2/settings.xml && ! find /var/lib/baton/releases -name seen | grep .",
    );
    let copies =
        web1.output("stat -c %i /var/lib/baton/releases/shop/*/tree/lib/still | uniq | wc -l");
    assert_eq!(copies.trim(), "1");
}
