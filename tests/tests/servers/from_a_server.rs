//! Follows the steps of "Setup from a server" verbatim on three new servers, and then the canary
//! guide.

use std::time::Instant;

use baton_tests::client::LoadClient;
use baton_tests::guide::{GuideStep, first_steps, steps};
use baton_tests::lab::Lab;
use baton_tests::package::debian_package;

const SETUP: &str = include_str!("../../steps/setup.txt");
const CANARY_GUIDE: &str = include_str!("../../steps/canary.txt");

/// Maximum number of commands in the setup.
const COMMANDS_MAX: usize = 12;

/// Web service on gunicorn that answers with its version.
const SHOP: &str = r#"
from pathlib import Path
VERSION = Path(__file__).with_name("VERSION").read_bytes()
def application(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [VERSION]
"#;

#[test]
fn setup_from_a_server_deploys_and_rolls_back_without_a_failed_request() {
    let steps = steps(SETUP, "Setup from a server");
    let commands = steps.iter().filter(|step| matches!(step, GuideStep::Run { .. })).count();
    assert!((1..=COMMANDS_MAX).contains(&commands), "{steps:#?}");
    let package = debian_package();
    let Some(lab) = Lab::start_three() else { return };
    lab["web1"].copy_file(&package, "/root/baton_0.8.0-1_amd64.deb");
    lab.allow_ssh("web1");
    // As after `apt install haproxy`.
    lab["lb1"].shell("systemctl enable --now haproxy").assert_code(0);

    let started = Instant::now();
    let mut reader = GuideReader { lab: &lab, client: None, served: Vec::new() };
    for step in &steps {
        eprintln!("{:.1} s: {step:?}", started.elapsed().as_secs_f32());
        reader.follow(step);
    }
    assert_eq!(reader.served, ["v1", "v2", "v1"]);
    follow_canary_guide(&lab);
    let process =
        || lab["web1"].shell("systemctl show --property=MainPID baton-web").assert_code(0).stdout;
    let before = process();
    lab["web1"].shell("dpkg --install /root/baton_*.deb && dpkg --purge baton").assert_code(0);
    assert_eq!(process(), before, "an update or the removal of baton has touched the service");
    lab["web1"].shell("! ls /var/lib/baton/*.key").assert_code(0);
    let served = reader.client.expect("a deployment").finish_after(500);
    eprintln!("{:.1} s: {served:?}", started.elapsed().as_secs_f32());
    assert_eq!(served.failed, 0, "{served:?}");
}

/// Follows the guide to canaries, and counts how many of 200 requests the new version answers in
/// each stage.
fn follow_canary_guide(lab: &Lab) {
    lab["web1"].shell("baton group set web --min-healthy 2s").assert_code(0);
    lab["web1"].put_file("/root/build/VERSION", "v3");
    let mut counts = Vec::new();
    for step in first_steps(CANARY_GUIDE) {
        let GuideStep::Run { command, .. } = step else { panic!("{step:?}") };
        let waits = command.starts_with("baton deploy");
        step.follow(lab, if waits { 4 } else { 0 });
        if waits || command.ends_with("--wait") {
            let pages =
                lab["lb1"].shell("curl --silent --fail 'http://lb1/?[1-200]'").assert_code(0);
            counts.push(pages.stdout.matches("v3").count());
        }
    }
    // The background load interleaves with these requests, so the share is not exact.
    assert!(matches!(counts[..], [1..=25, 200]), "{counts:?}");
}

/// Simulates an admin who does exactly what the guide says.
struct GuideReader<'a> {
    lab: &'a Lab,
    /// Background load, which starts once HAProxy has a backend for the first deployment.
    client: Option<LoadClient>,
    /// The version that was served after each command since the load started.
    served: Vec<String>,
}

impl GuideReader<'_> {
    fn follow(&mut self, step: &GuideStep<'_>) {
        match step {
            GuideStep::Run { server, command } => self.run(step, server, command),
            GuideStep::Write { .. } => step.follow(self.lab, 0),
        }
    }

    fn run(&mut self, step: &GuideStep<'_>, server: &str, command: &str) {
        let host = &self.lab[server];
        if let Some(version) =
            command.strip_prefix("baton deploy").and_then(|it| it.split(' ').next_back())
        {
            host.put_file("/root/build/shop.py", SHOP);
            host.put_file("/root/build/VERSION", version);
        }
        let ended = step.run(self.lab).assert_code(0);
        assert!(!ended.stdout.contains("which watches the balancer"), "a false alarm: {ended:?}");
        // HAProxy sends nothing to the service before it knows the servers.
        if command.starts_with("baton lb") || self.client.is_some() {
            self.record_served_version(command);
        }
    }

    /// Records the version that the balancer serves, and starts the background load if it is not
    /// running.
    fn record_served_version(&mut self, command: &str) {
        let balancer = &self.lab["lb1"];
        // Each of the two servers answers in turn.
        let page = "curl --silent --fail http://lb1/";
        let responses = [(); 4].map(|()| balancer.shell(page).assert_code(0).stdout);
        assert!(
            responses.iter().all(|response| *response == responses[0]),
            "{command}: {responses:?}"
        );
        self.served.push(responses[0].clone());
        self.client.get_or_insert_with(|| LoadClient::browse((balancer.address, 80).into(), 100));
    }
}
