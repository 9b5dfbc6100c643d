//! Tests the guide's recipes for Caddy and nginx with the real binaries. Retries are turned off, so
//! that they cannot hide a failed request.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use baton_tests::binaries::find_installed;
use baton_tests::client::LoadClient;
use baton_tests::mesh::{BalancerMode, MeshOptions, TestMesh, wait};
use baton_tests::ports::free_port;
use rustix::process::{Pid, Signal, kill_process};

const GUIDE: &str = include_str!("../../../docs/reference/balancers.md");

/// Returns the guide's code block that contains this comment, with the replacements applied.
fn block(comment: &str, replacements: &[(&str, &str)]) -> String {
    let block = GUIDE.split("```").find(|block| block.contains(&format!("\n# {comment}"))).unwrap();
    let (_language, block) = block.split_once('\n').unwrap();
    replacements.iter().fold(block.to_owned(), |block, (old, new)| {
        assert!(block.contains(old), "the guide no longer says {old}");
        block.replace(old, new)
    })
}

/// Stops the balancer when dropped.
struct BalancerProcess(Child);

impl BalancerProcess {
    fn start(command: &mut Command, frontend: u16) -> Self {
        let balancer = Self(command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        wait("the balancer listens", || TcpStream::connect(("127.0.0.1", frontend)).ok());
        balancer
    }
}

impl Drop for BalancerProcess {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

fn deploy(mesh: &TestMesh, version: &str) {
    let source = mesh.release_with_drain(version, &block("baton.toml of the release", &[]));
    // A slow start leaves time for requests to fail.
    fs::write(format!("{source}/MODE"), "slow").unwrap();
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version]).assert_code(0);
    mesh.assert_version(version);
}

fn assert_no_request_fails(mesh: &TestMesh, frontend: u16) {
    let client = LoadClient::browse(([127, 0, 0, 1], frontend).into(), 100);
    deploy(mesh, "v2");
    let served = client.finish_after(1_000);
    assert_eq!(served.failed, 0, "{served:?}");
}

#[test]
fn no_request_fails_behind_caddy() {
    let Some(caddy) = find_installed("caddy") else { return };
    let mut mesh = TestMesh::start_with(MeshOptions {
        nodes: 2,
        balancer: BalancerMode::Unmonitored,
        ..MeshOptions::default()
    });
    // Caddy checks the same port of each server, so each needs an address of its own.
    let (frontend, check_port) = (free_port(), free_port());
    let mut servers = Vec::new();
    for at in 0..2 {
        let (node, host) = (&mesh.nodes[at], format!("127.0.0.{}", at + 2));
        servers.push(format!("{host}:{}", node.service_port));
        let (path, agent) = (
            mesh.data_dir(at).join("baton.toml"),
            format!("127.0.0.1:{}", node.agent_port.unwrap()),
        );
        let config = fs::read_to_string(&path).unwrap();
        fs::write(path, config.replace(&agent, &format!("{host}:{check_port}"))).unwrap();
        mesh.add_config(at, "");
    }
    deploy(&mesh, "v1");
    let site = block(
        "/etc/caddy/Caddyfile",
        &[
            ("7401", &check_port.to_string()),
            ("shop.example {", &format!("http://:{frontend} {{\nbind 127.0.0.1")),
            ("web1:8000 web2:8000", &servers.join(" ")),
            ("lb_try_duration 5s", ""),
        ],
    );
    fs::write(mesh.dir().join("Caddyfile"), format!("{{\nadmin off\n}}\n{site}")).unwrap();
    let mut command = Command::new(caddy);
    let _caddy = BalancerProcess::start(
        command.arg("run").current_dir(mesh.dir()).env_clear().env("HOME", mesh.dir()),
        frontend,
    );
    assert_no_request_fails(&mesh, frontend);
}

#[test]
fn no_request_fails_behind_nginx() {
    let Some(nginx) = find_installed("nginx") else { return };
    let mut mesh = TestMesh::start(2, "1");
    deploy(&mesh, "v1");
    let (dir, frontend) = (mesh.dir().display().to_string(), free_port());
    let [web1, web2] = [0, 1].map(|at| format!("127.0.0.1:{}", mesh.nodes[at].service_port));
    let upstream =
        block("/etc/nginx/conf.d/web.conf", &[("web1:8000", &web1), ("web2:8000", &web2)]);
    fs::write(format!("{dir}/web.conf"), upstream).unwrap();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path {dir}/{it};"))
        .concat();
    let config = format!(
        "daemon off; pid {dir}/nginx.pid; events {{}} http {{ access_log off; {temporary} include {dir}/web.conf; \
         server {{ listen 127.0.0.1:{frontend}; location / {{ proxy_pass http://web; proxy_next_upstream off; }} }} }}"
    );
    fs::write(format!("{dir}/nginx.conf"), config).unwrap();
    let options = format!("-e stderr -c {dir}/nginx.conf");
    let _nginx = BalancerProcess::start(Command::new(nginx).args(options.split(' ')), frontend);
    let script = block(
        "/usr/local/bin/web-upstream",
        &[("/etc/nginx/conf.d", &dir), ("-s reload", &format!("{options} -s reload"))],
    );
    fs::write(format!("{dir}/web-upstream"), script).unwrap();
    for (at, name) in ["web1", "web2"].into_iter().enumerate() {
        // sshd runs the command of the key like this.
        let ssh = format!("'sh', '-c', 'SSH_ORIGINAL_COMMAND=$0 sh {dir}/web-upstream {name}'");
        mesh.add_config(at, &block("/etc/baton/node.toml on web1", &[(r#""ssh", "lb1""#, &ssh)]));
    }
    assert_no_request_fails(&mesh, frontend);
}
