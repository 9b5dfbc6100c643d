//! Servers to try baton on: Debian systems with systemd and their own addresses, all on this
//! machine.
//!
//! ```no_run
//! use baton_tests::lab::Lab;
//!
//! let Some(lab) = Lab::start(["web1", "web2", "lb1"]) else { return };
//! lab["web1"].shell("ping -c 1 web2").assert_code(0);
//! lab["web1"].reboot();
//! ```
//!
//! Each server is a `systemd-nspawn` container with a network namespace and a tree of control
//! groups of its own. Its disk is an overlay in memory over one Debian system that all labs share.
//! Only root can start a lab. `cargo run --bin lab` does so for manual use.

mod apt;
pub mod authority;
mod conda;
mod debian;
mod downloads;
mod engine;
pub mod laptop;
mod network;
mod server;
mod slot;
mod wheels;

use std::io::Write as _;
use std::ops::Index;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use crate::binaries::baton;
use crate::mesh::wait;
use crate::skip::skip;
pub use debian::LabImage;
pub use server::LabServer;
use slot::LabSlot;

/// Last octet of the first server's address.
const FIRST_ADDRESS: u8 = 11;

/// The limit keeps the addresses of a lab's servers in one subnet.
const SERVERS_MAX: usize = 200;

/// Directory with the package's units and scripts.
const PACKAGING_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging");

/// Default `node.toml` of the package.
const CONFIG: &str = include_str!("../../../packaging/node.toml");

/// Servers that can resolve and reach each other. They are removed when the lab is dropped, and
/// also when the process that started them is killed.
#[derive(Debug)]
pub struct Lab {
    servers: Vec<LabServer>,
    slot: LabSlot,
    debian: PathBuf,
    /// Process that removes the lab when the current process exits. `None` if the lab is kept.
    remover: Option<Child>,
}

