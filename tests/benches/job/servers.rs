//! Servers of a benchmark, and the files that `web1` deploys to them.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use baton_tests::binaries::{baton, testd_binary};
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabImage, LabServer};
use baton_tests::mesh::wait;
use serde_json::Value;

/// Port of the service.
pub const PORT: u16 = 8000;

/// Definition of the service. All its times are the defaults.
pub const SERVICE: &str = r#"
service = "shop"
[run]
command = ["/usr/local/bin/testd", "${port}", "--in-lab"]
[ready]
http = "http://127.0.0.1:${port}/ready"
"#;

/// Writes random bytes into every `step`th of `count` files, in directories of a thousand.
const WRITE_FILES: &str = r#"
import os, sys
count, size, step = map(int, sys.argv[1:])
for number in range(0, count, step):
    os.makedirs(f"/root/build/{number // 1000}", exist_ok=True)
    with open(f"/root/build/{number // 1000}/{number}", "wb") as file:
        file.write(os.urandom(size))
"#;

const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a lab, and installs `testd` on each server.
pub fn start(names: &[&str]) -> Lab {
    let lab = Lab::try_start(LabImage::Benchmarks, names.iter().copied()).unwrap();
    lab.servers()
        .iter()
        .for_each(|server| server.copy_file(testd_binary(), "/usr/local/bin/testd"));
    lab
}

/// Forms a mesh in which `members` are the group `web`, with these settings in their `node.toml`.
pub fn form_mesh(lab: &Lab, members: &[&LabServer], settings: &str, policy: &str) {
    lab.install_baton();
    for server in members {
        server.put_file("/etc/baton/node.toml", format!("[groups.web]\n{settings}\n"));
    }
    lab.form_mesh();
    wait("all are in the group", || {
        let status = lab["web1"].shell("baton status -o json").stdout;
        let status: Value = serde_json::from_str(&status).ok()?;
        (status["groups"][0]["members"] == members.len()).then_some(())
    });
    if !policy.is_empty() {
        lab["web1"].output(&format!("baton group set web {policy}"));
    }
}

/// Prepares a version in `/root/build`. Version 0 writes `count` files of `bytes` each. Later
/// versions rewrite `changed` of them.
pub fn build(source: &LabServer, version: u32, (count, bytes): (u32, u32), changed: u32) {
    let step = if version == 0 { 1 } else { count / changed };
    source.put_file("/root/write-files", WRITE_FILES);
    source.output(&format!(
        "python3 write-files {count} {bytes} {step} && echo v{version} >build/VERSION"
    ));
}

/// Returns the peak resident memory of a server's daemon.
pub fn peak_mib(server: &LabServer) -> f64 {
    let peak = "awk '/VmHWM/ { print $2 / 1024 }' /proc/$(systemctl show -P MainPID baton)/status";
    server.output(peak).trim().parse().unwrap()
}

/// Returns the response body. Any status but 200 is an error.
pub fn get(to: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&to, IO_TIMEOUT)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(io::Error::other(response)),
    }
}

pub fn time_seconds(work: impl FnOnce()) -> f64 {
    let begun = Instant::now();
    work();
    begun.elapsed().as_secs_f64()
}

/// Where the command runs, and how it reaches the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Interface {
    /// On `web1`.
    Local,
    /// On a laptop, through ssh.
    Ssh,
    /// On a CI runner, with `--remote` and a key.
    Remote,
}

impl Interface {
    pub fn source(self) -> &'static str {
        if self == Self::Local { "web1" } else { LAPTOP }
    }

    /// Adds the machine on which the command runs, and lets it log in to the servers.
    pub fn add_source(self, lab: &mut Lab) {
        if self != Self::Local {
            lab.add([LAPTOP]).unwrap();
            lab[LAPTOP].copy_file(baton(), "/usr/bin/baton");
        }
        lab.allow_ssh(self.source());
    }

    /// Returns the beginning of a command line that may deploy to a group, whose service has the same name.
    pub fn command(self, lab: &Lab, group: &str) -> String {
        match self {
            Self::Local => "baton".to_owned(),
            Self::Ssh => "baton --ssh root@web1".to_owned(),
            Self::Remote => {
                lab["web1"].output("grep -q ^remote_listen /etc/baton/node.toml || { baton config set remote_listen 0.0.0.0:7402 && systemctl restart baton; }");
                let key = lab["web1"].output(&format!(
                    "baton key new ci-{group} --service {group} --deploy {group}"
                ));
                lab[LAPTOP].put_file(&format!("/root/key-{group}"), key);
                format!("BATON_KEY=$(cat key-{group}) baton --remote web1:7402")
            }
        }
    }
}
