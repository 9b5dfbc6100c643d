//! Web page in a real Chromium.

use std::net::TcpListener;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use baton_api::error::ApiError;
use baton_api::request::{Accepted, ActionRequest};
use baton_api::view::{self, Overview};
use baton_base::id::GroupName;
use baton_node::monitor::rules::WithNotices as _;
use baton_node::server::web_auth::WebAuth;
use baton_node::web::{WebBackend, WebUi};
use baton_protocol::node::Node;
use baton_tests::binaries::run;
use baton_tests::guide::command;
use baton_tests::mesh::TestMesh;
use baton_tests::ports::free_port;
use futures::future::BoxFuture;

use super::run_browser_script;

const MONITORING: &str = include_str!("../../../steps/monitoring.txt");

#[test]
fn operator_watches_three_servers_and_runs_each_command() {
    let mut mesh = TestMesh::start(3, "1");
    let origin = format!("127.0.0.1:{}", free_port());
    mesh.add_keys(0, &format!("web_listen = '{origin}'\nweb_sign_in = false"));
    let private = format!("web_listen = '127.0.0.1:{}'", free_port());
    mesh.add_keys(1, &private);
    mesh.add_config(0, "[gates.smoke]\ncommand = ['echo', '12 of 12 orders placed']\n");
    mesh.deploy("v1");
    let policy = ["group", "set", "web", "--stages", "30,100", "--soak", "1h", "--gates", "smoke"];
    mesh.cli(0, &policy).assert_code(0);
    let doctor = mesh.cli(0, &["doctor"]).stdout;
    assert!(doctor.contains("can read the web page on n1. "), "{doctor}");
    run_browser_script(
        None,
        &["private", mesh.cli(1, &["web"]).assert_code(0).stdout.lines().next().unwrap()],
    );
    let link = command(MONITORING, "baton web").run_in_mesh(&mesh).assert_code(0).stdout;
    let releases = ["v2", "v3", "v4", "v5"].map(|version| mesh.release(version, ""));
    let mut args = vec!["actions", link.lines().next().unwrap()];
    args.extend(releases.iter().map(String::as_str));
    run_browser_script(Some(mesh.shell(0, "")), &args);
    run_browser_script(None, &["views", &format!("http://{origin}"), "3", "runs several versions"]);

    let mut rebound = Command::new("curl");
    let rebound =
        run(rebound.args(["--noproxy", "*", "-i", "-H", "Host: evil.example.org", &origin])).stdout;
    assert!(rebound.starts_with("HTTP/1.1 421") && !rebound.contains("v1"), "{rebound}");
}

/// Overviews of a simulated mesh. They are shown in a loop, ten each second.
struct Recording {
    overviews: Vec<Overview>,
    begun: Instant,
}

impl Recording {
    /// Records the leader while a release spreads, and through the first tenth of its rollout.
    fn record(nodes: usize) -> Self {
        let (spreading, rolling) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
        let watch = |leader: &Node, now| {
            if leader.cluster().releases().len() < 2 {
                return true;
            }
            let mut overview = view::overview(leader, now);
            overview.status = overview.status.with_notices();
            let rollout = overview.status.groups.first().and_then(|it| it.last_rollout.clone());
            match rollout.filter(|it| !it.over) {
                Some(rollout) if rollout.arrived > nodes / 10 + 2 => return false,
                Some(_) => rolling.lock().unwrap().push(overview),
                None if overview.status.spreading.is_empty() => {}
                None => spreading.lock().unwrap().push(overview),
            }
            true
        };
        let ended = baton_netsim::watch(nodes, &watch);
        assert!(ended.as_ref().is_err_and(|reason| reason.ends_with("ended early")), "{ended:?}");
        let last = |all: Mutex<Vec<Overview>>| {
            let mut all = all.into_inner().unwrap();
            all.split_off(all.len().saturating_sub(50))
        };
        Self { overviews: [last(spreading), last(rolling)].concat(), begun: Instant::now() }
    }
}

impl WebBackend for Recording {
    fn overview(&self) -> BoxFuture<'_, Result<Overview, ApiError>> {
        let at = (self.begun.elapsed().as_millis() / 100) as usize % self.overviews.len();
        Box::pin(async move { Ok(self.overviews[at].clone()) })
    }

    fn act(&self, _: GroupName, _: ActionRequest) -> BoxFuture<'_, Result<Accepted, ApiError>> {
        unreachable!("nobody is signed in")
    }
}

fn show_simulated(nodes: usize) {
    let site = WebUi::new(Arc::new(Recording::record(nodes)), WebAuth::default(), Vec::new());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.spawn(async { site.serve(listener.try_into().unwrap(), axum::Router::new()).await });
    run_browser_script(None, &["views", &origin, &nodes.to_string(), "is spreading", "Time left"]);
}

#[test]
fn twenty_simulated_servers_show_a_release_spreading_and_its_rollout() {
    show_simulated(20);
}

#[test]
fn five_hundred_simulated_servers_fit_on_the_page() {
    show_simulated(500);
}
