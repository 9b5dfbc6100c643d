//! The tools under comparison. Each one copies the files from host 0 to all other hosts.

use std::fmt;
use std::path::PathBuf;

use baton_tests::binaries::{build, find_installed, run};
use baton_tests::bittorrent::{aria2_options, tracker_response};
use baton_tests::mesh::wait;
use baton_tests::shaped_network::ShapedNetwork;
use serde_json::Value;

use crate::testbed::{FILES, Testbed};
use crate::workload::WorkloadScenario;

/// File that shows that another tool has completed the copy on a host.
const DONE_MARKER: &str = "done";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferTool {
    Baton,
    /// The other version of baton that `--baseline` names.
    Baseline,
    /// BitTorrent, without encryption.
    Aria2,
    /// A connection to each receiver, without encryption.
    Rsync,
    /// Like `Rsync`, with `-z`.
    RsyncCompressed,
    /// Like `Rsync`, but through ssh with its default cipher.
    RsyncOverSsh,
}

impl fmt::Display for TransferTool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RsyncOverSsh => f.write_str("rsync over ssh"),
            Self::RsyncCompressed => f.write_str("rsync -z"),
            _ => f.write_str(&format!("{self:?}").to_lowercase()),
        }
    }
}

impl TransferTool {
    /// Returns whether all binaries of the tool are installed. Reports a skip otherwise.
    pub fn is_installed(self) -> bool {
        let programs: &[&str] = match self {
            Self::Baton | Self::Baseline => &[],
            Self::Aria2 => &["aria2c", "mktorrent", "python3", "curl"],
            Self::Rsync | Self::RsyncCompressed => &["rsync"],
            Self::RsyncOverSsh => &["rsync", "ssh", "ssh-keygen", "sshd"],
        };
        programs.iter().all(|program| find_installed(program).is_some())
    }

    /// Starts the daemons that would already be running before a release, and waits until they are
    /// ready.
    pub fn prepare(self, site: &mut Testbed) {
        match self {
            Self::Baton | Self::Baseline => form_mesh(site),
            Self::Aria2 => start_tracker(site),
            Self::Rsync | Self::RsyncCompressed => {
                site.work.timed_hosts().for_each(|host| start_rsync(site, host))
            }
            Self::RsyncOverSsh => start_ssh(site),
        }
    }

    /// Seeds the files, and returns while they spread.
    pub fn send(self, site: &mut Testbed) {
        site.send_count += 1;
        site.work
            .timed_hosts()
            .for_each(|host| _ = std::fs::remove_file(site.home(host).join(DONE_MARKER)));
        match self {
            Self::Baton | Self::Baseline => {
                let seed = format!("release seed source --version v{}", site.send_count);
                run(&mut site.command(0, &site.baton, &seed)).assert_code(0);
            }
            Self::Aria2 => start_peers(site),
            Self::Rsync | Self::RsyncCompressed | Self::RsyncOverSsh => {
                site.work.timed_hosts().for_each(|host| {
                    let address = ShapedNetwork::address(host);
                    let to = match self {
                        Self::Rsync => format!("{address}::home"),
                        Self::RsyncCompressed => format!("-z --delete {address}::home"),
                        _ => {
                            format!("-e 'ssh -F ssh.conf' {address}:{}", site.home(host).display())
                        }
                    };
                    let mut command = site.command(0, "sh", "-c");
                    command
                        .arg(format!("rsync -a source/{FILES} {to} && touch {host}/{DONE_MARKER}"));
                    site.launch(0, command);
                })
            }
        }
    }

    /// Returns the copy on a host, once the tool has completed it.
    pub fn completed_copy(self, site: &Testbed, host: usize) -> Option<PathBuf> {
        let home = site.home(host);
        if !matches!(self, Self::Baton | Self::Baseline) {
            return home.join(DONE_MARKER).exists().then(|| home.join(FILES));
        }
        let staged: Vec<_> = home.join("releases/bench").read_dir().ok()?.flatten().collect();
        let newest =
            staged.iter().max_by_key(|entry| entry.metadata().unwrap().modified().unwrap())?;
        (staged.len() == site.send_count).then(|| newest.path().join("tree").join(FILES))
    }
}

fn form_mesh(site: &mut Testbed) {
    let service = "service = 'bench'\n[run]\ncommand = ['true']\n[ready]\ncommand = ['true']\n";
    site.write("source/baton.toml", service, 0o644);
    run(&mut site.command(0, &site.baton, "init bench")).assert_code(0);
    start_daemon(site, 0);
    let token = site.retry_until_success(0, &site.baton, "token --uses 99");
    let hosts = site.network.hosts();
    for host in 1..hosts {
        site.write(&format!("{host}/token"), &token, 0o600);
        start_daemon(site, host);
    }
    for host in 0..hosts {
        wait("the mesh is whole", || {
            let status: Value = serde_json::from_str(&site.retry_until_success(
                host,
                &site.baton,
                "status -o json",
            ))
            .ok()?;
            (status["connected"] == hosts && status["groups"][0]["members"] == hosts).then_some(())
        });
    }
}

