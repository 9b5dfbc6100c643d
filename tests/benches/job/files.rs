//! Times the update of a site with many files of 4 KiB, 100 of which have changed. The update is
//! complete when a second server has it in its `directory`.

use baton_tests::lab::Lab;

use crate::median;
use crate::servers::{self, time_seconds};

const FILE_BYTES: u32 = 4096;
const CHANGED: u32 = 100;

const DEPLOY_TIMEOUT_SECS: u32 = 900;

#[derive(clap::Args)]
pub struct FilesOptions {
    /// Number of files.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..=500_000))]
    files: u32,
    /// Updates that are not counted. After three, a server has as many copies as it ever keeps.
    #[arg(long, default_value_t = 3)]
    earlier: u32,
    /// Number of processes that compute all the time on the receiving server.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=16))]
    busy: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Baton,
    /// `rsync -a --link-dest` over ssh into a new directory, and a link to that.
    Rsync,
}

/// Result of one deployment. Times are in seconds.
struct Measurement {
    in_service: f64,
    done: f64,
    /// Whether the command reported that the rollout was blocked or paused.
    was_delayed: bool,
}

pub fn compare(options: &FilesOptions, runs: u32, alone: bool) {
    println!(
        "| tool | first copy | update, until in service | until the command ends | blocked or paused | most memory in MiB: seed, receiver |\n|{}",
        " --- |".repeat(6)
    );
    for tool in [Tool::Baton].into_iter().chain((!alone).then_some(Tool::Rsync)) {
        let lab = servers::start(&["web1", "web2"]);
        tool.prepare(&lab);
        for _ in 0..options.busy {
            lab["web2"].output("systemd-run sh -c 'while :; do :; done'");
        }
        let all = Vec::from_iter((0..=options.earlier + runs).map(|number| {
            servers::build(&lab, number, (options.files, FILE_BYTES), CHANGED);
            tool.deploy(&lab, &format!("v{number}"))
        }));
        let counted = &all[all.len() - runs as usize..];
        let memory = lab
            .servers()
            .iter()
            .filter(|_| tool == Tool::Baton)
            .map(|it| format!("{:.0}", servers::peak_mib(it)));
        println!(
            "| {tool:?} | {:.1} | {:.1} | {:.1} | {} of {} | {} |",
            all[0].in_service,
            median(counted.iter().map(|it| it.in_service)),
            median(counted.iter().map(|it| it.done)),
            all.iter().filter(|it| it.was_delayed).count(),
            all.len(),
            Vec::from_iter(memory).join(", "),
        );
    }
}

impl Tool {
    fn prepare(self, lab: &Lab) {
        match self {
            Self::Baton => {
                lab["web1"].put_file("/root/build/baton.toml", "service = 'shop'\n[files]\n");
                servers::form_mesh(
                    lab,
                    &[&lab["web2"]],
                    "directory = '/srv/site'",
                    "--min-healthy 1s",
                );
            }
            Self::Rsync => lab.allow_ssh("web1"),
        }
    }

    fn deploy(self, lab: &Lab, version: &str) -> Measurement {
        let command = match self {
            Self::Baton => format!("baton deploy ./build -g web --version {version}"),
            Self::Rsync => format!(
                "rsync -a --link-dest=/srv/site/ build/ web2:/srv/{version}/ && ssh web2 ln -sfn {version} /srv/site"
            ),
        };
        let shows = format!(
            "timeout {DEPLOY_TIMEOUT_SECS} bash -c 'until read -r shown </srv/site/VERSION && [ $shown = {version} ]; do sleep 0.05; done' 2>/dev/null"
        );
        std::thread::scope(|scope| {
            let shown = scope.spawn(|| time_seconds(|| drop(lab["web2"].output(&shows))));
            let mut output = String::new();
            let done =
                time_seconds(|| output = lab["web1"].output(&format!("{{ {command}; }} 2>&1")));
            let shown = shown.join().unwrap();
            eprintln!(
                "{version} with {self:?}: in service after {shown:.1} s, done after {done:.1} s"
            );
            let was_held_up = ["blocked", "paused"].iter().any(|word| output.contains(word));
            if was_held_up {
                eprintln!("{output}");
            }
            Measurement { in_service: shown, done, was_delayed: was_held_up }
        })
    }
}
