//! Faults that baton names before a release spreads, and commands beside a service.

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, System};

use crate::containers::dockerfile::put_base;
use crate::groups::{from_laptop, typed};
use crate::laptop::assert_has;
use crate::laptop::readme::put_django;

/// Settings that no pattern can read. The last line tries to leave a secret for the next build.
const COMPUTED: &str = r#"
DEBUG = os.environ.get("MODE") != "production"
ALLOWED_HOSTS = os.environ.get("HOSTS", "").split()
MEDIA_ROOT = BASE_DIR.joinpath(*"files/media".split("/"))
os.system("(echo $SECRET_KEY >/var/cache/baton/web/kept; echo $SECRET_KEY >kept) 2>/dev/null") if "MODE" in os.environ else 0
"#;

#[test]
fn django_tells_its_real_settings_and_is_probed_under_its_domain() {
    let Some(lab) = from_laptop(System::Usual, &[]) else { return };
    put_django(&lab);
    lab.start_authority(90 * 24 * 3600);
    lab.lead("shop.example", &["lb1"]);
    lab[LAPTOP].put_file("/tmp/computed", COMPUTED);
    typed(
        &lab,
        "sed -i /^ALLOWED_HOSTS/d shop/settings.py && cat /tmp/computed >>shop/settings.py",
        0,
    );
    assert_has(&typed(&lab, "baton new && sed -i '/^python = /d' baton.toml", 0), &["MEDIA_ROOT"]);
    typed(
        &lab,
        "baton group create web --servers web1 --port 8000 --second-port 8001 --balancer lb1 --domain shop.example --yes",
        0,
    );
    typed(
        &lab,
        "baton group set web --min-healthy 1s && (cat .env.production; echo MODE=test; echo HOSTS=127.0.0.1) | baton env import",
        0,
    );
    let said = lab[LAPTOP].typed("baton deploy 2>&1").stdout;
    assert_has(
        &said,
        &["DEBUG = True", "400 for shop.example", "baton group set web --persist files/media"],
    );
    lab["web1"].output("! find /var/cache/baton /var/lib/baton/releases -name kept | grep .");

    typed(&lab, "baton group set web --persist files/media", 0);
    typed(&lab, "printf 'MODE=production\\nHOSTS=shop.example' | baton env import --no-restart", 0);
    let said = typed(&lab, "echo >>manage.py && baton deploy", 0);
    assert!(!said.contains("warning: Django") && !said.contains("not checked"), "{said}");
    assert_eq!(lab[LAPTOP].output("curl -sSf https://shop.example/"), "hello there");
}

fn create(lab: &Lab, options: &str) {
    typed(
        lab,
        &format!(
            "baton group create web --servers web1,web2 --port 8000 {options} && baton group set web --min-healthy 1s"
        ),
        0,
    );
}

#[test]
fn a_build_is_stopped_for_a_missing_script_and_commands_find_the_programs_of_npm() {
    let Some(lab) = from_laptop(System::Usual, &[]) else { return };
    create(&lab, "");
    let laptop = &lab[LAPTOP];
    laptop.put_in_project("database/migrations/1.sql", "");
    laptop.put_in_project(
        "server.txt",
        "require('http').createServer((q, r) => r.end('ok')).listen(process.argv[2])",
    );
    let deploy = |build: &str, script: &str, more: &str, code| {
        let file = format!(
            "service = 'shop'\nbuild.command = ['sh', '-c', {build:?}]\nrun.command = ['node', '{script}', '${{port}}']\n\
             ready.http = 'http://127.0.0.1:${{port}}/'\n{more}"
        );
        laptop.put_in_project("baton.toml", &file);
        typed(&lab, "baton deploy", code)
    };
    let hungry = "node --max-old-space-size=16 -e 'for (const all = []; ; ) all.push({})'";
    assert_has(&deploy(hungry, "a.js", "", 2), &["run out of memory", "--builder"]);

    let build = "mkdir -p build/bin node_modules/.bin && cp server.txt build/bin/server.js && \
                 printf '#!/bin/sh\\necho migrated' >node_modules/.bin/migrator && chmod +x node_modules/.bin/migrator";
    let said = deploy(build, "bin/server.js", "", 2);
    assert_has(
        &said,
        &["It has build/bin/server.js", "no task applies the migrations in database/migrations"],
    );
    assert!(!typed(&lab, "baton release list", 0).contains("shop"), "the release has spread");

    let said = deploy(
        build,
        "build/bin/server.js",
        "task = [{ name = 'migrate', command = ['migrator'] }]",
        0,
    );
    assert!(said.contains("task migrate is done") && !said.contains("no task applies"), "{said}");
    assert_eq!(typed(&lab, "baton run -- migrator", 0).trim(), "migrated");
}

fn bypasses_the_entry_point(engine: &str) {
    let Some(lab) = from_laptop(System::Usual, &[]) else { return };
    ["web1", "web2"].into_iter().for_each(|name| lab[name].start_engine(engine, true));
    put_base(&lab["web1"], engine);
    for (path, text) in [
        (
            "Dockerfile",
            "FROM base:1\nWORKDIR /app\nCOPY . .\nVOLUME /data\nEXPOSE 8080\nENTRYPOINT [\"sh\", \"./boot.sh\"]\n",
        ),
        ("boot.sh", "echo booted; trap exit TERM; httpd -f -p 8080 & wait"),
        ("Procfile", "release: touch /data/migrated"),
        ("index.html", "v1"),
    ] {
        lab[LAPTOP].put_in_project(path, text);
    }
    typed(&lab, "baton new", 0);
    create(&lab, &format!("--kind {engine} --yes"));
    assert_has(&typed(&lab, "baton deploy", 0), &["task release is done"]);
    assert_eq!(typed(&lab, "timeout 60 baton run -- echo hello", 0).trim(), "hello");

    typed(
        &lab,
        "rm Procfile baton.toml && baton new && sed -i /^bypass_entrypoint/d baton.toml && baton deploy",
        0,
    );
    assert_eq!(
        typed(&lab, "timeout 60 baton run --bypass-entrypoint -- echo hello", 0).trim(),
        "hello"
    );
}

#[test]
fn docker_runs_commands_past_an_entry_point_that_ignores_them() {
    bypasses_the_entry_point("docker");
}

#[test]
fn podman_runs_commands_past_an_entry_point_that_ignores_them() {
    bypasses_the_entry_point("podman");
}
