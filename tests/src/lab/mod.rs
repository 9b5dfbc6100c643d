//! Servers to try baton on: Debian systems with systemd and their own addresses, all on this machine.
//!
//! ```no_run
//! use baton_tests::lab::Lab;
//!
//! let Some(lab) = Lab::start(["web1", "web2", "lb1"]) else { return };
//! lab["web1"].shell("ping -c 1 web2").code(0);
//! lab["web1"].reboot();
//! ```
//!
//! Each server is a `systemd-nspawn` container with a network namespace and a tree of control groups of its
//! own. Its disk is an overlay in memory over one Debian system that all labs share. Only root can start a
//! lab. `cargo run --bin lab` does so for manual use.

mod apt;
pub mod authority;
mod debian;
mod downloads;
mod engine;
pub mod laptop;
mod mirror;
mod network;
mod server;
mod slot;
mod wheels;

use std::io::Write as _;
use std::ops::Index;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use crate::mesh::wait;
use crate::programs::baton;
use crate::skip::skip;
pub use debian::System;
pub use server::Server;
use slot::Slot;

/// Last part of the first server's address.
const FIRST_ADDRESS: u8 = 11;

/// Servers of one lab. The limit keeps their addresses in one network.
const SERVERS_MAX: usize = 200;

/// Directory of the units and scripts that the package has.
const PACKAGED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging");

/// Configuration that the package brings.
const CONFIG: &str = include_str!("../../../packaging/node.toml");

/// Servers that know and reach each other. They vanish when the lab is dropped, and also when the process
/// that started them is killed.
#[derive(Debug)]
pub struct Lab {
    servers: Vec<Server>,
    slot: Slot,
    debian: PathBuf,
    /// Process that removes the lab when this one ends; none if the lab is kept.
    remover: Option<Child>,
}

