//! The machines of a drill: sets them up, and injects and ends faults on them.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use baton_tests::binaries::run;
use baton_tests::broken_disk::{BrokenDisk, SyncDefect};
use baton_tests::lab::laptop::{LAPTOP, PROJECT};
use baton_tests::lab::{Lab, LabImage, LabServer};
use baton_tests::mesh::wait;
use baton_tests::package::{debian_package, uncompressed_package};
use baton_tests::released;
use rustix::process::Pid;
use serde_json::Value;

use crate::plan::{DrillFault, DrillFrontend, DrillServiceKind, DrillSetup, ReleaseDefect};
use crate::project;
use crate::terminal::{DrillTerminal, TerminalOutput, interrupt_after};
use crate::users::{DOMAIN, ShopEndpoint};

/// Time limits for a setup command, and for a read-only command.
const SETUP_TIMEOUT: Duration = Duration::from_secs(300);
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Path of the package under test on the laptop.
pub const PACKAGE: &str = "/srv/baton.deb";

const ACTIVATE_PATH: &str = "/usr/local/bin/activate";

const CERTIFICATE: &str = "openssl req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.example \
    -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:shop.example -keyout ~/key.pem -out ~/chain.pem";

const EXTERNAL_BALANCER: &str = "defaults\n mode http\n option forwardfor\n timeout connect 2s\n timeout client 60s\n timeout server 60s\n \
    timeout check 5s\n option httpchk GET /baton-health\nlisten web\n bind :80\n balance roundrobin\n";

const FRONTEND: &str = r"printf 'frontend public\n bind :80\n default_backend web\n' >>/etc/haproxy/haproxy.cfg && systemctl reload haproxy";

pub struct DrillEnvironment<'a> {
    pub lab: Lab,
    pub setup: DrillSetup,
    pub terminal: &'a DrillTerminal,
    /// Active faults, each with its machine.
    faults: Mutex<Vec<(DrillFault, String)>>,
    broken_disks: Mutex<Vec<BrokenDisk>>,
    faults_caused: AtomicUsize,
    /// Last number used for a release or a variable's value.
    counter: AtomicU32,
}

impl<'a> DrillEnvironment<'a> {
    /// Boots the group's servers, a spare one, the balancers and the laptop.
    pub fn boot(setup: &DrillSetup, terminal: &'a DrillTerminal) -> Result<Self, String> {
        let names = setup.machines();
        let system = if setup.kind == DrillServiceKind::Php {
            LabImage::Applications
        } else {
            LabImage::Standard
        };
        let lab =
            Lab::try_start(system, [LAPTOP].into_iter().chain(names.iter().map(String::as_str)))?;
        let (faults, broken_disks, faults_caused, counter) = Default::default();
        Ok(Self {
            lab,
            setup: setup.clone(),
            terminal,
            faults,
            broken_disks,
            faults_caused,
            counter,
        })
    }

    /// Founds the mesh, and deploys the first release. Returns the recovery key.
    pub fn initialize(&self) -> String {
        let DrillSetup { kind, servers, balancers, released, default_pace, .. } = &self.setup;
        let package = if *released { released::package() } else { uncompressed_package() };
        let laptop = self.lab.set_up_laptop(&package);
        let webs = Vec::from_iter((1..=*servers).map(|number| format!("web{number}")));
        let witnesses = Vec::from_iter(balancers.iter().filter(|name| !webs.contains(name)));
        for name in webs.iter().chain(witnesses.iter().copied()) {
            // Preinstall the package, because `baton init` would need seconds of CPU time for it. A
            // server that joins later gets it from baton.
            self.lab[name].install_package(&package);
            self.lab[name].output("rm *.deb");
            self.prepare_machine(&self.lab[name]);
        }
        let witnesses =
            String::from_iter(witnesses.iter().map(|name| format!(" --witness dev@{name}")));
        let founded = self.run_setup_command(&format!(
            "baton init acme --with dev@{}{witnesses}",
            webs.join(",dev@")
        ));
        let frontend = self.prepare_frontend();
        let with_port = |options| format!("--port 8000 {options} {frontend}");
        let options = match kind {
            DrillServiceKind::Process => with_port("--persist uploads --separate-files"),
            DrillServiceKind::Static => with_port("--kind static"),
            DrillServiceKind::Php => with_port("--kind php --persist uploads --separate-files"),
            DrillServiceKind::Docker => {
                with_port("--kind docker --persist /app/uploads --separate-files")
            }
            DrillServiceKind::Plain => format!("--directory /srv/shop --activate {ACTIVATE_PATH}"),
        };
        let servers = webs.join(",");
        self.run_setup_command(&format!(
            "baton group create web --servers {servers} {options} --yes"
        ));
        balancers.iter().for_each(|name| self.add_haproxy_frontend(name));
        if !default_pace {
            self.run_setup_command("baton group set web --min-healthy 2s");
        }
        if !default_pace && *kind == DrillServiceKind::Plain {
            self.run_setup_command("baton group set web --absent-after 10s");
        }
        self.run_setup_command(&self.write_release(None).1);
        if *released {
            laptop.copy_file(&debian_package(), PACKAGE);
            laptop.output(&format!("chmod a+r {PACKAGE} && dpkg --install {PACKAGE}"));
        }
        let (_, after) =
            founded.split_once("needs it:").expect("baton init shows the recovery key");
        after.trim_start().lines().next().unwrap().to_owned()
    }

