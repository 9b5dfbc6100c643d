//! Follows the README verbatim, with a Django project.

use baton_tests::guide::{GuideStep, exact_steps, steps};
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::package::debian_package;

use super::{assert_contains_all, run_as_user};

const README: &str = include_str!("../../../../README.md");

const REQUIREMENTS: &str = "django==4.2.16\ngunicorn==23.0.0\nwhitenoise==6.7.0\n";

const SETTINGS: &str = r#"
import os
SECRET_KEY = os.environ["SECRET_KEY"]
MIDDLEWARE.insert(1, "whitenoise.middleware.WhiteNoiseMiddleware")
DATABASES["default"]["NAME"] = ":memory:"
STATIC_ROOT = os.path.join(BASE_DIR, "staticfiles")
"#;

/// Makes the project as its tutorial does, with a database that needs no server.
const PROJECT: &str = r#"set -e
django-admin startproject shop .
sed -i "s/^DEBUG = .*/DEBUG = False/; s/^ALLOWED_HOSTS = .*/ALLOWED_HOSTS = ['*']/" shop/settings.py
cat /tmp/settings >>shop/settings.py
printf 'SECRET_KEY=not-for-real\nGREETING="hello there"\n' | tee .env >.env.production
echo .env >.gitignore
git init -q && git config user.name ann && git config user.email ann@shop.example && git add manage.py shop .gitignore && git commit -qm first"#;

/// Returns `urls.py`. `front` and `cart` are the Python expressions for the responses of `/` and
/// `/cart`.
fn urls(front: &str, cart: &str) -> String {
    format!(
        "import os\nfrom django.contrib import admin\nfrom django.http import HttpResponse\nfrom django.urls import path\n\
         urlpatterns = [\n    path('admin/', admin.site.urls),\n    path('upload', lambda request: HttpResponse(request.FILES['photo'].size)),\n    \
         path('cart', lambda request: HttpResponse({cart})),\n    path('', lambda request: HttpResponse({front})),\n]\n"
    )
}

const GREETING: &str = "os.environ['GREETING']";
const FAILURE: &str = "os.environ['STRIPE_KEY']";

/// Sends a form as a browser does. Django accepts its `Origin` only if it knows that the request
/// came by HTTPS.
const UPLOAD: &str = "token=$(curl -sfc - -o /dev/null https://shop.example/admin/login/ | awk '/csrftoken/ { print $7 }')
    head -c 20000000 /dev/urandom | curl -sSf -b csrftoken=$token -F csrfmiddlewaretoken=$token -F photo=@- -H 'Origin: https://shop.example' https://shop.example/upload";

/// Visitors of `/cart`, who write the status of each answer into a file.
const VISITORS: &str = r"systemd-run --unit=visitors -p RuntimeMaxSec=600 -p StandardOutput=append:/tmp/statuses \
    sh -c 'while sleep 0.5; do curl -sI --cacert /srv/pebble/root.pem https://shop.example/cart?[1-8] | grep ^HTTP; done'";

/// Where the project's Python comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PythonSource {
    /// The one that `baton new` proposes, from a mirror.
    Bundled,
    /// Debian's own, which takes half the time.
    System,
}

/// Writes the project, and gives `web1` its packages.
pub(crate) fn put_django(lab: &Lab) {
    let laptop = &lab[LAPTOP];
    // Debian 11 has the oldest Python.
    lab["web1"].put_wheels("3.9", &format!("{REQUIREMENTS}typing_extensions"));
    laptop.put_file("/tmp/settings", SETTINGS);
    run_as_user(laptop, PROJECT, 0);
    laptop.put_in_project("requirements.txt", REQUIREMENTS);
    laptop.put_in_project("shop/urls.py", &urls(GREETING, GREETING));
}

