//! Times real artifacts from a laptop to twenty servers, from the command to its end. Each machine
//! sends at the same limited speed.

use baton_tests::bittorrent::{aria2_options, tracker_response};
use baton_tests::corpus::{Artifact, JAR, NODE_MODULES};
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use crate::artifacts::{checksum, copy_tree, limit_rate};
use crate::median;
use crate::servers::{self, Interface, time_seconds};

const SERVERS: usize = 20;
const MBIT: u32 = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Baton,
    /// BitTorrent without encryption, with a `tar.zst` that the laptop packs and each server unpacks.
    Aria2,
    /// `rsync -z` over ssh to all servers at once.
    Rsync,
}

pub fn compare(runs: u32, alone: bool) {
    let tools = if alone { &[Tool::Baton][..] } else { &[Tool::Baton, Tool::Aria2, Tool::Rsync] };
    // A first deployment needs servers that have no chunk of it.
    let all = Vec::from_iter((0..runs).map(|_| {
        let lab = start();
        Vec::from_iter(tools.iter().map(|tool| tool.measure(&lab)))
    }));
    println!(
        "| tool | first deployment of node_modules | update of the JAR |\n| --- | --- | --- |"
    );
    for (index, tool) in tools.iter().enumerate() {
        let [first, update] = [0, 1].map(|case| median(all.iter().map(|run| run[index][case])));
        println!("| {tool:?} | {first:.1} | {update:.1} |");
    }
}

fn start() -> Lab {
    let names = Vec::from_iter((1..=SERVERS).map(|number| format!("web{number}")));
    let mut lab = servers::start(&Vec::from_iter(names.iter().map(String::as_str)));
    let settings = "directory = '/srv/web'\n[groups.jar]\ndirectory = '/srv/jar'";
    servers::form_mesh(&lab, &Vec::from_iter(lab.servers()), settings, "");
    Interface::Ssh.add_source(&mut lab);
    lab.servers().iter().for_each(|server| limit_rate(server, MBIT));

    let peers = lab.servers().iter().map(|server| server.address);
    lab[LAPTOP].put_file("/srv/announce", tracker_response(peers));
    lab[LAPTOP].output("systemd-run python3 -m http.server -d /srv 80");
    lab[LAPTOP].wait_for("curl -sf -o /dev/null localhost/announce");
    for server in lab.servers() {
        server.put_file("/root/complete", "#!/bin/sh\necho >/root/arrived\n");
        server.output("chmod +x complete && mkfifo arrived");
    }
    lab
}

impl Tool {
    /// Returns the seconds for the first deployment of one artifact, and for the update of another.
    fn measure(self, lab: &Lab) -> [f64; 2] {
        let first = self.deploy(lab, &NODE_MODULES, 0, "web");
        // This deployment is not timed. rsync would take minutes, and aria2 gains nothing from it.
        if self != Self::Aria2 {
            limit_rate(&lab[LAPTOP], if self == Self::Rsync { 1000 } else { MBIT });
            self.deploy(lab, &JAR, 0, "jar");
            limit_rate(&lab[LAPTOP], MBIT);
        }
        let seconds = [first, self.deploy(lab, &JAR, 1, "jar")];
        eprintln!("{self:?}: {seconds:.1?}");
        seconds
    }

    fn deploy(self, lab: &Lab, artifact: &Artifact, version: usize, group: &str) -> f64 {
        let laptop = &lab[LAPTOP];
        laptop.output("rm -rf build");
        copy_tree(&artifact.directory(version), laptop);
        let on_all = |command: String| {
            format!("seq -f web%g {SERVERS} | xargs -P 0 -I SERVER sh -c \"{command}\"")
        };
        let directory = match self {
            Self::Baton => format!("/srv/{group}"),
            _ => format!("/srv/{self:?}-{group}"),
        };
        let aria2 = format!(
            "systemd-run -q --same-dir --unit aria2 aria2c {}",
            aria2_options(laptop.address)
        );
        let command = match self {
            Self::Baton => format!("baton --ssh root@web1 deploy ./build -g {group}"),
            Self::Rsync => on_all(format!("rsync -az --delete build/ SERVER:{directory}")),
            Self::Aria2 => format!(
                "tar -cC build . | zstd -T0 >archive && mktorrent -l 18 -a http://{}/announce -o torrent archive && \
                 {aria2} --bt-seed-unverified && {}",
                laptop.address,
                on_all(format!(
                    "ssh SERVER 'cat >torrent && {aria2} --on-bt-download-complete=/root/complete && read line <arrived && \
                     mkdir {directory} && tar --zstd -xf archive -C {directory}' <torrent"
                ))
            ),
        };
        let mut output = String::new();
        let seconds = time_seconds(|| output = laptop.output(&format!("{command} 2>&1")));
        output.lines().filter(|line| line.starts_with("took")).for_each(|line| eprintln!("{line}"));
        let expected = checksum(laptop, "build");
        for server in lab.servers() {
            if self == Self::Aria2 {
                server.output("systemctl stop aria2 && rm -f torrent archive*");
            }
            assert!(server.name == LAPTOP || checksum(server, &directory) == expected);
        }
        seconds
    }
}