    #[track_caller]
    fn run_setup_command(&self, line: &str) -> String {
        let result =
            self.terminal.run_and_record(self.laptop(), line, interrupt_after(SETUP_TIMEOUT));
        assert_eq!(result.code, Some(0), "{line}\n{}", result.text);
        result.text
    }

    /// Does the manual setup that a new machine needs before baton is installed.
    fn prepare_machine(&self, server: &LabServer) {
        if self.setup.front == DrillFrontend::Haproxy && self.is_balancer(&server.name) {
            server.output("systemctl enable --now haproxy");
        }
        if self.setup.kind == DrillServiceKind::Plain {
            server.put_file(ACTIVATE_PATH, project::ACTIVATE);
            server.put_file("/etc/systemd/system/consumer.service", project::CONSUMER_UNIT);
            server.output(&format!("chmod +x {ACTIVATE_PATH} && systemctl enable consumer"));
        }
        if self.setup.kind == DrillServiceKind::Php {
            // These machines also have Apache's default page there, which baton would take for an
            // admin's custom site.
            server.output("rm -f /var/www/html/index.html");
        }
    }

    /// Does the manual setup that an HAProxy host needs after baton has set it up.
    pub fn add_haproxy_frontend(&self, name: &str) {
        if self.setup.front == DrillFrontend::Haproxy && self.is_balancer(name) {
            self.lab[name].output(FRONTEND);
        }
    }

    /// Does the manual setup for the balancer, and returns the matching options for
    /// `baton group create`.
    fn prepare_frontend(&self) -> String {
        let balancers = format!("--balancer {}", self.setup.balancers.join(","));
        let options = match self.setup.front {
            DrillFrontend::Nginx | DrillFrontend::Haproxy => balancers,
            DrillFrontend::Domain => {
                self.run_setup_command(CERTIFICATE);
                self.laptop()
                    .output("cat /home/ann/chain.pem >>/etc/ssl/certs/ca-certificates.crt");
                self.point_domain();
                format!("{balancers} --domain {DOMAIN} --certificate $HOME/chain.pem,$HOME/key.pem")
            }
            DrillFrontend::Behind => {
                let lines = self.machines().map(|server| {
                    format!(" server {} {}:80 check inter 1s fall 2\n", server.name, server.address)
                });
                self.laptop().put_file(
                    "/etc/haproxy/haproxy.cfg",
                    EXTERNAL_BALANCER.to_owned() + &String::from_iter(lines),
                );
                self.laptop().output("systemctl start haproxy");
                format!("--behind {}", self.laptop().address)
            }
        };
        if !project::is_closed_by_snippet(&self.setup) {
            return options;
        }
        self.run_setup_command("mkdir -p ~/lines/domain && echo 'location ^~ /private/ { return 403; }' >~/lines/domain/own.conf");
        options + " --lines $HOME/lines"
    }

    fn point_domain(&self) {
        self.lab
            .point_domain(DOMAIN, &Vec::from_iter(self.setup.balancers.iter().map(String::as_str)));
    }

    pub fn endpoint(&self) -> ShopEndpoint {
        let has_tls = self.setup.front == DrillFrontend::Domain;
        let at =
            |server: &LabServer| SocketAddr::from((server.address, if has_tls { 443 } else { 80 }));
        let addresses = match self.setup.front {
            DrillFrontend::Behind => vec![at(self.laptop())],
            _ => self.setup.balancers.iter().map(|name| at(&self.lab[name])).collect(),
        };
        ShopEndpoint {
            addresses,
            certificate: has_tls.then(|| self.laptop().output("cat /home/ann/chain.pem")),
        }
    }

    pub fn laptop(&self) -> &LabServer {
        &self.lab[LAPTOP]
    }

    /// Returns all machines but the laptop.
    pub fn machines(&self) -> impl Iterator<Item = &LabServer> {
        self.lab.servers().iter().filter(|server| server.name != LAPTOP)
    }

    pub fn is_balancer(&self, name: &str) -> bool {
        self.setup.balancers.iter().any(|balancer| balancer == name)
    }

    pub fn next_number(&self) -> u32 {
        self.counter.fetch_add(1, Relaxed) + 1
    }

    /// Writes a new release into a directory of its own. Returns its name, and the command that
    /// deploys it.
    pub fn write_release(&self, flaw: Option<ReleaseDefect>) -> (String, String) {
        let release =
            format!("v{}{}", self.next_number(), if flaw.is_some() { "-bad" } else { "" });
        for (path, text) in project::files(&self.setup, &release, flaw) {
            self.laptop().put_file(&format!("{PROJECT}/{release}/{path}"), text);
        }
        let copy =
            if self.setup.kind == DrillServiceKind::Docker { "cp /bin/busybox ." } else { "true" };
        self.laptop().output(&format!("cd {PROJECT}/{release} && {copy} && chown -R ann: ."));
        let source = if self.setup.kind == DrillServiceKind::Plain { " ." } else { "" };
        let command = format!("cd {release} && baton deploy{source} -g web --version {release}");
        (release, command)
    }

