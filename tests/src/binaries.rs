//! Builds and finds the binaries that tests need, and runs commands to completion.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

/// Returns the path of the `baton` binary under test, and builds it on first use.
pub fn baton() -> &'static Path {
    static BATON: OnceLock<PathBuf> = OnceLock::new();
    BATON.get_or_init(|| build(&["--bin", "baton"], "baton"))
}

/// Returns the path of `testd`, the service that tests deploy.
pub fn testd_binary() -> &'static Path {
    static SERVICE: OnceLock<PathBuf> = OnceLock::new();
    SERVICE.get_or_init(|| build(&["--bin", "testd"], "testd"))
}

/// Returns the path of a system command. Also searches the `sbin` directories, which are often only
/// in root's `PATH`. Skips the calling test if the command is not installed.
pub fn find_installed(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/usr/local/sbin".into()]);
    let found = dirs.map(|dir| dir.join(name)).find(|file| file.is_file());
    if found.is_none() {
        crate::skip::skip(&format!("{name} is not installed"));
    }
    found
}

/// Builds a binary of the workspace, with the profile of the running executable. If
/// `BATON_PROGRAMS` names a directory, takes the binary from there, so that later builds do not
/// affect a long run.
pub fn build(arguments: &[&str], name: &str) -> PathBuf {
    if let Some(ready) = std::env::var_os("BATON_PROGRAMS") {
        return Path::new(&ready).join(name);
    }
    let (profile, programs) = profile();
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let built = Command::new(cargo)
        .args(["build", "--quiet", "--locked", "--profile", &profile])
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .status()
        .unwrap();
    assert!(built.success(), "{name} does not build");
    programs.join(name)
}

/// Returns the Cargo profile of the running executable, and that profile's output directory.
pub(crate) fn profile() -> (String, PathBuf) {
    let executable = std::env::current_exe().unwrap();
    let programs = executable.ancestors().find(|it| it.join("examples").is_dir()).unwrap();
    let profile = match programs.file_name().unwrap().to_str().unwrap() {
        "debug" => "dev",
        other => other,
    };
    (profile.to_owned(), programs.to_owned())
}

/// Output and exit code of a command.
#[derive(Debug)]
pub struct ExitOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl ExitOutput {
    #[track_caller]
    pub fn assert_code(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}\n{}", self.stdout, self.stderr);
        self
    }
}

/// Runs a command to its end.
pub fn run(command: &mut Command) -> ExitOutput {
    command.stdin(Stdio::null()).output().unwrap().into()
}

/// Runs a command with this text on its standard input.
pub fn run_with_input(command: &mut Command, input: &str) -> ExitOutput {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    // A command that fails early may exit before it reads.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap().into()
}

impl From<Output> for ExitOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Returns the path of libfaketime, which shifts a process's clock. Skips the calling test if it is
/// not installed.
pub fn libfaketime() -> Option<PathBuf> {
    let dirs = std::fs::read_dir("/usr/lib").unwrap().flatten();
    let found = dirs
        .map(|dir| dir.path().join("faketime/libfaketime.so.1"))
        .find(|library| library.is_file());
    if found.is_none() {
        crate::skip::skip("no libfaketime is installed");
    }
    found
}
