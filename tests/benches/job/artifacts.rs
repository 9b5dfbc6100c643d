//! Counts the bytes between a laptop and the servers, in both directions and for the whole command, while real
//! artifacts are deployed to two servers. `rsync -z` copies to only one, and switches nothing.

use std::path::Path;
use std::process::{Command, Stdio};

use baton_tests::binaries::run;
use baton_tests::corpus::{Artifact, CORPUS};
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};

use crate::servers::{self, Interface, time_seconds};

/// Speed of the laptop's link for a first deployment, and for an update.
const MBIT: [u32; 2] = [50, 10];

#[derive(clap::Args)]
pub struct ArtifactsOptions {
    /// Measure only these.
    #[arg(value_parser = CORPUS.map(|it| it.name))]
    names: Vec<String>,
    /// Measure only this interface.
    #[arg(long, value_enum)]
    from: Option<Interface>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Rsync,
    Baton(Interface),
    /// Without the cache of the first deployment, as on a new CI runner.
    FreshBaton(Interface),
}

#[derive(Clone, Copy)]
struct Transfer {
    megabytes: f64,
    seconds: f64,
}

pub fn compare(options: &ArtifactsOptions) {
    let mut artifacts = CORPUS.to_vec();
    artifacts.retain(|artifact| {
        options.names.is_empty() || options.names.iter().any(|it| it == artifact.name)
    });
    println!(
        "| tool | artifact | first: MB | of rsync | update: MB | of rsync | seconds | of rsync |\n|{}",
        " --- |".repeat(8)
    );
    let interfaces = options.from.map_or(vec![Interface::Ssh, Interface::Remote], |it| vec![it]);
    let own_tools = interfaces.into_iter().flat_map(|it| [Tool::Baton(it), Tool::FreshBaton(it)]);
    let mut baseline = Vec::new();
    for tool in [Tool::Rsync].into_iter().chain(own_tools) {
        let results = tool.measure(&artifacts);
        if tool == Tool::Rsync {
            baseline.clone_from(&results);
        }
        let mut means = [1.0; 2];
        for ((artifact, [first, update]), [rsync_first, rsync_update]) in
            artifacts.iter().zip(results).zip(&baseline)
        {
            let ratios = [
                first.megabytes / rsync_first.megabytes,
                update.megabytes / rsync_update.megabytes,
            ];
            println!(
                "| {tool:?} | {} | {:.2} | {:.2} | {:.3} | {:.2} | {:.1} | {:.2} |",
                artifact.name,
                first.megabytes,
                ratios[0],
                update.megabytes,
                ratios[1],
                update.seconds,
                update.seconds / rsync_update.seconds
            );
            means
                .iter_mut()
                .zip(ratios)
                .for_each(|(mean, ratio)| *mean *= ratio.powf(1.0 / artifacts.len() as f64));
        }
        println!("| {tool:?} | geometric mean | | {:.2} | | {:.2} | | |", means[0], means[1]);
    }
}

impl Tool {
    /// Returns the first deployment and the update of each artifact.
    fn measure(self, artifacts: &[Artifact]) -> Vec<[Transfer; 2]> {
        let mut lab = servers::start(&["web1", "web2"]);
        if self != Self::Rsync {
            let group =
                |it: &Artifact| format!("[groups.{0}]\ndirectory = '/srv/{0}'\n", group_name(it));
            let settings = format!(
                "directory = '/srv/web'\n{}",
                String::from_iter(artifacts.iter().map(group))
            );
            servers::form_mesh(&lab, &[&lab["web1"], &lab["web2"]], &settings, "");
        }
        Interface::Ssh.add_source(&mut lab);
        artifacts.iter().map(|artifact| self.deploy_both(&lab, artifact)).collect()
    }

    fn deploy_both(self, lab: &Lab, artifact: &Artifact) -> [Transfer; 2] {
        let (laptop, group) = (&lab[LAPTOP], group_name(artifact));
        let command = match self {
            Self::Rsync => format!("rsync -az --delete build/ web1:/srv/{group}"),
            Self::Baton(interface) | Self::FreshBaton(interface) => {
                format!("{} deploy ./build -g {group}", interface.command(lab, &group))
            }
        };
        [0, 1].map(|version| {
            laptop.output(if matches!(self, Self::FreshBaton(_)) {
                "rm -rf build .cache"
            } else {
                "rm -rf build"
            });
            copy_tree(&artifact.directory(version), laptop);
            limit_rate(laptop, MBIT[version]);
            let (bytes_before, mut output) = (link_bytes(laptop), String::new());
            let seconds = time_seconds(|| output = laptop.output(&format!("{command} 2>&1")));
            let megabytes = (link_bytes(laptop) - bytes_before) as f64 / 1e6;
            output
                .lines()
                .filter(|line| line.starts_with("uploaded"))
                .for_each(|line| eprintln!("{group}: {line}"));
            let server = &lab[if self == Self::Rsync { "web1" } else { "web2" }];
            assert_eq!(checksum(server, &format!("/srv/{group}")), checksum(laptop, "build"));
            Transfer { megabytes, seconds }
        })
    }
}

fn group_name(artifact: &Artifact) -> String {
    artifact.name.replace('_', "-")
}

pub fn checksum(server: &LabServer, directory: &str) -> String {
    let files = "find -L . -name .baton -prune -o -type f -print0 | sort -z";
    server.output(&format!("cd {directory} && {files} | xargs -0 cksum | cksum"))
}

/// The files get the current time, as after a build.
pub fn copy_tree(directory: &Path, laptop: &LabServer) {
    let mut tar = Command::new("tar")
        .arg("-cC")
        .arg(directory)
        .arg(".")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut unpack =
        laptop.command(&["sh", "-c", "mkdir /root/build && tar -xmC /root/build"]).unwrap();
    assert!(
        unpack.stdin(tar.stdout.take().unwrap()).status().unwrap().success()
            && tar.wait().unwrap().success()
    );
}

/// Limits what a machine sends.
pub fn limit_rate(machine: &LabServer, mbit: u32) {
    let script = format!(
        "tc qdisc replace dev $(ip -o -4 address show scope global | cut -d ' ' -f 2) root tbf rate {mbit}mbit burst 32kb latency 100ms"
    );
    let namespace = format!("--net={}", machine.network_namespace().display());
    run(Command::new("nsenter").args([&namespace, "sh", "-c", &script])).assert_code(0);
}

fn link_bytes(laptop: &LabServer) -> u64 {
    let sum = "awk 'NR > 2 && $1 != \"lo:\" { sum += $2 + $10 } END { printf \"%.0f\", sum }' /proc/net/dev";
    laptop.output(sum).trim().parse().unwrap()
}
