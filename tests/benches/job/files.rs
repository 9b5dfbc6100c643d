//! Times the update of files, until `web2` has them in its `directory`, and until the command ends.

use baton_tests::lab::{Lab, LabServer};

use crate::median;
use crate::servers::{self, Interface, time_seconds};

const FILE_BYTES: u32 = 4096;
const CHANGED: u32 = 100;

const DEPLOY_TIMEOUT_SECS: u32 = 900;

/// Writes 100 random bytes at twenty places of the model.
const EDIT_MODEL: &str = "for _ in $(seq 20); do head -c 100 /dev/urandom | dd of=build/model bs=1M \
    seek=$(shuf -i 0-536870000 -n 1) oflag=seek_bytes conv=notrunc status=none; done";

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Artifact {
    /// Files of 4 KiB with a baton.toml, of which 100 change, for one other server.
    Site,
    /// The files below /usr, of which one gets another line, for the seed and one other server.
    Tree,
    /// A file of 512 MiB, which gets twenty edits, for the seed and one other server.
    Model,
    /// A file of 1 KiB, for twenty servers with an activation command that returns at once.
    Note,
}

#[derive(clap::Args)]
pub struct FilesOptions {
    #[arg(value_enum, default_value_t = Artifact::Site)]
    artifact: Artifact,
    /// Where the command runs.
    #[arg(long, value_enum, default_value_t = Interface::Local)]
    from: Interface,
    /// File system of the files, the store and the directory. XFS has reflinks.
    #[arg(long, default_value = "ext4", value_parser = ["ext4", "xfs"])]
    disk: String,
    /// Number of files of a site.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..=990_000))]
    files: u32,
    /// Updates that are not counted [default: until a server deletes one release for each new one].
    #[arg(long)]
    earlier: Option<u32>,
    /// Number of processes that compute all the time on the receiving server.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=16))]
    busy: u32,
}

impl FilesOptions {
    /// Returns the number of releases that a server keeps by default.
    fn kept(&self) -> u32 {
        if self.artifact == Artifact::Site { 6 } else { 2 }
    }

    fn names(&self) -> Vec<String> {
        let count = if self.artifact == Artifact::Note { 20 } else { 2 };
        (1..=count).map(|number| format!("web{number}")).collect()
    }

    /// Returns the servers that get the files.
    fn servers(&self) -> Vec<String> {
        self.names().split_off((self.artifact == Artifact::Site).into())
    }

    fn build(&self, source: &LabServer, number: u32) {
        let command = match (self.artifact, number) {
            (Artifact::Site, _) => {
                servers::build(source, number, (self.files, FILE_BYTES), CHANGED);
                "printf 'service = \"web\"\\n[files]\\n' >build/baton.toml"
            }
            (Artifact::Note, _) => "head -c 1K /dev/urandom >build/note",
            (Artifact::Tree, 0) => {
                "rsync -rt --no-links --chmod=a+rX,a-s /usr/ build/ >/dev/null && find build/ -type f | wc -l"
            }
            (Artifact::Tree, _) => "true",
            (Artifact::Model, 0) => "head -c 512M /dev/urandom >build/model",
            (Artifact::Model, _) => EDIT_MODEL,
        };
        // Neither tool is to wait for the writes of the build, or for the clean-up of its last run.
        let script = format!("{command} && echo v{number} >build/VERSION && sync && sleep 4");
        eprint!("{}", source.output(&script));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Baton,
    /// `rsync -a --link-dest` over ssh into a new directory on all servers at once, a sync, a switch of a link, and the
    /// deletion of the oldest version.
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
        "| tool | first deployment | update, until in service | until the command ends | blocked or paused | most memory in MiB: seed, receiver |\n|{}",
        " --- |".repeat(6)
    );
    for tool in [Tool::Baton].into_iter().chain((!alone).then_some(Tool::Rsync)) {
        let mut lab = servers::start(&Vec::from_iter(options.names().iter().map(String::as_str)));
        let baton = tool.prepare(&mut lab, options);
        for _ in 0..options.busy {
            lab["web2"].output("systemd-run sh -c 'while :; do :; done'");
        }
        let earlier = options.earlier.unwrap_or(options.kept());
        let all = Vec::from_iter((0..=earlier + runs).map(|number| {
            options.build(&lab[options.from.source()], number);
            tool.deploy(&lab, options, &baton, number)
        }));
        let counted = &all[all.len() - runs as usize..];
        let memory = lab
            .servers()
            .iter()
            .take(2)
            .filter(|_| tool == Tool::Baton)
            .map(|it| format!("{:.0}", servers::peak_mib(it)));
        println!(
            "| {tool:?} | {:.2} | {:.2} | {:.2} | {} of {} | {} |",
            all[0].done,
            median(counted.iter().map(|it| it.in_service)),
            median(counted.iter().map(|it| it.done)),
            all.iter().filter(|it| it.was_delayed).count(),
            all.len(),
            Vec::from_iter(memory).join(", "),
        );
    }
}

impl Tool {
    /// Returns the beginning of baton's command line.
    fn prepare(self, lab: &mut Lab, options: &FilesOptions) -> String {
        lab.servers().iter().for_each(|server| server.put_var_on_disk(&options.disk));
        if self == Self::Baton {
            let members = Vec::from_iter(options.servers().iter().map(|name| &lab[name.as_str()]));
            let activation =
                if options.artifact == Artifact::Note { "activate = 'true'" } else { "" };
            servers::form_mesh(
                lab,
                &members,
                &format!("directory = '/var/site'\n{activation}"),
                "",
            );
        }
        options.from.add_source(lab);
        lab[options.from.source()].output("mkdir /var/build && ln -s /var/build build");
        if self == Self::Baton { options.from.command(lab, "web") } else { String::new() }
    }

    fn deploy(self, lab: &Lab, options: &FilesOptions, baton: &str, number: u32) -> Measurement {
        let (version, oldest) =
            (format!("v{number}"), i64::from(number) - i64::from(options.kept()));
        let finish =
            format!("sync -f /var && ln -sfn {version} /var/site && rm -rf /var/v{oldest}");
        let copy = |server: &String| {
            let (target, shell) = match server == options.from.source() {
                true => (String::new(), "sh -c".to_owned()),
                false => (format!("{server}:"), format!("ssh {server}")),
            };
            format!(
                "rsync -a --link-dest=/var/site/ build/ {target}/var/{version}/ && {shell} '{finish}' & "
            )
        };
        let command = match self {
            Self::Baton => format!("{baton} deploy /var/build -g web --version {version}"),
            Self::Rsync => String::from_iter(options.servers().iter().map(copy)) + "wait",
        };
        let shows = format!(
            "timeout {DEPLOY_TIMEOUT_SECS} bash -c 'until read -r shown </var/site/VERSION && [ $shown = {version} ]; do sleep 0.05; done' 2>/dev/null"
        );
        std::thread::scope(|scope| {
            let shown = scope.spawn(|| time_seconds(|| drop(lab["web2"].output(&shows))));
            let mut output = String::new();
            let done = time_seconds(|| {
                output = lab[options.from.source()].output(&format!("{{ {command}; }} 2>&1"))
            });
            let shown = shown.join().unwrap();
            eprintln!(
                "{version} with {self:?}: in service after {shown:.2} s, done after {done:.2} s"
            );
            let was_held_up = ["blocked", "paused"].iter().any(|word| output.contains(word));
            if was_held_up {
                eprintln!("{output}");
            }
            Measurement { in_service: shown, done, was_delayed: was_held_up }
        })
    }
}
