//! Tries each group setting with each kind of service. Either the setting takes effect, or the
//! command warns that it does not.

use std::collections::BTreeSet;
use std::process::Command;

use baton_tests::binaries::{baton, run};
use baton_tests::lab::{Lab, LabImage, LabServer};

use super::run_logged;

/// CGI script for `/cgi-bin/show`. It prints its variables, and counts its calls in the `persist`
/// directory.
const SHOW: &str =
    "#!/bin/sh\necho\necho x >>../data/n\necho \"key=$KEY var=$VAR kept=$(grep -c . ../data/n)\"\n";

const SHOW_PHP: &str = "<?php @file_put_contents('data/n', 'x', FILE_APPEND); echo 'key=', getenv('KEY'), ' var=', getenv('VAR'), ' kept=', @filesize('data/n');";

/// Stands in for the balancer that a second port needs.
const DRAIN: &str = "[drain]\nbalancer_delay = '100ms'\n";

const READY: &str = "[ready]\nhttp = 'http://127.0.0.1:${port}/'\n";

/// A kind of service: one row of the test matrix.
struct ServiceCase {
    name: &'static str,
    kind: Option<&'static str>,
    page: &'static str,
    /// Settings that have no effect.
    ineffective: &'static [&'static str],
}

/// Options of `group create` that are settings. `env` stands for the variables.
const SETTINGS: [&str; 5] = ["--port", "--persist", "--var", "env", "--second-port"];

/// Options that have no effect on a service. The modules `provisioning`, `containers`, `domains`,
/// `cloud`, `guide::files` and `mesh::artifacts` test them.
const OTHER_OPTIONS: [&str; 28] = [
    "--affinity",
    "--show-files",
    "--directory",
    "--activate",
    "--check",
    "--owner",
    "--keep",
    "--request-timeout",
    "--max-upload",
    "--cdn",
    "--allow-removal",
    "--disposable",
    "--intended",
    "--domain",
    "--default-server",
    "--lines",
    "--accept-lines",
    "--certificate",
    "--behind",
    "--front-port",
    "--servers",
    "--balancer",
    "--builder",
    "--kind",
    "--yes",
    "--prepared",
    "--separate-files",
    "--help",
];

const SCRIPT: &str = "/cgi-bin/show";

const CASES: [ServiceCase; 7] = [
    ServiceCase { name: "process", kind: None, page: SCRIPT, ineffective: &[] },
    ServiceCase { name: "docker", kind: Some("docker"), page: SCRIPT, ineffective: &[] },
    ServiceCase { name: "podman", kind: Some("podman"), page: SCRIPT, ineffective: &[] },
    ServiceCase { name: "adopted", kind: None, page: SCRIPT, ineffective: &SETTINGS },
    ServiceCase {
        name: "static",
        kind: Some("static"),
        page: "/data/n",
        ineffective: &["--var", "env", "--second-port"],
    },
    ServiceCase {
        name: "files",
        kind: None,
        page: "/data/n",
        ineffective: &["--persist", "--var", "env", "--second-port"],
    },
    ServiceCase {
        name: "php",
        kind: Some("php"),
        page: "/show.php",
        ineffective: &["--second-port"],
    },
];

/// Writes the project of a case, and prepares the server as an admin would. Returns the command
/// that deploys it.
fn put_project(server: &LabServer, case: &ServiceCase, port: u16) -> String {
    let (name, env) = (case.name, "env = { VAR = '${colour}' }");
    let section = match name {
        "process" => {
            format!("[run]\ncommand = ['./busybox', 'httpd', '-f', '-p', '${{port}}']\n{env}")
        }
        "docker" | "podman" => format!("[container]\nport = 80\n[run]\n{env}"),
        "adopted" => String::new(),
        "php" => format!("[files]\n{env}"),
        _ => "[files]".to_owned(),
    };
    for (file, text) in [("index.html", "up"), ("cgi-bin/show", SHOW), ("show.php", SHOW_PHP)] {
        server.put_file(&format!("/srv/{name}/{file}"), text);
    }
    server.put_file(
        &format!("/srv/{name}/baton.toml"),
        format!(
            "service = '{name}'\n{section}\n{}{READY}",
            if section.starts_with("[files]") { "" } else { DRAIN }
        ),
    );
    server.output(&format!("cd /srv/{name} && chmod +x cgi-bin/show && if [ -f /bin/busybox ]; then cp /bin/busybox .; fi"));
    if ["docker", "podman"].contains(&name) {
        server.start_engine(name, true);
    }
    match name {
        "docker" | "podman" => server.output(&format!(
            "mkdir -p /root/{name}/bin && cd /root/{name} && cp -r /srv/{name} app && cp /bin/busybox bin && for it in sh grep; do ln -s busybox bin/$it; done \
             && tar -c . | {name} import -c 'WORKDIR /app' -c 'CMD [\"/bin/busybox\", \"httpd\", \"-f\"]' - {name}:1 \
             && cd /srv/{name} && rm -r busybox cgi-bin index.html show.php && {name} save -o image.tar {name}:1"
        )),
        "adopted" => server.output(&format!(
            "printf '[Service]\\nWorkingDirectory=/srv/adopted\\nExecStart=/bin/busybox httpd -f -p {}\\n' >/etc/systemd/system/own.service \
             && rm /srv/adopted/baton.toml && systemctl start own && sleep 1 && baton adopt own.service -g adopted \
             && cp -r /srv/adopted /root",
            port + 100
        )),
        "files" => server.output(&format!(
            "printf '[groups.files]\\ndirectory = \"/var/www/files\"\\n' >>/etc/baton/node.toml \
             && echo 'server {{ listen {port}; root /var/www/files; }}' >/etc/nginx/conf.d/files.conf && systemctl reload-or-restart nginx"
        )),
        _ => String::new(),
    };
    format!("baton deploy {}/{name} -g {name}", if name == "adopted" { "/root" } else { "/srv" })
}