/// Follows the section "Set it up".
pub(crate) fn set_up(lab: &Lab, python: PythonSource) {
    let laptop = &lab[LAPTOP];
    put_django(lab);
    lab.start_authority(90 * 24 * 3600);
    lab.point_domain("shop.example", &["lb1"]);
    let setup = steps(README, "Set it up");
    assert_eq!(
        setup.iter().filter(|step| matches!(step, GuideStep::Run { server: LAPTOP, .. })).count(),
        5
    );
    let mut output = String::new();
    for step in &setup {
        let GuideStep::Run { command, .. } = step else {
            panic!("no file is edited on any server")
        };
        if python == PythonSource::System {
            laptop.run_as_user("sed -i '/^python = /d' baton.toml");
        }
        let line = if command.contains("group create") { "{} --yes" } else { "{}" };
        output += &step.run_wrapped(lab, line).assert_code(0).stdout;
    }
    assert_contains_all(
        &output,
        &[
            "Recovery key",
            "found Django",
            "https://shop.example has its certificate",
            "not uploaded: .env, .env.production",
            "migrate",
            "done: 2 of 2",
        ],
    );
    assert!(!output.contains("node.toml") && !output.contains("warning"), "{output}");
    laptop.wait_for("curl -sfL shop.example | grep -x 'hello there' && curl -sf https://shop.example/static/admin/css/base.css");
    assert_eq!(laptop.output(UPLOAD), "20000000");
    laptop.output("! test -e /var/lib/baton/mesh");
    assert_contains_all(&run_as_user(laptop, "baton audit", 0), &["dev"]);
}

/// Deploys a changed project after [`set_up`], while visitors use the site.
pub(crate) fn update_without_failed_request(lab: &Lab) {
    let laptop = &lab[LAPTOP];
    laptop.output(VISITORS);
    laptop.put_in_project("shop/urls.py", &urls("'second'", GREETING));
    run_as_user(laptop, "baton group set web --min-healthy 1s && baton deploy", 0);
    laptop.output("systemctl stop visitors");
    assert_eq!(laptop.output("cut -d ' ' -f 2 /tmp/statuses | sort -u | xargs"), "200");
    assert_eq!(laptop.output("curl -sf https://shop.example https://shop.example"), "secondsecond");
}

#[test]
fn archive_binary_runs_the_demo_and_the_five_setup_commands() {
    let Some(lab) = Lab::start(["web1", "web2", "lb1", LAPTOP]) else { return };
    let laptop = lab.set_up_laptop(&debian_package());
    laptop.output("baton package /tmp --format tar --compression 1 && dpkg --purge baton");
    run_as_user(
        laptop,
        "mkdir -p ~/.local/bin && tar -xzf /tmp/baton-*.tar.gz -C ~/.local/bin --strip-components=1",
        0,
    );
    run_as_user(laptop, "baton demo --nodes 3", 0);
    if lab["web1"].put_mirror(&["python=3.13"]) {
        lab["web1"].use_mirror();
        set_up(&lab, PythonSource::Bundled);
        assert_contains_all(
            &run_as_user(laptop, "baton run -- python --version", 0),
            &["Python 3.13."],
        );
    }
}

/// Runs the shell command in its standard input at a terminal, types the password of `sudo` each
/// time, and agrees to each question.
const TERMINAL: &str = r#"
import os, pty, re, signal, sys, time
signal.alarm(600)
line = sys.stdin.read()
child, terminal = pty.fork()
if child == 0:
    os.execvp("bash", ["bash", "-c", line])
seen = b""
try:
    while data := os.read(terminal, 4096):
        sys.stdout.buffer.write(data)
        seen += data
        if prompt := re.search(rb"(assword for [^\n]*: |\[y/n\] )$", seen, re.I):
            seen = b""
            time.sleep(0.5)
            os.write(terminal, b"y\n" if prompt[1].startswith(b"[") else b"open sesame\n")
except OSError:
    pass
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"#;

