//! Services that have no systemd unit yet. baton generates one, with a user, settings and secrets.

use std::time::Instant;

use baton_tests::client::LoadClient;
use baton_tests::guide::exact_steps;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;

const BALANCERS: &str = include_str!("../../steps/balancers.txt");
const OPERATION: &str = include_str!("../../steps/operation.txt");
const SETTINGS_GUIDE: &str = include_str!("../../steps/settings.txt");

/// Web service that answers with its user, the last letter of each secret, and whether it can see
/// the daemon's files.
const SHOP: &str = r#"
import os, pwd
SEES = [pwd.getpwuid(os.getuid()).pw_name, os.environ["STRIPE_KEY"][-1], os.environ["FROM_COMMAND"][-1],
    open(os.environ["CREDENTIALS_DIRECTORY"] + "/tls-key").read()[-1], str(os.listdir("/var/lib/baton"))]
def application(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [" ".join(SEES).encode()]
"#;

/// Script of the release that prints its server, its arguments and what the service sees.
const MANAGE: &str = "#!/usr/bin/python3\nimport shop, socket, sys\nprint(socket.gethostname(), *sys.argv[1:], *shop.SEES)\n";

const RELEASE: &str = "service = \"shop\"\n\
    [run]\ncommand = [\"gunicorn\", \"--workers\", \"2\", \"--bind\", \"0.0.0.0:${port}\", \"shop\"]\n\
    [ready]\nhttp = \"http://127.0.0.1:${port}/\"\n\
    [[task]]\nname = \"check\"\ncommand = [\"python3\", \"-c\", \"import shop; print('sees', *shop.SEES)\"]\n";

/// Repository whose build records its working directory, its user, and the server's files that it
/// can read. The service serves that record.
const REPOSITORY: &str = r#"
service = "shop"
[build]
command = ["sh", "-c", "python3 -m venv --without-pip venv && (pwd; id -un; cat /etc/shop.env; ls /var/lib/baton) >built 2>&1"]
[run]
command = ["venv/bin/python3", "-m", "http.server", "${port}"]
[ready]
command = ["sh", "-c", "test $(id -un) = baton-web && curl --silent --fail http://127.0.0.1:${port}/built"]
"#;

/// Commits all files in the directory, which becomes a repository.
const COMMIT: &str = "git init --quiet --initial-branch=main && git add . && \
    git -c user.name=Ann -c user.email=ann@example.org commit --quiet --message=Change";

const SETTINGS: &str = "[groups.web]\nvars = { port = \"8080\" }\nenv_file = \"/etc/shop.env\"\n\
    env_command = [\"cat\", \"/etc/vault\"]\ncredentials = { tls-key = \"/etc/shop.key\" }\n";

/// Lists every file, command line and unit property that contains a secret. The pattern is written
/// so that it does not match itself.
const FIND_SECRETS: &str = "find / -xdev -type f -exec grep -lE 's3cr[3]t' {} +; \
    grep -lE 's3cr[3]t' /proc/[0-9]*/cmdline; systemctl show '*' | grep -E 's3cr[3]t'";

#[test]
fn service_gets_a_user_and_secrets_and_rotating_a_secret_fails_no_request() {
    let started = Instant::now();
    let Some(lab) = Lab::start_three() else { return };
    let step = |name: &str| eprintln!("{:.1} s: {name}", started.elapsed().as_secs_f32());
    lab.install_baton();
    let web = ["web1", "web2"].map(|name| &lab[name]);
    web.into_iter().for_each(configure);
    let balancer = &lab["lb1"];
    balancer.shell("systemctl enable --now haproxy").assert_code(0);
    // HAProxy reads this once `baton lb` has added the backend.
    balancer.put_file("/tmp/web.cfg", "\nfrontend public\n    bind :80\n    default_backend web\n");
    balancer.shell("cat /tmp/web.cfg >>/etc/haproxy/haproxy.cfg").assert_code(0);
    lab.form_mesh();
    step("the mesh has formed");

    lab["web1"].shell("baton group set web --min-healthy 2s").assert_code(0);
    lab["web1"].put_file("/root/build/baton.toml", RELEASE);
    lab["web1"].put_file("/root/build/shop.py", SHOP);
    lab["web1"].put_file("/root/build/manage.py", MANAGE);
    lab["web1"].output("chmod +x /root/build/manage.py");
    lab["web1"].shell("baton deploy /root/build -g web --version v1").assert_code(0);
    add_backend(&lab);
    assert_eq!(web.map(local_page), [(); 2].map(|()| "baton-web a b c ['current']".to_owned()));
    let log = "journalctl --output=cat --grep=^sees";
    let output: String = web.iter().map(|server| server.shell(log).stdout).collect();
    assert_eq!(output, "sees baton-web a b c ['current']\n", "one server has run the task");
    step("the service runs, and before it the task");

    let run = "baton run -g web -- python3 -c 'import shop; print(\"${HOME} $HOME\", *shop.SEES)'";
    let ended = lab["web2"].shell(run).assert_code(0);
    assert_eq!(ended.stdout, "${HOME} $HOME baton-web a b c ['current']\n");
    lab["web2"]
        .shell("echo input | baton run -g web -- sh -c 'read word && exit 7'")
        .assert_code(7);
    lab.allow_ssh("web1");
    let [here, there] = exact_steps(OPERATION, "Commands in the environment of a service");
    assert_eq!(here.run(&lab).assert_code(0).stdout, "web1 shell baton-web a b c ['current']\n");
    assert_eq!(there.run(&lab).assert_code(0).stdout, "web2 check baton-web a b c ['current']\n");
    step("a command has run in its environment");

    let client = LoadClient::browse((balancer.address, 80).into(), 50);
    // The service was started before its balancer was added.
    balancer.wait_for(
        "baton status | grep -F 'web1 (FORWARDED_ALLOW_IPS), web2 (FORWARDED_ALLOW_IPS)'",
    );
    lab["web1"].output("baton restart -g web");
    for server in web {
        server.put_file("/etc/shop.env", "STRIPE_KEY=s3cr3t-d\n");
    }
    wait("the status names the changed setting", || {
        let status = lab["lb1"].shell("baton status").stdout;
        status.contains("web1 (STRIPE_KEY), web2 (STRIPE_KEY)").then_some(())
    });
    let [status, restart] = exact_steps(SETTINGS_GUIDE, "Change a value");
    let shown = SETTINGS_GUIDE.lines().find(|line| line.starts_with("web: ")).unwrap();
    wait("the status has the line that the guide shows", || {
        status.run(&lab).stdout.contains(shown).then_some(())
    });
    restart.follow(&lab, 0);
    assert_eq!(web.map(local_page), [(); 2].map(|()| "baton-web d b c ['current']".to_owned()));
    let served = client.finish_after(200);
    assert_eq!(served.failed, 0, "{served:?}");
    step("a secret has changed");

    let searches = std::thread::scope(|scope| {
        let searches = web.map(|server| scope.spawn(move || server.shell(FIND_SECRETS).stdout));
        searches.map(|search| search.join().unwrap())
    });
    for found in searches {
        let mut found: Vec<_> = found.lines().collect();
        found.sort_unstable();
        assert_eq!(found, ["/etc/shop.env", "/etc/shop.key", "/etc/vault"]);
    }
    step("the secrets are nowhere else");

    let log = lab["web2"].shell("baton logs -g web").assert_code(0).stdout;
    assert!(log.contains("Listening at: http://0.0.0.0:8080"), "{log}");
    let server = &lab["web2"];
    server.shell("systemctl disable baton").assert_code(0);
    server.reboot();
    wait("the service starts at boot, without baton", || {
        (local_page(server) == "baton-web d b c ['current']").then_some(())
    });
    step("the service starts at boot");
}

#[test]
fn release_is_built_at_the_service_path_without_access_to_secrets() {
    let Some(lab) = Lab::start(["web1", "web2"]) else { return };
    lab.install_baton();
    lab.servers().iter().for_each(configure);
    lab.form_mesh();
    lab["web1"].shell("baton group set web --min-healthy 1s").assert_code(0);
    deploy_builds(&lab["web1"]);
    let seen = "/var/lib/baton/current/web\nbaton_build-web\n\
                cat: /etc/shop.env: Permission denied\ncurrent\n";
    for server in lab.servers() {
        assert_eq!(server.shell("curl --silent http://127.0.0.1:8080/built").stdout, seen);
    }
}

/// Gives a server its settings, and a secret from each kind of source.
fn configure(server: &LabServer) {
    server.put_file("/etc/baton/node.toml", SETTINGS);
    server.put_file("/etc/shop.env", "STRIPE_KEY=s3cr3t-a\n");
    server.put_file("/etc/vault", "FROM_COMMAND=\"s3cr3t b\"\n");
    server.put_file("/etc/shop.key", "s3cr3t-c");
    server.shell("chmod 600 /etc/shop.env /etc/vault /etc/shop.key").assert_code(0);
}

/// Follows the guide to HAProxy. Only its last command changes the configuration.
fn add_backend(lab: &Lab) {
    let [print, compare, apply] = exact_steps(BALANCERS, "HAProxy");
    let config = || lab["lb1"].output("cat /etc/haproxy/haproxy.cfg");
    let before = config();
    let backend = print.run(lab).assert_code(0).stdout;
    assert!(["backend web", "server web1 ", "server web2 "].iter().all(|it| backend.contains(it)));
    assert!(compare.run(lab).assert_code(0).stdout.contains("+backend web\n"));
    assert_eq!(config(), before);
    apply.follow(lab, 0);
    assert!(lab["lb1"].output("curl --silent --fail http://lb1/").starts_with("baton-web "));
}

/// Deploys a commit that must be built, and then one whose build fails.
fn deploy_builds(server: &LabServer) {
    let deploy = "cd /root/shop && baton deploy git+file:///root/shop#main -g web";
    server.put_file("/root/shop/baton.toml", REPOSITORY);
    server.shell(&format!("cd /root/shop && {COMMIT}")).assert_code(0);
    server.shell(deploy).assert_code(0);
    let again = server.shell(deploy).assert_code(0).stdout;
    assert!(again.contains("was built before"), "{again}");

    let failing = REPOSITORY.replace("python3 -m venv", "echo no compiler; exit 3;");
    server.put_file("/root/shop/baton.toml", failing);
    server.shell(&format!("cd /root/shop && {COMMIT}")).assert_code(0);
    let rejected = server.shell(deploy).assert_code(2).stderr;
    assert!(rejected.ends_with("the build failed: exit code 3\nno compiler\n"), "{rejected}");
    assert_eq!(server.shell("baton release list | grep --count ^shop").stdout, "1\n");
}

/// Fetches the page from the server itself, bypassing the balancer.
fn local_page(server: &LabServer) -> String {
    server.shell("curl --silent --fail http://127.0.0.1:8080/").stdout
}