impl Lab {
    /// Starts servers with these names. Where that is not possible, the calling test is skipped.
    pub fn start<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        Self::start_with(System::Usual, names)
    }

    /// Like [`Lab::start`], with this software on the servers.
    pub fn start_with<'a>(
        system: System,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Option<Self> {
        Self::try_start(system, names).map_err(|why| skip(&format!("no lab can run: {why}"))).ok()
    }

    /// Starts `web1` and `web2` for a service, and `lb1` for its balancer.
    pub fn of_three() -> Option<Self> {
        Self::start(["web1", "web2", "lb1"])
    }

    /// Builds the system from which servers start, unless it is there. The first start does that, too.
    pub fn prepare(system: System) -> Result<(), String> {
        debian::root(system).map(drop)
    }

    /// Starts servers with these names, or says why that is not possible.
    pub fn try_start<'a>(
        system: System,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("only root can start one".to_owned());
        }
        let debian = debian::root(system)?;
        let (slot, lock) = Slot::claim()?;
        let remover = slot.remover()?.stdin(Stdio::piped()).stdout(lock).spawn();
        let remover = remover.map_err(|error| format!("setsid: {error}"))?;
        let mut lab = Self { servers: Vec::new(), slot, debian, remover: Some(remover) };

        server::mount_memory(&slot.directory())?;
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
            self.servers.push(Server::create(self.slot, name, address, &self.debian)?);
        }
        self.write_hosts();
        self.servers[old..].iter().for_each(Server::launch);
        self.servers[old..].iter().try_for_each(Server::wait_for_boot)
    }

    /// Lets the servers that are added from now on have this software.
    pub fn switch_to(&mut self, system: System) -> Result<(), String> {
        debian::root(system).map(|root| self.debian = root)
    }

    fn write_hosts(&self) {
        let line = |server: &Server| format!("{} {}\n", server.address, server.name);
        let hosts: String = self.servers.iter().map(line).collect();
        for server in &self.servers {
            server.put_file("/etc/hosts", format!("127.0.0.1 localhost\n{hosts}"));
        }
        std::fs::write(self.slot.directory().join("hosts"), hosts).unwrap();
    }

    /// Returns the server with this name.
    pub fn get(&self, name: &str) -> Option<&Server> {
        self.servers.iter().find(|server| server.name == name)
    }

    /// Returns the address of this machine, as the servers see it.
    pub fn host_address(&self) -> std::net::Ipv4Addr {
        self.slot.address(network::HOST)
    }

    /// Returns all servers, in the order in which they were added.
    pub fn servers(&self) -> &[Server] {
        &self.servers
    }

    /// Installs the program under test on all servers that are on, with a unit that is not started yet.
    pub fn install_baton(&self) {
        self.servers.iter().filter(|server| server.is_on()).for_each(Self::install_baton_on);
    }

    /// Like [`Self::install_baton`], for one server.
    pub fn install_baton_on(server: &Server) {
        server.copy_file(baton(), "/usr/bin/baton");
        let units = "/etc/systemd/system";
        for (file, place) in [
            ("baton.service", units),
            ("baton-boot.service", units),
            ("await-log", "/usr/share/baton"),
        ] {
            server.copy_file(&Path::new(PACKAGED).join(file), &format!("{place}/{file}"));
        }
        server.put_file("/etc/baton/node.toml", CONFIG);
        server.shell("systemctl daemon-reload").code(0);
    }

    /// Starts a new machine with the name and the address of one that is off.
    #[track_caller]
    pub fn wipe(&self, name: &str) {
        self[name].wipe(&self.debian).unwrap();
        self.write_hosts();
        self[name].power_on();
    }

    /// Gives a server the address that it has not had, as DHCP would. Its name leads there from now on.
    #[track_caller]
    pub fn readdress(&mut self, name: &str) {
        let at = self.servers.iter().position(|it| it.name == name).expect("the server exists");
        let new = address(self.slot, SERVERS_MAX - 1 - at);
        network::readdress(self.slot, name, new).unwrap();
        self.servers[at].address = new;
        self.write_hosts();
    }

    /// Forms a mesh that the first server founds. `lb1` joins it as a witness, if there is one.
    #[track_caller]
    pub fn form_mesh(&self) {
        let Some((founder, others)) = self.servers.split_first() else { return };
        founder.shell("baton init acme").code(0);
        let token = wait("a token", || {
            let ended = founder.shell(&format!("baton token --uses {}", others.len().max(1)));
            (ended.code == 0).then(|| ended.stdout.trim().to_owned())
        });
        for server in others {
            let role = if server.name == "lb1" { "--witness" } else { "" };
            server.shell(&format!("echo {token} | baton join {role}")).code(0);
        }
    }

    /// Starts HAProxy on `lb1`, at port 80, in front of the group `web`.
    #[track_caller]
    pub fn start_balancer(&self) {
        let balancer = &self["lb1"];
        balancer.shell("systemctl enable --now haproxy").code(0);
        balancer.shell(r"printf 'frontend public\n bind :80\n default_backend web\n' >>/etc/haproxy/haproxy.cfg").code(0);
        balancer.shell("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg").code(0);
    }

    /// Starts the ssh servers, and lets root on `from` log in to all others, whose host keys it knows.
    #[track_caller]
    pub fn allow_ssh(&self, from: &str) {
        let caller = &self[from];
        let key = ".ssh/id_ed25519";
        caller.shell(&format!("mkdir -p .ssh && ssh-keygen -q -t ed25519 -N '' -f {key}")).code(0);
        let public = caller.shell(&format!("cat {key}.pub")).code(0).stdout;
        let mut known = String::new();
        for server in &self.servers {
            server.put_file("/root/.ssh/authorized_keys", &public);
            server.shell("systemctl start ssh").code(0);
            let host_key = server.shell("cat /etc/ssh/ssh_host_ed25519_key.pub").code(0).stdout;
            known.push_str(&format!("{} {host_key}", server.name));
        }
        caller.put_file("/root/.ssh/known_hosts", known);
        // The default exchange of keys adds a post-quantum step, which the tests do not need.
        caller.put_file("/etc/ssh/ssh_config.d/lab.conf", "KexAlgorithms curve25519-sha256\n");
    }

    /// Keeps the servers when this process ends, until [`remove`](Self::remove). Each checkout of the
    /// repository can keep one lab for each value of `BATON_LAB`.
    pub fn keep(mut self) {
        std::fs::write(self.slot.keeper(), keeper().to_str().unwrap()).unwrap();
        if let Some(mut remover) = self.remover.take() {
            remover.stdin.take().unwrap().write_all(b"keep\n").unwrap();
            remover.wait().unwrap();
        }
    }

    /// Returns the lab that this checkout keeps.
    pub fn kept() -> Option<Self> {
        let slot = Slot::kept_for(&keeper())?;
        let hosts = std::fs::read_to_string(slot.directory().join("hosts")).ok()?;
        let names = hosts.lines().filter_map(|line| line.split(' ').nth(1)).enumerate();
        let servers = names.map(|(at, name)| Server::attach(slot, name, address(slot, at)));
        Some(Self {
            servers: servers.collect(),
            slot,
            debian: debian::root(System::Usual).ok()?,
            remover: None,
        })
    }

    /// Removes a lab that was kept.
    pub fn remove(self) -> Result<(), String> {
        self.slot.remove()
    }
}

impl Index<&str> for Lab {
    type Output = Server;

    #[track_caller]
    fn index(&self, name: &str) -> &Server {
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

/// Address of the server that was added after `others`.
fn address(slot: Slot, others: usize) -> std::net::Ipv4Addr {
    slot.address(FIRST_ADDRESS + u8::try_from(others).expect("at most SERVERS_MAX"))
}

/// Returns the owner of a kept lab: this checkout, and the name in `BATON_LAB` if it has several.
fn keeper() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(std::env::var("BATON_LAB").unwrap_or_default())
}
