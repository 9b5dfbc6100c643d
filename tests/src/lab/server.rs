//! One server of a lab, which is a `systemd-nspawn` container. Tests run commands on it, write its
//! files, and cut its power or network.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::network;
use super::slot::{LabSlot, cgroup_root};
use crate::binaries::{ExitOutput, run};

/// Runs a server until it is powered off.
const RUN_SCRIPT: &str = include_str!("run.sh");

/// Enters a control group before a command starts, so that the command ends with the server.
const ENTER_CGROUP_SCRIPT: &str =
    r#"[ -d "$0" ] || mkdir -p "$0" && echo $$ >"$0/cgroup.procs" && exec "$@""#;

/// A boot takes 2 s on an idle machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(90);

/// systemd itself kills services that do not stop within 90 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(150);

/// systemd generators for disks, consoles, init scripts and the kernel's command line. They are
/// masked because they would run at each reload and find nothing.
const MASKED_GENERATORS: [&str; 11] = [
    "cryptsetup",
    "debug",
    "getty",
    "gpt-auto",
    "hibernate-resume",
    "integritysetup",
    "rc-local",
    "run",
    "system-update",
    "sysv",
    "veritysetup",
];

/// Directories of the container engines below `/var/lib`. They are bind-mounted from outside the
/// disk, because the disk is an overlay and cannot hold another overlay.
const ENGINE_DIRS: [&str; 2] = ["docker", "containers"];

/// Size of a full disk, and the file that fills it.
const FULL_DISK_SIZE: &str = "256M";
const FILLER_FILE: &str = "/var/tmp/filling";

/// Debian system with systemd and its own address.
#[derive(Debug)]
pub struct LabServer {
    /// Host name, under which all servers of the lab know it.
    pub name: String,
    /// Address in the lab's network.
    pub address: Ipv4Addr,
    slot: LabSlot,
}

impl LabServer {
    /// Makes the disk and the network of a new server, which stays off.
    pub(super) fn create(
        slot: LabSlot,
        name: &str,
        address: Ipv4Addr,
        debian: &Path,
    ) -> Result<Self, String> {
        // The kernel allows 15 characters for the name of a network interface.
        let valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if !(1..=15).contains(&name.len()) || !name.chars().all(valid) {
            return Err(format!("{name:?} is not a server's name such as web1"));
        }
        let server = Self { name: name.to_owned(), address, slot };
        mount_tmpfs(&server.directory())?;
        server.create_disk(debian)?;
        network::connect(slot, name, address)?;
        Ok(server)
    }

    /// Returns a server that runs already.
    pub(super) fn attach(slot: LabSlot, name: &str, address: Ipv4Addr) -> Self {
        Self { name: name.to_owned(), address, slot }
    }