impl Lab {
    /// Starts servers with these names. Where that is not possible, the calling test is skipped.
    pub fn start<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        Self::start_with(LabImage::Standard, names)
    }

    /// Like [`Lab::start`], with this software on the servers.
    pub fn start_with<'a>(
        system: LabImage,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Option<Self> {
        Self::try_start(system, names)
            .map_err(|reason| skip(&format!("no lab can run: {reason}")))
            .ok()
    }

    /// Starts `web1` and `web2` for a service, and `lb1` for its balancer.
    pub fn start_three() -> Option<Self> {
        Self::start(["web1", "web2", "lb1"])
    }

    /// Builds the Debian image for the servers, unless it exists. The first start does that, too.
    pub fn prepare(system: LabImage) -> Result<(), String> {
        debian::root(system).map(drop)
    }

    /// Starts servers with these names, or says why that is not possible.
    pub fn try_start<'a>(
        system: LabImage,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("only root can start one".to_owned());
        }
        let debian = debian::root(system)?;
        let (slot, lock) = LabSlot::claim()?;
        let remover = slot.remover()?.stdin(Stdio::piped()).stdout(lock).spawn();
        let remover = remover.map_err(|error| format!("setsid: {error}"))?;
        let mut lab = Self { servers: Vec::new(), slot, debian, remover: Some(remover) };

        server::mount_tmpfs(&slot.directory())?;
        network::create(slot)?;
        lab.add(names)?;
        Ok(lab)
    }

    /// Adds servers to the lab and starts them.
    pub fn add<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
        let old = self.servers.len();
        for name in names {
            if self.get(name).is_some() || self.servers.len() == SERVERS_MAX {
                return Err(format!("{name} exists already, or the lab is full"));
            }
            let address = address(self.slot, self.servers.len());
            self.servers.push(LabServer::create(self.slot, name, address, &self.debian)?);
        }
        self.write_hosts();
        self.servers[old..].iter().for_each(LabServer::launch);
        self.servers[old..].iter().try_for_each(LabServer::wait_for_boot)
    }

    /// Selects the image for servers that are added from now on.
    pub fn switch_to(&mut self, system: LabImage) -> Result<(), String> {
        debian::root(system).map(|root| self.debian = root)
    }

    fn write_hosts(&self) {
        let line = |server: &LabServer| format!("{} {}\n", server.address, server.name);
        let hosts: String = self.servers.iter().map(line).collect();
        for server in &self.servers {
            server.put_file("/etc/hosts", format!("127.0.0.1 localhost\n{hosts}"));
        }
        std::fs::write(self.slot.directory().join("hosts"), hosts).unwrap();
    }

    /// Returns the server with this name.
    pub fn get(&self, name: &str) -> Option<&LabServer> {
        self.servers.iter().find(|server| server.name == name)
    }

    /// Returns the address of this machine, as the servers see it.
    pub fn host_address(&self) -> std::net::Ipv4Addr {
        self.slot.address(network::HOST)
    }

    /// Returns all servers, in the order in which they were added.
    pub fn servers(&self) -> &[LabServer] {
        &self.servers
    }

    /// Installs the binary under test on all running servers, with a systemd unit that is not
    /// started yet.
    pub fn install_baton(&self) {
        self.servers.iter().filter(|server| server.is_on()).for_each(Self::install_baton_on);
    }

    /// Like [`Self::install_baton`], for one server.
    pub fn install_baton_on(server: &LabServer) {
        server.copy_file(baton(), "/usr/bin/baton");
        let units = "/etc/systemd/system";
        for (file, target_dir) in [
            ("baton.service", units),
            ("baton-boot.service", units),
            ("await-log", "/usr/share/baton"),
        ] {
            server.copy_file(&Path::new(PACKAGING_DIR).join(file), &format!("{target_dir}/{file}"));
        }
        server.put_file("/etc/baton/node.toml", CONFIG);
        server.shell("systemctl daemon-reload").assert_code(0);
    }

    /// Replaces a powered-off server with a fresh machine of the same name and address.
    #[track_caller]
    pub fn wipe(&self, name: &str) {
        self[name].wipe(&self.debian).unwrap();
        self.write_hosts();
        self[name].power_on();
    }

    /// Gives a server a new address, as DHCP might, and updates the hosts files.
    #[track_caller]
    pub fn change_address(&mut self, name: &str) {
        let index = self.servers.iter().position(|it| it.name == name).expect("the server exists");
        let new = address(self.slot, SERVERS_MAX - 1 - index);
        network::readdress(self.slot, name, new).unwrap();
        self.servers[index].address = new;
        self.write_hosts();
    }

    /// Forms a mesh that the first server founds. `lb1` joins it as a witness, if there is one.
    #[track_caller]
    pub fn form_mesh(&self) {
        let Some((founder, others)) = self.servers.split_first() else { return };
        founder.shell("baton init acme").assert_code(0);
        let token = wait("a token", || {
            let output = founder.shell(&format!("baton token --uses {}", others.len().max(1)));
            (output.code == 0).then(|| output.stdout.trim().to_owned())
        });
        for server in others {
            let role = if server.name == "lb1" { "--witness" } else { "" };
            server.shell(&format!("echo {token} | baton join {role}")).assert_code(0);
        }
    }

    /// Starts HAProxy on `lb1`, at port 80, in front of the group `web`.
    #[track_caller]
    pub fn start_balancer(&self) {
        let balancer = &self["lb1"];
        balancer.shell("systemctl enable --now haproxy").assert_code(0);
        balancer.shell(r"printf 'frontend public\n bind :80\n default_backend web\n' >>/etc/haproxy/haproxy.cfg").assert_code(0);
        balancer.shell("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg").assert_code(0);
    }

    /// Starts the ssh servers, and lets root on `from` log in to all others, whose host keys it
    /// knows.
    #[track_caller]
    pub fn allow_ssh(&self, from: &str) {
        let client = &self[from];
        let key = ".ssh/id_ed25519";
        client
            .shell(&format!("mkdir -p .ssh && ssh-keygen -q -t ed25519 -N '' -f {key}"))
            .assert_code(0);
        let public = client.shell(&format!("cat {key}.pub")).assert_code(0).stdout;
        let mut known = String::new();
        for server in &self.servers {
            server.put_file("/root/.ssh/authorized_keys", &public);
            server.shell("systemctl start ssh").assert_code(0);
            let host_key =
                server.shell("cat /etc/ssh/ssh_host_ed25519_key.pub").assert_code(0).stdout;
            known.push_str(&format!("{} {host_key}", server.name));
        }
        client.put_file("/root/.ssh/known_hosts", known);
        // The default key exchange adds a post-quantum step, which the tests do not need.
        client.put_file("/etc/ssh/ssh_config.d/lab.conf", "KexAlgorithms curve25519-sha256\n");
    }

    /// Keeps the servers when this process ends, until [`remove`](Self::remove). Each checkout of
    /// the repository can keep one lab for each value of `BATON_LAB`.
    pub fn keep(mut self) {
        std::fs::write(self.slot.owner_file(), owner().to_str().unwrap()).unwrap();
        if let Some(mut remover) = self.remover.take() {
            remover.stdin.take().unwrap().write_all(b"keep\n").unwrap();
            remover.wait().unwrap();
        }
    }

    /// Returns the lab that this checkout keeps.
    pub fn find_kept() -> Option<Self> {
        let slot = LabSlot::kept_for(&owner())?;
        let hosts = std::fs::read_to_string(slot.directory().join("hosts")).ok()?;
        let names = hosts.lines().filter_map(|line| line.split(' ').nth(1)).enumerate();
        let servers =
            names.map(|(index, name)| LabServer::attach(slot, name, address(slot, index)));
        Some(Self {
            servers: servers.collect(),
            slot,
            debian: debian::root(LabImage::Standard).ok()?,
            remover: None,
        })
    }

    /// Removes a lab that was kept.
    pub fn remove(self) -> Result<(), String> {
        self.slot.remove()
    }
}

impl Index<&str> for Lab {
    type Output = LabServer;

    #[track_caller]
    fn index(&self, name: &str) -> &LabServer {
        self.get(name).unwrap_or_else(|| panic!("the lab has no server {name}"))
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for server in self.servers.iter().filter(|_| std::thread::panicking()) {
            let log = server.shell("journalctl --no-hostname -u 'baton*' -n 30 | cut -c 8-300; timeout 5 baton rollout show -g web");
            eprintln!("--- {}\n{}", server.name, log.stdout);
        }
        if let Some(mut remover) = self.remover.take() {
            drop(remover.stdin.take());
            let _ = remover.wait();
        }
    }
}

/// Returns the address of the server at index `others`.
fn address(slot: LabSlot, others: usize) -> std::net::Ipv4Addr {
    slot.address(FIRST_ADDRESS + u8::try_from(others).expect("at most SERVERS_MAX"))
}

/// Returns the owner of a kept lab: this checkout, and the name in `BATON_LAB` if it has several.
fn owner() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(std::env::var("BATON_LAB").unwrap_or_default())
}