pub fn start_daemon(site: &mut Testbed, host: usize) {
    let (home, address) = (site.home(host), ShapedNetwork::address(host));
    let token = home.join("token");
    let zone = if site.work.links()[host].is_remote { "remote" } else { "local" };
    let limit = site.work.speed.filter(|_| site.work.scenario == WorkloadScenario::Limited);
    let limits = limit
        .map(|speed| format!("upload = '{speed} Mbit/s'\ndownload = '{speed} Mbit/s'\n"))
        .unwrap_or_default();
    let settings = format!(
        "data_dir = {home:?}\nname = 'n{host}'\nzone = '{zone}'\nlisten = '{address}:7400'\nagent_check = 'off'\n\
         web_listen = 'off'\ntoken_file = {token:?}\n[groups.bench]\n[bandwidth]\n{limits}"
    );
    site.write(&format!("{host}.toml"), settings, 0o644);
    let arguments = format!("daemon --config {host}.toml");
    if site.work.scenario != WorkloadScenario::CorruptPeer || host != site.work.receivers {
        return site.start(host, site.baton.clone(), &arguments);
    }
    let broken = build(&["--package", "baton-broken"], "baton-broken");
    let mut command = site.command(host, broken, &arguments);
    command.env("BATON_MUTANT", "ServesWrongBytes");
    site.launch(host, command);
}

fn start_tracker(site: &mut Testbed) {
    let peers = (0..site.network.hosts()).map(ShapedNetwork::address);
    site.write("announce", tracker_response(peers), 0o644);
    site.start(0, "python3", "-m http.server 80");
    site.retry_until_success(0, "curl", "--fail --noproxy * localhost/announce");
}

fn start_peers(site: &mut Testbed) {
    let tracker = ShapedNetwork::address(0);
    let torrent = format!(
        "--piece-length=18 --announce=http://{tracker}/announce --output=torrent source/{FILES}"
    );
    run(&mut site.command(0, "mktorrent", &torrent)).assert_code(0);
    site.write("mark", format!("#!/bin/sh\ntouch \"${{3%%/{FILES}*}}/{DONE_MARKER}\"\n"), 0o755);
    let common = aria2_options(tracker);
    site.start(0, "aria2c", &format!("{common} --dir=source --bt-seed-unverified"));
    for host in site.work.timed_hosts() {
        site.start(
            host,
            "aria2c",
            &format!("{common} --dir={host} --on-bt-download-complete=./mark"),
        );
    }
}

fn start_rsync(site: &mut Testbed, host: usize) {
    let home = site.home(host);
    let settings = format!(
        "reverse lookup = no\n[home]\npath = {}\nread only = no\nuid = 0\ngid = 0\n",
        home.display()
    );
    site.write(&format!("{host}.conf"), settings, 0o644);
    site.start(host, "rsync", &format!("--daemon --no-detach --config={host}.conf"));
    site.retry_until_success(0, "rsync", &format!("{}::", ShapedNetwork::address(host)));
}

/// Starts an ssh server on each receiver that accepts only a key generated for this run. A login
/// reads none of root's files.
fn start_ssh(site: &mut Testbed) {
    run(site.command(0, "ssh-keygen", "-q -t ed25519 -f key -N").arg("")).assert_code(0);
    let (key, public) = (site.path("key"), site.path("key.pub"));
    site.write("known", format!("* {}", std::fs::read_to_string(&public).unwrap()), 0o644);
    site.write(
        "ssh.conf",
        format!(
            "IdentityFile {key:?}\nUserKnownHostsFile {:?}\nBatchMode yes\n",
            site.path("known")
        ),
        0o644,
    );
    let settings = format!(
        "HostKey {key:?}\nAuthorizedKeysFile {public:?}\nAuthenticationMethods publickey\nStrictModes no\nPidFile none\nSetEnv HOME=/nonexistent\n"
    );
    site.write("sshd.conf", settings, 0o644);
    std::fs::create_dir_all("/run/sshd").unwrap();
    for host in site.work.timed_hosts() {
        site.start(host, find_installed("sshd").unwrap(), "-D -e -f sshd.conf");
        site.retry_until_success(
            0,
            "ssh",
            &format!("-F ssh.conf {} true", ShapedNetwork::address(host)),
        );
    }
}
