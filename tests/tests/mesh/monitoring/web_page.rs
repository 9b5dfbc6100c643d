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
use baton_tests::haproxy;
use baton_tests::mesh::{BalancerMode, MeshOptions, TestMesh};
use baton_tests::monitored_haproxy::MonitoredHaproxy;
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

/// Turns on the page of the first node.
fn serve_page(mesh: &mut TestMesh) {
    mesh.add_keys(0, &format!("web_listen = '127.0.0.1:{}'", free_port()));
}

fn sign_in_link(mesh: &TestMesh) -> String {
    mesh.cli(0, &["web"]).assert_code(0).stdout.lines().next().unwrap().to_owned()
}

#[test]
fn aborted_and_failed_rollouts_leave_a_button_that_goes_back() {
    let mut mesh = TestMesh::start(3, "1");
    serve_page(&mut mesh);
    let hold = mesh.dir().join("hold").display().to_string();
    let hook = format!(
        "[groups.web.hooks]\ntimeout = '3m'\nbefore_drain = ['sh', '-c', 'while [ -e {hold} ]; do sleep 0.1; done']\n"
    );
    (0..3).for_each(|index| mesh.add_config(index, &hook));
    mesh.deploy("v1");
    mesh.cli(0, &["group", "set", "web", "--stages", "60,100", "--soak", "1h"]).assert_code(0);
    let [v2, v3, v4] = [("v2", ""), ("v3", ""), ("v4", "crash")]
        .map(|(version, mode)| mesh.release(version, mode));
    let pid = mesh.daemon_pid(2).as_raw_nonzero().to_string();
    let arguments = ["rollbacks", &sign_in_link(&mesh), &hold, &pid, &v2, &v3, &v4];
    run_browser_script(Some(mesh.shell(0, "")), &arguments);
}

#[test]
fn group_of_plain_files_shows_its_transfers_and_activations_and_no_requests() {
    let mut mesh =
        crate::artifacts::start(2, "activate = 'echo \"<b>loaded\"; echo $BATON_VERSION'");
    serve_page(&mut mesh);
    let deploy = "head -c 300000 /dev/urandom >model; baton deploy model -g models --version v1";
    run(&mut mesh.shell(0, deploy)).assert_code(0);
    let texts =
        ["v1, 293.0 KiB", r"^29\d.\d KiB$", "1, with 293.0 KiB", r"<b>loaded\nv1", "!Requests"];
    run_browser_script(
        None,
        &[&["shows", &sign_in_link(&mesh), "/groups/models"], &texts[..]].concat(),
    );
}

#[test]
fn failed_release_shows_its_commit_its_charts_and_the_verdict_of_the_error_guard() {
    let Some(program) = haproxy::find() else { return };
    let options =
        MeshOptions { nodes: 2, balancer: BalancerMode::Monitored, ..MeshOptions::default() };
    let mut mesh = TestMesh::start_with(options);
    serve_page(&mut mesh);
    mesh.deploy("v1");
    let balancer = MonitoredHaproxy::start(&program, &mesh, |text| text);
    let script = format!(
        "cd {}; sed -i '/^.ready.$/a pages = []' baton.toml; git init -q; git add .; git -c user.name=team -c user.email=a@b commit -qm '<i>Round prices'; \
         baton group set web --watch 5m; timeout 300 curl -s --noproxy '*' --rate 50/s -o /dev/null '127.0.0.1:{}/?[1-15000]' >/dev/null & \
         baton deploy . --version v2; code=$?; kill $!; exit $code",
        mesh.release("v2", "errors"),
        balancer.haproxy.frontend_port
    );
    run(&mut mesh.shell(0, &script)).assert_code(3);
    let texts = [r"<i>Round prices \(team\)", "Error guard: failed", "requests per"];
    run_browser_script(
        None,
        &[&["shows", &sign_in_link(&mesh), "/groups/web"], &texts[..]].concat(),
    );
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