    /// Runs a read-only command.
    pub fn query(&self, line: &str) -> TerminalOutput {
        self.terminal.run(self.laptop(), line, interrupt_after(QUERY_TIMEOUT))
    }

    /// Returns the JSON output of a read-only command, or null if there is none.
    pub fn json(&self, args: &str) -> Value {
        serde_json::from_str(&self.query(&format!("baton {args} -o json 2>/dev/null")).text)
            .unwrap_or_default()
    }

    pub fn has_fault(&self) -> bool {
        !self.faults.lock().unwrap().is_empty()
    }

    pub fn is_broken(&self, name: &str) -> bool {
        self.faults.lock().unwrap().iter().any(|(_, broken)| broken == name)
    }

    pub fn faults_caused(&self) -> usize {
        self.faults_caused.load(Relaxed)
    }

    pub fn inject(&self, fault: DrillFault, server: &LabServer) {
        self.faults_caused.fetch_add(1, Relaxed);
        self.terminal.record(&format!("# {fault:?} on {}", server.name));
        self.faults.lock().unwrap().push((fault, server.name.clone()));
        match fault {
            DrillFault::PowerCut | DrillFault::Loss => server.cut_power(),
            DrillFault::CutNetwork => server.cut_network(),
            DrillFault::FullDisk => server.fill_disk(),
            DrillFault::HungDisk => self.break_disk(server, SyncDefect::Hangs),
            DrillFault::FailingDisk => self.break_disk(server, SyncDefect::Fails),
            DrillFault::DamagedState => {
                let state = "/var/lib/baton/state.redb";
                let damage = format!("truncate -s $(($(stat -c %s {state}) / 2)) {state}");
                server
                    .output(&format!("systemctl stop baton && {damage} && systemctl start baton"));
            }
            DrillFault::StoppedBalancer => _ = server.output("systemctl stop nginx haproxy"),
        }
    }

    fn break_disk(&self, server: &LabServer, defect: SyncDefect) {
        // The daemon has another process id on this machine than on its server.
        let pids = || {
            let namespace = server.output("readlink /proc/self/ns/pid");
            let pgrep = format!(
                "for pid in $(pgrep -f '^/usr/bin/baton daemon'); do \
                 [ $(readlink /proc/$pid/ns/pid) = '{namespace}' ] && grep -qx disk /proc/$pid/task/*/comm && echo $pid; done"
            );
            run(Command::new("sh").args(["-c", &pgrep])).stdout
        };
        let daemon = wait("the daemon runs", || Pid::from_raw(pids().trim().parse().ok()?));
        self.broken_disks.lock().unwrap().push(BrokenDisk::start(daemon, defect));
    }

    /// Ends all faults. Returns the servers that were lost, each of which has been given a new
    /// machine.
    pub fn end_faults(&self) -> Vec<String> {
        let faults = std::mem::take(&mut *self.faults.lock().unwrap());
        for (fault, name) in &faults {
            self.terminal.record(&format!("# end of {fault:?} on {name}"));
            match fault {
                DrillFault::PowerCut => self.lab[name].power_on(),
                DrillFault::Loss => self.recreate_machine(name),
                DrillFault::CutNetwork => self.lab[name].restore_network(),
                DrillFault::FullDisk => self.lab[name].free_disk(),
                DrillFault::HungDisk | DrillFault::FailingDisk => {
                    self.broken_disks.lock().unwrap().clear();
                }
                DrillFault::DamagedState | DrillFault::StoppedBalancer => {}
            }
        }
        faults
            .into_iter()
            .filter(|(fault, _)| *fault == DrillFault::Loss)
            .map(|(_, name)| name)
            .collect()
    }

    /// Deletes a machine, and starts a new one with its name and its address.
    pub fn recreate_machine(&self, name: &str) {
        self.terminal.record(&format!("# {name} is a new machine"));
        if self.lab[name].is_on() {
            self.lab[name].cut_power();
        }
        self.lab.wipe(name);
        self.lab.authorize_laptop(&self.lab[name]);
        self.prepare_machine(&self.lab[name]);
        if self.setup.front == DrillFrontend::Domain {
            self.point_domain();
        }
    }

    /// Writes the journal of each machine that is on into a directory, with the errors of its
    /// nginx.
    pub fn save_journals(&self, directory: &Path) {
        for server in self.machines() {
            let journal = server.shell(
                "journalctl --no-hostname -o short-precise; tail -n 200 /var/log/nginx/error.log",
            );
            std::fs::write(directory.join(format!("{}.journal", server.name)), journal.stdout)
                .unwrap();
        }
    }
}