/// Returns the settings that took effect, and those that a command reported as having no effect.
fn run_case(server: &LabServer, case: &ServiceCase, port: u16) -> [BTreeSet<&'static str>; 2] {
    let (name, deploy) = (case.name, put_project(server, case, port));
    let kind = case.kind.map(|it| format!("--kind {it} --yes")).unwrap_or_default();
    let mut output = run_logged(
        server,
        &format!(
            "baton group create {name} {kind} --servers web1 --port {port} --persist data --var colour=blue"
        ),
        0,
    );
    run_logged(server, &format!("baton group set {name} --allow-downtime --min-healthy 1s"), 0);
    // Data that would be lost stops a deployment, and so does a secret that a process would lack.
    let mut refusals = String::new();
    if case.ineffective.contains(&"--persist") {
        refusals += &run_logged(server, &format!("{deploy} --version v1"), 2);
        run_logged(server, &format!("baton group set {name} --unset-persist data"), 0);
    }
    run_logged(server, &format!("{deploy} --version v1"), 0);
    output += &run_logged(server, &format!("baton group set {name} --var colour=red"), 0);
    output += &run_logged(server, &format!("printf secret | baton env set KEY -g {name}"), 0);
    let show = |port: u16| server.shell(&format!("curl -s localhost:{port}{}", case.page)).stdout;
    show(port);
    server
        .shell(&format!("[ {name} = static ] && echo kept=2 >/var/lib/baton-groups/static/data/n"));
    if name == "adopted" {
        refusals += &run_logged(server, &format!("{deploy} --version v2"), 2);
        run_logged(server, &format!("baton env unset KEY -g {name}"), 0);
    }
    let deployed = refusals + &run_logged(server, &format!("{deploy} --version v2"), 0);
    let (seen, first) = (show(port), server.shell(&format!("curl -s localhost:{port}/")).stdout);
    let second =
        server.shell(&format!("baton group set {name} --second-port {} 2>&1", port + 1)).stdout;
    let is_refused =
        second.contains("need no second port") || second.contains("--second-port has no effect");
    if !is_refused {
        run_logged(server, &format!("baton restart -g {name}"), 0);
    }
    let effects = [
        first == "up",
        seen.contains("kept=2"),
        seen.contains("var=red"),
        seen.contains("key=secret"),
        show(port + 1).contains("key="),
    ];
    let warned = |expected: &str| output.contains(expected) && deployed.contains(expected);
    let warnings = [
        warned("--port has no effect"),
        warned("persist has no effect"),
        warned("--var has no effect"),
        warned("not get KEY"),
        is_refused,
    ];
    [effects, warnings]
        .map(|all| SETTINGS.into_iter().zip(all).filter(|(_, it)| *it).map(|(it, _)| it).collect())
}

#[test]
fn the_table_has_each_option_and_each_kind() {
    let help = run(Command::new(baton()).args(["group", "create", "--help"])).assert_code(0).stdout;
    let help = help.split_once("\nOptions:").unwrap().1.split("\nOptions of all").next().unwrap();
    let is_option = |line: &&str| line.starts_with("  -") || line.starts_with("      --");
    let options = help
        .lines()
        .filter(is_option)
        .filter_map(|line| line.split([' ', '[']).find(|word| word.starts_with("--")));
    let known = SETTINGS.into_iter().chain(OTHER_OPTIONS).filter(|it| *it != "env");
    assert_eq!(BTreeSet::from_iter(options), known.collect(), "each option needs a column");
    let kinds = Vec::from_iter(CASES.iter().filter_map(|it| it.kind));
    let offered = help.split("possible values: ").nth(1).unwrap().split(']').next().unwrap();
    assert!(
        offered.split(',').all(|it| kinds.contains(&it.trim())),
        "a kind of {offered} has no row"
    );
}

fn run_cases(system: LabImage, is_tried: fn(&ServiceCase) -> bool) {
    let Some(lab) = Lab::start_with(system, ["web1"]) else { return };
    lab.install_baton();
    lab.form_mesh();
    for (case, port) in CASES.iter().zip((8000..).step_by(10)).filter(|(it, _)| is_tried(it)) {
        let (lost, seen) = SETTINGS.into_iter().partition(|it| case.ineffective.contains(it));
        assert_eq!(run_case(&lab["web1"], case, port), [seen, lost], "{}", case.name);
    }
}

#[test]
fn each_setting_reaches_a_process_and_a_container() {
    run_cases(LabImage::Standard, |it| it.ineffective.is_empty());
}

#[test]
fn settings_without_effect_on_adopted_units_or_files_are_reported() {
    run_cases(LabImage::Standard, |it| it.ineffective.len() > 1);
}

#[test]
fn each_setting_but_a_second_port_reaches_php() {
    run_cases(LabImage::Applications, |it| it.name == "php");
}
