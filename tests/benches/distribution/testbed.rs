//! The hosts of one benchmark run: their network and their directories. Host 0 is the seed.

use std::path::{Path, PathBuf};
use std::process::Command;

use baton_tests::binaries::run;
use baton_tests::mesh::wait;
use baton_tests::shaped_network::ShapedNetwork;
use tempfile::TempDir;

use crate::workload::Workload;

/// Name of the directory that is distributed.
pub const FILES: &str = "files";

pub struct Testbed {
    pub work: Workload,
    pub network: ShapedNetwork,
    pub send_count: usize,
    /// Binary of baton that the hosts run.
    pub baton: PathBuf,
    root: TempDir,
}

impl Testbed {
    pub fn new(work: Workload, directory: &Path, congestion: &str, baton: &Path) -> Self {
        let network = ShapedNetwork::new(&work.links(), congestion);
        let site = Self {
            work,
            network,
            send_count: 0,
            baton: baton.to_owned(),
            root: tempfile::tempdir_in(directory).unwrap(),
        };
        (0..=work.receivers).for_each(|host| std::fs::create_dir(site.home(host)).unwrap());
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Returns the directory that is distributed.
    pub fn files(&self) -> PathBuf {
        self.path("source").join(FILES)
    }

    pub fn home(&self, host: usize) -> PathBuf {
        self.path(&host.to_string())
    }

    /// Returns a command for a host, in the directory of all files. Its arguments have no spaces.
    pub fn command(&self, host: usize, program: impl AsRef<Path>, arguments: &str) -> Command {
        let mut command = self.network.command(host, program.as_ref());
        command.args(arguments.split_whitespace()).current_dir(&self.root);
        command.env("BATON_DATA_DIR", self.home(host));
        command
    }

    /// Starts a command in the background. Its messages go to [`Self::log`].
    pub fn launch(&mut self, host: usize, mut command: Command) {
        let mut options = std::fs::File::options();
        let log = options.create(true).append(true).open(self.path(&format!("{host}.log")));
        self.network.start(host, command.stderr(log.unwrap()));
    }

    pub fn start(&mut self, host: usize, program: impl AsRef<Path>, arguments: &str) {
        self.launch(host, self.command(host, program, arguments));
    }

    pub fn log(&self, host: usize) -> String {
        std::fs::read_to_string(self.path(&format!("{host}.log"))).unwrap()
    }

    /// Repeats a command until it succeeds, and returns its output.
    pub fn retry_until_success(
        &self,
        host: usize,
        program: impl AsRef<Path>,
        arguments: &str,
    ) -> String {
        wait(arguments, || {
            let output = run(&mut self.command(host, &program, arguments));
            (output.code == 0).then_some(output.stdout)
        })
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>, mode: u32) {
        std::fs::write(self.path(name), content).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
        std::fs::set_permissions(self.path(name), mode).unwrap();
    }
}