#[test]
fn commands_work_through_a_jump_host_and_with_a_password_for_sudo() {
    let Some(lab) = Lab::start(["web1", "web2", "web3", "lb1", "jump", LAPTOP]) else { return };
    let laptop = lab.set_up_laptop(&debian_package());
    laptop.put_file("/home/ann/.ssh/config", "Host web? lb1\n  ProxyJump dev@jump\n");
    for server in &lab.servers()[..4] {
        server.output(
            "echo 'dev:open sesame' | chpasswd && sed -i 's/NOPASSWD: //' /etc/sudoers.d/dev",
        );
        server.output("echo AllowUsers dev@$(getent hosts jump | cut -d ' ' -f 1) >/etc/ssh/sshd_config.d/jump.conf && systemctl restart ssh");
    }
    laptop.put_file("/tmp/terminal.py", TERMINAL);
    put_django(&lab);
    lab.start_authority(90 * 24 * 3600);
    lab.point_domain("shop.example", &["lb1"]);
    let at_terminal = |step: &GuideStep<'_>| {
        let output =
            step.run_wrapped(&lab, "python3 /tmp/terminal.py <<'END'\n{}\nEND").assert_code(0);
        assert!(!output.stdout.contains("sesame"), "{}", output.stdout);
        output.stdout
    };
    for step in steps(README, "Set it up") {
        laptop.run_as_user("sed -i '/^python = /d' baton.toml");
        at_terminal(&step);
    }
    laptop.wait_for("curl -sfL shop.example | grep -x 'hello there'");

    let [deploy, roll_back, add, _] = exact_steps(README, "Every day");
    laptop.put_in_project("shop/urls.py", &urls("'second'", GREETING));
    assert_contains_all(&at_terminal(&deploy), &["done: 2 of 2"]);
    assert_eq!(laptop.output("curl -sf https://shop.example"), "second");
    at_terminal(&roll_back);
    assert_contains_all(&at_terminal(&add), &["web3 runs", "lb1 sends to it"]);
    assert_eq!(laptop.output("curl -sf https://shop.example"), "hello there");
}

#[test]
fn five_commands_deploy_a_django_project_and_a_bad_release_rolls_back() {
    let Some(lab) = Lab::start(["web1", "web2", "web3", "lb1", LAPTOP]) else { return };
    let laptop = lab.set_up_laptop(&debian_package());
    set_up(&lab, PythonSource::System);
    let [deploy, roll_back, add, logs] = exact_steps(README, "Every day");
    laptop.output(VISITORS);
    let statuses = || laptop.output("cut -d ' ' -f 2 /tmp/statuses | sort -u | xargs");

    // The visit stops this release before it gets any user.
    laptop.put_in_project("shop/urls.py", &urls(FAILURE, FAILURE));
    assert_contains_all(&deploy.run(&lab).assert_code(3).stdout, &["/ answers 500", "rolled back"]);
    assert_eq!(statuses(), "200");

    // Only the error guard can stop this one.
    laptop.put_in_project("shop/urls.py", &urls(GREETING, FAILURE));
    assert_contains_all(
        &deploy.run_wrapped(&lab, "{} --version no-cart").assert_code(3).stdout,
        &["no-cart has failed ", "--no-error-guard", "rolled back"],
    );
    assert_eq!(statuses(), "200 500");
    laptop.output("systemctl stop visitors");
    laptop.put_in_project("shop/urls.py", &urls("'second'", GREETING));
    run_as_user(laptop, "baton group set web --min-healthy 1s", 0);
    deploy.follow(&lab, 0);
    assert_eq!(laptop.output("curl -sf https://shop.example https://shop.example"), "secondsecond");
    roll_back.follow(&lab, 0);
    assert_contains_all(&add.run(&lab).assert_code(0).stdout, &["web3 runs", "lb1 sends to it"]);
    laptop.output("for i in 1 2 3 4 5 6; do curl -sf https://shop.example | grep -x 'hello there' || exit; done");
    logs.run_wrapped(
        &lab,
        "grep -m 1 ' web3 web: .*Listening at' <(timeout 60 {} 2>&1) && kill $!",
    )
    .assert_code(0);
    for server in &lab.servers()[..3] {
        server.output(
            "! grep '^[^#]' /etc/baton/node.toml && ! grep -rs not-for-real /var/cache/baton",
        );
    }
}