    fn create_disk(&self, debian: &Path) -> Result<(), String> {
        let directory = self.directory();
        for part in ["changes", "work", "disk"].into_iter().chain(ENGINE_DIRS) {
            std::fs::create_dir_all(directory.join(part)).map_err(|error| error.to_string())?;
        }
        let options = format!(
            "lowerdir={},upperdir={dir}/changes,workdir={dir}/work",
            debian.display(),
            dir = directory.display()
        );
        let mount = ["-t", "overlay", "overlay", "-o", &options];
        let mounted = run(Command::new("mount").args(mount).arg(self.disk()));
        if mounted.code != 0 {
            return Err(mounted.stderr);
        }
        let id = std::fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap().replace('-', "");
        self.put_file("/etc/machine-id", id);
        self.put_file("/etc/hostname", format!("{}\n", self.name));
        for name in MASKED_GENERATORS {
            let mask =
                self.host_path(&format!("/etc/systemd/system-generators/systemd-{name}-generator"));
            std::os::unix::fs::symlink("/dev/null", mask).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Moves `/var` from memory to a new file system of this `kind`, in an image on this machine's disk.
    #[track_caller]
    pub fn put_var_on_disk(&self, kind: &str) {
        let script = r#"image=$(mktemp -p /var/tmp); truncate -s 40G "$image"
            device=$(losetup --find --show --direct-io=on "$image"); rm "$image"
            trap 'losetup --detach "$device"' EXIT
            mkfs -t "$2" -q "$device"; mount "$device" "$1/mnt"; cp -aT "$1/var" "$1/mnt"
            umount "$1/mnt"; mount "$device" "$1/var""#;
        self.power_off();
        run(Command::new("sh").args(["-ec", script, "sh"]).arg(self.disk()).arg(kind))
            .assert_code(0);
        self.power_on();
        assert_eq!(self.output("findmnt -no FSTYPE /var").trim(), kind);
    }

    /// Gives a server that is off a new disk.
    pub(super) fn wipe(&self, debian: &Path) -> Result<(), String> {
        run(Command::new("umount").arg("--lazy").arg(self.disk())).assert_code(0);
        for part in ["changes", "work"].into_iter().chain(ENGINE_DIRS) {
            std::fs::remove_dir_all(self.directory().join(part))
                .map_err(|error| error.to_string())?;
        }
        self.create_disk(debian)
    }

    fn directory(&self) -> PathBuf {
        self.slot.directory().join(&self.name)
    }

    fn disk(&self) -> PathBuf {
        self.directory().join("disk")
    }

    /// Name of the server among all labs.
    fn full_name(&self) -> String {
        format!("{}-{}", self.slot.name(), self.name)
    }

    fn cgroup(&self) -> PathBuf {
        cgroup_root().unwrap().join(self.full_name())
    }

    /// Process id of the server's init, outside of the server.
    fn init_pid(&self) -> Option<u32> {
        let processes = self.cgroup().join("machine/payload/init.scope/cgroup.procs");
        std::fs::read_to_string(processes).ok()?.lines().next()?.parse().ok()
    }

    /// Returns a number that changes with each boot, or `None` while the server is off. It runs no
    /// command on the server, because that could hang during a shutdown.
    pub fn boot_id(&self) -> Option<u32> {
        self.init_pid()
    }

    /// Returns whether any process of the server is alive.
    pub fn is_on(&self) -> bool {
        let events = std::fs::read_to_string(self.cgroup().join("cgroup.events"));
        events.is_ok_and(|events| events.contains("populated 1"))
    }

    /// Turns the server on, without waiting until it has booted.
    pub(super) fn launch(&self) {
        let console = self.directory().join("console.log");
        let console = std::fs::File::options().create(true).append(true).open(console).unwrap();
        let (name, shared) = (self.full_name(), self.slot.directory().join("shared.storage"));
        std::fs::create_dir_all(&shared).unwrap();
        // `setsid --fork`, so that the server is no child of this process and outlives Ctrl-C.
        let started =
            Command::new("setsid")
                .args(["--fork", "unshare", "--mount", "sh", "-c", RUN_SCRIPT, &name])
                .args([&self.slot.name(), &self.name])
                .args(["--quiet", "--boot", "--register=no", "--keep-unit", "--console=pipe"])
                .args(["--resolv-conf=off", "--timezone=off", "--capability=CAP_NET_ADMIN"])
                .arg("--system-call-filter=@keyring bpf") // for containers on the server
                .arg(format!("--bind={}:/mnt/shared", shared.display())) // in place of NFS
                .args(ENGINE_DIRS.map(|dir| {
                    format!("--bind={}/{dir}:/var/lib/{dir}", self.directory().display())
                }))
                .arg(format!("--machine={name}"))
                .arg(format!("--hostname={}", self.name))
                .arg(format!("--network-namespace-path=/run/netns/{name}"))
                .arg(format!("--directory={}", self.disk().display()))
                .stdin(Stdio::null())
                .stdout(console.try_clone().unwrap())
                .stderr(console)
                .status()
                .unwrap();
        assert!(started.success(), "{name} was not started");
    }

    /// Waits until the server has booted.
    pub(super) fn wait_for_boot(&self) -> Result<(), String> {
        wait_until(BOOT_TIMEOUT, || {
            let state = self.init_pid().map(|_| self.shell("systemctl is-system-running").stdout);
            state.is_some_and(|state| ["running", "degraded"].contains(&state.trim()))
        })
        .map_err(|reason| {
            let console = std::fs::read_to_string(self.directory().join("console.log"));
            format!("{} has not booted {reason}: {}", self.name, console.unwrap_or_default())
        })?;
        Ok(())
    }

    /// Turns the server on and waits until it has booted.
    #[track_caller]
    pub fn power_on(&self) {
        if !self.is_on() {
            self.launch();
        }
        self.wait_for_boot().unwrap();
    }

    /// Shuts the server down in an orderly way, and returns how long that took.
    #[track_caller]
    pub fn power_off(&self) -> Duration {
        self.shell("systemctl poweroff").assert_code(0);
        wait_until(SHUTDOWN_TIMEOUT, || !self.is_on()).expect("it shuts down")
    }

    /// Reboots the server in an orderly way, and returns how long that took.
    #[track_caller]
    pub fn reboot(&self) -> Duration {
        let (begun, before) = (Instant::now(), self.init_pid());
        self.shell("systemctl reboot").assert_code(0);
        wait_until(SHUTDOWN_TIMEOUT, || self.init_pid().is_some_and(|init| Some(init) != before))
            .expect("it shuts down");
        self.wait_for_boot().unwrap();
        begun.elapsed()
    }

    /// Kills all processes of the server at once, without any packet reaching its peers. Unlike in
    /// a real power failure, unsynced writes stay on the disk.
    #[track_caller]
    pub fn cut_power(&self) {
        network::disable_port(self.slot, &self.name).unwrap();
        std::fs::write(self.cgroup().join("cgroup.kill"), "1").unwrap();
        wait_until(SHUTDOWN_TIMEOUT, || !self.is_on()).expect("it is off");
    }

    /// Drops all packets from and to the server, until [`restore_network`](Self::restore_network).
    #[track_caller]
    pub fn cut_network(&self) {
        network::unplug(self.slot, &self.name).unwrap();
    }

    /// Connects the server to the network again.
    #[track_caller]
    pub fn restore_network(&self) {
        network::plug(self.slot, &self.name).unwrap();
    }

    /// Makes the server's disk small, and fills it until [`free_disk`](Self::free_disk). The disk
    /// stays full after a reboot.
    #[track_caller]
    pub fn fill_disk(&self) {
        self.resize_disk(FULL_DISK_SIZE);
        let filling = self
            .shell(&format!("head -c {FULL_DISK_SIZE} /dev/zero >{FILLER_FILE}"))
            .assert_code(1);
        assert!(filling.stderr.contains("No space left"), "{filling:?}");
    }

    /// Restores the disk's size and frees its space.
    #[track_caller]
    pub fn free_disk(&self) {
        self.resize_disk("50%");
        self.output(&format!("rm {FILLER_FILE}"));
    }

    #[track_caller]
    fn resize_disk(&self, size: &str) {
        run(Command::new("mount")
            .args(["-o", &format!("remount,size={size}")])
            .arg(self.directory()))
        .assert_code(0);
    }

    /// Runs a command line as root, as if logged in.
    pub fn shell(&self, line: &str) -> ExitOutput {
        match self.command(&["bash", "--login", "-c", line]) {
            Some(mut command) => run(&mut command),
            None => ExitOutput { code: -1, stdout: String::new(), stderr: "it is off".to_owned() },
        }
    }

    /// Runs a command line that must succeed, and returns its output.
    #[track_caller]
    pub fn output(&self, line: &str) -> String {
        self.shell(line).assert_code(0).stdout.trim().to_owned()
    }

    /// Repeats a command line until it succeeds.
    #[track_caller]
    pub fn wait_for(&self, line: &str) {
        crate::mesh::wait(line, || {
            std::thread::sleep(Duration::from_millis(200));
            (self.shell(line).code == 0).then_some(())
        });
    }

    /// Command that runs a program on the server, as root in its home directory; `None` if the
    /// server is off.
    pub fn command(&self, program: &[&str]) -> Option<Command> {
        let init = self.init_pid()?.to_string();
        let terminal = std::env::var("TERM").unwrap_or_else(|_| "dumb".to_owned());
        let mut command = Command::new("sh");
        command
            .args(["-c", ENTER_CGROUP_SCRIPT])
            .arg(self.cgroup().join("machine/payload/user.slice/shell"))
            .args(["nsenter", "--target", &init, "--all"])
            .args(["env", "--ignore-environment", "--chdir=/root", "HOME=/root", "USER=root"])
            .arg(format!("TERM={terminal}"))
            .args(program);
        Some(command)
    }

    /// Writes a file, with its directories. Works on a server that is off, too.
    #[track_caller]
    pub fn put_file(&self, path: &str, contents: impl AsRef<[u8]>) {
        let path = self.host_path(path);
        // Followed from this host, an absolute symlink would point to one of the host's files.
        if path.is_symlink() {
            std::fs::remove_file(&path).unwrap();
        }
        std::fs::write(path, contents).unwrap();
    }

    /// Returns the text of all files with this name that the server has written below some
    /// directories. Works on a server that is off, too.
    pub fn read_all(&self, name: &str, directories: &[&str]) -> String {
        let written = directories.iter().map(|dir| self.directory().join("changes").join(dir));
        let search_dirs = written.chain(ENGINE_DIRS.map(|it| self.directory().join(it)));
        run(Command::new("find")
            .args(search_dirs)
            .args(["-type", "f", "-name", name, "-exec", "cat", "{}", "+"]))
        .stdout
    }

    /// Copies a file from this host, with its permissions. This can replace a running binary.
    #[track_caller]
    pub fn copy_file(&self, source: &Path, path: &str) {
        let path = self.host_path(path);
        let new = path.with_extension("new");
        std::fs::copy(source, &new).unwrap();
        std::fs::rename(new, path).unwrap();
    }

    /// Installs a Debian package from a file of this host. Other packages that it needs must be
    /// there.
    #[track_caller]
    pub fn install_package(&self, file: &Path) {
        let path = format!("/root/{}", file.file_name().unwrap().to_str().unwrap());
        self.copy_file(file, &path);
        self.shell(&format!("DEBIAN_FRONTEND=noninteractive dpkg --install {path}")).assert_code(0);
    }

    /// Copies the files of a directory of this host, for all users to read.
    #[track_caller]
    pub fn copy_files(&self, source: &Path, directory: &str) {
        for entry in
            std::fs::read_dir(source).unwrap().flatten().filter(|entry| entry.path().is_file())
        {
            self.copy_file(&entry.path(), &format!("{directory}/{}", entry.file_name().display()));
        }
        self.output(&format!("chmod -R a+rX {directory}"));
    }

    /// Returns the file of the server's network namespace, in which a program of this host can run.
    pub fn network_namespace(&self) -> PathBuf {
        Path::new("/run/netns").join(self.full_name())
    }

    /// Returns the path on this host of a file on the server, and creates its parent directory.
    #[track_caller]
    fn host_path(&self, path: &str) -> PathBuf {
        // A running server has more file systems than its disk, such as /run.
        let root = self.init_pid().map(|init| PathBuf::from(format!("/proc/{init}/root")));
        let path = root.unwrap_or_else(|| self.disk()).join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }
}

/// Waits until `done`, and returns how long that took.
fn wait_until(limit: Duration, mut done: impl FnMut() -> bool) -> Result<Duration, String> {
    let begun = Instant::now();
    while !done() {
        if begun.elapsed() > limit {
            return Err(format!("within {limit:?}"));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(begun.elapsed())
}

/// Creates a directory and mounts a tmpfs on it.
pub(super) fn mount_tmpfs(directory: &Path) -> Result<(), String> {
    std::fs::create_dir(directory).map_err(|error| error.to_string())?;
    // Huge pages halve the time for copying the `baton` binary, which each server gets.
    let has_large_pages = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
    let options = if has_large_pages { "mode=0700,huge=within_size" } else { "mode=0700" };
    let mounted =
        run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(directory));
    if mounted.code == 0 { Ok(()) } else { Err(mounted.stderr) }
}
