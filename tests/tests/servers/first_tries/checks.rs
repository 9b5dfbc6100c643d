//! Mistakes that baton reports before it distributes a release, and commands that run in a
//! service's environment.

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabImage};

use crate::containers::dockerfile::import_base_image;
use crate::groups::{run_on_laptop, start_with_laptop};
use crate::laptop::assert_contains_all;
use crate::laptop::readme::put_django;

/// Django settings that are computed at run time, so that no text search finds their values. The
/// last line tries to leave a secret for the next build.
const COMPUTED_SETTINGS: &str = r#"
DEBUG = os.environ.get("MODE") != "production"
ALLOWED_HOSTS = os.environ.get("HOSTS", "").split()
MEDIA_ROOT = BASE_DIR.joinpath(*"files/media".split("/"))
MEDIA_URL = "media/"
os.system("(echo $SECRET_KEY >/var/cache/baton/web/kept; echo $SECRET_KEY >kept) 2>/dev/null") if "MODE" in os.environ else 0
"#;

#[test]
fn django_is_checked_with_its_computed_settings_and_probed_under_its_domain() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    put_django(&lab);
    lab.start_authority(90 * 24 * 3600);
    lab.point_domain("shop.example", &["lb1"]);
    lab[LAPTOP].put_file("/tmp/computed", COMPUTED_SETTINGS);
    run_on_laptop(
        &lab,
        "sed -i /^ALLOWED_HOSTS/d shop/settings.py && cat /tmp/computed >>shop/settings.py",
        0,
    );
    assert_contains_all(
        &run_on_laptop(&lab, "baton new && sed -i '/^python = /d' baton.toml", 0),
        &["MEDIA_ROOT"],
    );
    run_on_laptop(
        &lab,
        "baton group create web --servers web1 --port 8000 --second-port 8001 --balancer lb1 --domain shop.example --yes",
        0,
    );
    run_on_laptop(
        &lab,
        "baton group set web --min-healthy 1s && (cat .env.production; echo MODE=test; echo HOSTS=127.0.0.1) | baton env import",
        0,
    );
    let output = lab[LAPTOP].run_as_user("baton deploy 2>&1").stdout;
    assert_contains_all(
        &output,
        &[
            "DEBUG = True",
            "400 for shop.example",
            "baton group set web --persist files/media",
            "a route for MEDIA_URL",
        ],
    );
    let output = lab[LAPTOP].run_as_user("echo '# again' >>baton.toml && baton deploy 2>&1").stdout;
    assert_contains_all(&output, &["DEBUG = True", "--intended debug-mode:django"]);
    lab["web1"].output("! find /var/cache/baton /var/lib/baton/releases -name kept | grep .");

    run_on_laptop(&lab, "baton group set web --persist files/media", 0);
    run_on_laptop(
        &lab,
        "printf 'MODE=production\\nHOSTS=shop.example' | baton env import --no-restart",
        0,
    );
    let output = run_on_laptop(&lab, "echo >>manage.py && baton deploy", 0);
    assert!(!output.contains("warning: Django") && !output.contains("not checked"), "{output}");
    assert_eq!(lab[LAPTOP].output("curl -sSf https://shop.example/"), "hello there");
}

fn create_group(lab: &Lab, options: &str) {
    run_on_laptop(
        lab,
        &format!(
            "baton group create web --servers web1,web2 --port 8000 {options} && baton group set web --min-healthy 1s"
        ),
        0,
    );
}

#[test]
fn build_fails_on_a_missing_script_and_commands_find_npm_binaries() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    create_group(&lab, "");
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
        run_on_laptop(&lab, "baton deploy", code)
    };
    let hungry = "node --max-old-space-size=16 -e 'for (const all = []; ; ) all.push({})'";
    assert_contains_all(
        &deploy(hungry, "a.js", "migrations = false", 2),
        &["run out of memory", "--builder"],
    );

    let build = "mkdir -p build/bin node_modules/.bin && cp server.txt build/bin/server.js && \
                 printf '#!/bin/sh\\necho migrated' >node_modules/.bin/migrator && chmod +x node_modules/.bin/migrator";
    let output = deploy(build, "bin/server.js", "", 2);
    assert_contains_all(&output, &["no task applies the migrations in database/migrations"]);
    let output = deploy(build, "bin/server.js", "migrations = false", 2);
    assert_contains_all(&output, &["It has build/bin/server.js"]);
    assert!(
        !run_on_laptop(&lab, "baton release list", 0).contains("shop"),
        "the release has spread"
    );

    let output = deploy(
        build,
        "build/bin/server.js",
        "task = [{ name = 'migrate', command = ['migrator'] }]",
        0,
    );
    assert!(
        output.contains("task migrate is done") && !output.contains("no task applies"),
        "{output}"
    );
    assert_eq!(run_on_laptop(&lab, "baton run -- migrator", 0).trim(), "migrated");
}

fn check_entry_point_is_bypassed(engine: &str) {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    ["web1", "web2"].into_iter().for_each(|name| lab[name].start_engine(engine, true));
    import_base_image(&lab["web1"], engine);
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
    run_on_laptop(&lab, "baton new", 0);
    create_group(&lab, &format!("--kind {engine} --yes"));
    assert_contains_all(&run_on_laptop(&lab, "baton deploy", 0), &["task release is done"]);
    assert_eq!(run_on_laptop(&lab, "timeout 60 baton run -- echo hello", 0).trim(), "hello");

    run_on_laptop(
        &lab,
        "rm Procfile baton.toml && baton new && sed -i /^bypass_entrypoint/d baton.toml && baton deploy",
        0,
    );
    assert_eq!(
        run_on_laptop(&lab, "timeout 60 baton run --bypass-entrypoint -- echo hello", 0).trim(),
        "hello"
    );
}

#[test]
fn docker_commands_bypass_an_entry_point_that_ignores_them() {
    check_entry_point_is_bypassed("docker");
}

#[test]
fn podman_commands_bypass_an_entry_point_that_ignores_them() {
    check_entry_point_is_bypassed("podman");
}
