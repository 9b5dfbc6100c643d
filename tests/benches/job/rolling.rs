//! Times a rolling deployment to ten servers behind HAProxy and under load, two at a time. 2 MiB of
//! the release's 64 MiB have changed.

use std::process::Command;

use baton_tests::binaries::testd_binary;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::ports::free_port;
use baton_users::load::{LoadGenerator, LoadRequest};

use crate::median;
use crate::servers::{self, PORT, SERVICE, get, time_seconds};
use crate::steps::{DeployTimeline, STATISTICS};

const SERVERS: usize = 10;

/// Servers that may restart at once. The playbook has the same number.
const CAP: usize = 2;

/// Number and size of the files, and the number of those that change.
const FILES: (u32, u32) = (1024, 64 << 10);
const CHANGED: u32 = 32;

const REQUESTS_PER_SECOND: u32 = 50;

/// Settings with which Ansible keeps its connections, and needs one round trip for a task.
const ANSIBLE: &str = "[defaults]\ninventory = hosts\nforks = 10\ninterpreter_python = /usr/bin/python3\n\
                       [ssh_connection]\npipelining = true\nssh_args = -o ControlMaster=auto -o ControlPersist=600s\n";

/// Unit of the service, for Ansible.
const UNIT: &str =
    "[Service]\nWorkingDirectory=/srv/current\nExecStart=/usr/local/bin/testd 8000 --in-lab\n";

#[derive(clap::Args)]
pub struct RollingOptions {
    /// Seconds for which each server must be ready before the next one goes. baton's default is 10, and 2 in a rollback.
    #[arg(long, default_value_t = 2)]
    min_healthy: u32,
    /// Turn baton's visit off, to see what it costs.
    #[arg(long)]
    no_visit: bool,
}

#[derive(Clone, Copy, Debug)]
enum Tool {
    Baton,
    Ansible,
}

pub fn compare(options: &RollingOptions, runs: u32, alone: bool) {
    let start = median((0..3).map(|_| bare_start_seconds()));
    let step_floor = start + f64::from(options.min_healthy);
    println!("The service starts in {start:.2} s, and min_healthy is {} s.\n", options.min_healthy);
    println!(
        "| tool | whole job | until the first server leaves | step | of which restart | step beyond start and min_healthy \
         | after the last restart | failed requests |\n|{}",
        " --- |".repeat(8)
    );
    for tool in [Tool::Baton].into_iter().chain((!alone).then_some(Tool::Ansible)) {
        let names = Vec::from_iter((1..=SERVERS).map(|it| format!("web{it}")));
        let lab = servers::start(&Vec::from_iter(names.iter().map(String::as_str).chain(["lb1"])));
        servers::build(&lab["web1"], 0, FILES, CHANGED);
        tool.prepare(&lab, options);
        let frontend = (lab["lb1"].address, 80).into();
        wait("the balancer serves", || get(frontend, "/").ok());
        let load =
            LoadGenerator::start(REQUESTS_PER_SECOND, move |_| Ok(LoadRequest::get(frontend, "/")));
        let timelines = Vec::from_iter((1..=runs).map(|number| {
            servers::build(&lab["web1"], number, FILES, CHANGED);
            let version = format!("v{number}");
            let deploy = || drop(lab["web1"].output(&tool.command(&version, options)));
            DeployTimeline::record(&lab, &version, deploy)
        }));
        let served = load.finish();
        let step = median(timelines.iter().map(|it| it.step(CAP)));
        println!(
            "| {tool:?} | {:.1} | {:.1} | {step:.2} | {:.2} | {:.2} | {:.1} | {} of {} |",
            median(timelines.iter().map(|it| it.done)),
            median(timelines.iter().map(DeployTimeline::before_first)),
            median(timelines.iter().map(DeployTimeline::restart)),
            step - step_floor,
            median(timelines.iter().map(DeployTimeline::after_last)),
            served.failed,
            served.requests,
        );
    }
}

impl Tool {
    /// Deploys the first version.
    fn prepare(self, lab: &Lab, options: &RollingOptions) {
        let (first, balancer) = (&lab["web1"], &lab["lb1"]);
        let webs = Vec::from_iter(lab.servers().iter().filter(|it| it.name != balancer.name));
        balancer.put_file("/root/statistics", STATISTICS);
        balancer.output("cat statistics >>/etc/haproxy/haproxy.cfg");
        match self {
            Self::Baton => {
                let pages = if options.no_visit { "pages = []\n" } else { "" };
                first.put_file("/root/build/baton.toml", format!("{SERVICE}{pages}"));
                // The timeline asks each server from this machine, which is not the balancer.
                let policy = format!(
                    "--max-unavailable {CAP} --min-healthy {}s --intended open-port:any",
                    options.min_healthy
                );
                servers::form_mesh(lab, &webs, &format!("vars = {{ port = '{PORT}' }}"), &policy);
                first.output(&self.command("v0", options));
                lab.start_balancer();
            }
            Self::Ansible => prepare_ansible(lab, &webs),
        }
    }

    fn command(self, version: &str, RollingOptions { min_healthy, .. }: &RollingOptions) -> String {
        match self {
            Self::Baton => format!("baton deploy ./build -g web --version {version}"),
            Self::Ansible => format!(
                "LC_ALL=C.UTF-8 ansible-playbook deploy.yml -e version={version} -e min_healthy={min_healthy}"
            ),
        }
    }
}

fn prepare_ansible(lab: &Lab, webs: &[&LabServer]) {
    let (first, balancer) = (&lab["web1"], &lab["lb1"]);
    lab.allow_ssh("web1");
    let (mut hosts, mut backend) = (String::from("lb1\n[web]\n"), String::new());
    for server in webs {
        let name = &server.name;
        server.put_file("/etc/systemd/system/shop.service", UNIT);
        first.output(&format!("rsync -a --mkpath build/ {name}:/srv/releases/v0/"));
        server.output("ln -s /srv/releases/v0 /srv/current && systemctl start shop");
        hosts += &format!("{name}\n");
        backend += &format!(" server {name} {}:{PORT} check inter 1s\n", server.address);
    }
    first.put_file("/root/hosts", hosts);
    first.put_file("/root/ansible.cfg", ANSIBLE);
    first.put_file("/root/deploy.yml", include_str!("deploy.yml"));
    first.output("LC_ALL=C.UTF-8 ansible all -m ping");
    let lines = format!("frontend public\n bind :80\n default_backend web\nbackend web\n{backend}");
    balancer.put_file("/root/backend", lines);
    balancer.output("cat backend >>/etc/haproxy/haproxy.cfg && systemctl start haproxy");
}

/// Returns the seconds that the service needs to start, without any tool. Its requests end at once,
/// so its drain takes no time.
fn bare_start_seconds() -> f64 {
    let port = free_port();
    let mut child = Command::new(testd_binary()).arg(port.to_string()).spawn().unwrap();
    let took = time_seconds(|| {
        while get(([127, 0, 0, 1], port).into(), "/ready").is_err() {
            assert!(child.try_wait().unwrap().is_none(), "the service has ended");
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
    });
    child.kill().unwrap();
    child.wait().unwrap();
    took
}
