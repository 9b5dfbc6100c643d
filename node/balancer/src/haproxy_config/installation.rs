//! Finds the files and environment variables that the local HAProxy loads, and writes a file after
//! HAProxy has validated it.
//!
//! HAProxy may load several files, and rejects all of them if two have a backend with the same
//! name. So a change to one file is always validated together with the others.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use super::files::{self, SurroundingFiles};
use crate::{binary, haproxy_processes};
use baton_api::exit::CommandError;
use baton_base::collect::CollectTree as _;
use baton_files::file::AtomicWriter;
use baton_files::text_file;

/// Largest file in bytes. Ten thousand backends fit into it.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The HAProxy that loads the edited file.
#[derive(Debug, Default)]
pub struct HaProxyInstallation {
    /// File to edit, with symlinks resolved.
    pub file: PathBuf,
    /// Text of the file when it was first read.
    original_text: String,
    pub files: SurroundingFiles,
}

/// Arguments and variables with which HAProxy is started.
struct Invocation {
    args: Vec<String>,
    variables: BTreeMap<String, String>,
    directory: PathBuf,
}

impl HaProxyInstallation {
    /// Finds the running HAProxy that loads `file`, or else the unit that would. Without either,
    /// the file stands alone.
    pub fn for_file(file: &Path) -> Result<Self, CommandError> {
        let file = file.canonicalize().map_err(|error| unreadable(file, &error))?;
        // The command runs as root, and any user can start a process of this name.
        let euid = rustix::process::geteuid().as_raw();
        let is_trusted = |id: &u32| {
            baton_host::processes::status(*id).is_ok_and(|status| {
                [status.ruid, status.euid, status.suid, status.fuid]
                    .iter()
                    .all(|it| [0, euid].contains(it))
            })
        };
        let running = haproxy_processes::pids()
            .into_iter()
            .filter(is_trusted)
            .filter_map(Invocation::from_process);
        let mut invocations = running.chain(std::iter::once_with(Invocation::from_unit).flatten());
        let (paths, variables) =
            match invocations.find(|invocation| invocation.files().contains(&file)) {
                Some(invocation) => (invocation.files(), invocation.variables),
                None => (vec![file.clone()], BTreeMap::new()),
            };
        let with_texts = |paths: &[PathBuf]| {
            Result::from_iter(paths.iter().map(|path| read(path).map(|text| (path.clone(), text))))
        };
        let mut parts = paths.splitn(2, |path| *path == file);
        let (earlier, later) = (
            with_texts(parts.next().unwrap_or_default())?,
            with_texts(parts.next().unwrap_or_default())?,
        );
        Ok(Self {
            original_text: read(&file)?,
            file,
            files: SurroundingFiles { earlier, later, environment: variables },
        })
    }

    /// Returns the current text of the file, with LF line endings.
    pub fn read(&self) -> Result<String, CommandError> {
        read(&self.file).map(|text| files::normalize_line_endings(&text))
    }

    /// Returns the lines that [`Self::write`] would change.
    pub fn diff(&self, text: &str) -> String {
        files::diff(&self.original_text, &files::restore_line_endings(&self.original_text, text))
    }

    /// Returns whether a process of HAProxy has loaded the file.
    pub fn is_running(&self) -> bool {
        let mut running =
            haproxy_processes::pids().into_iter().filter_map(Invocation::from_process);
        running.any(|invocation| invocation.files().contains(&self.file))
    }

    /// Returns one of the files that was changed after `time`.
    pub fn changed_after(&self, time: SystemTime) -> Option<&PathBuf> {
        let other_files = self.files.earlier.iter().chain(&self.files.later).map(|(path, _)| path);
        let modified_at = |path| fs::metadata(path).and_then(|it| it.modified());
        other_files.chain([&self.file]).find(|path| modified_at(*path).is_ok_and(|at| at > time))
    }

    /// Returns the whole configuration, with `file_text` as the text of the edited file.
    pub fn full_text(&self, file_text: &str) -> String {
        self.files.full_text(file_text)
    }

    /// Replaces the file if HAProxy accepts the new text. Otherwise changes nothing.
    pub fn write(&self, text: &str) -> Result<(), CommandError> {
        let file = &self.file;
        let to_error =
            |error| CommandError::error(format!("{} cannot be written: {error}", file.display()));
        let bytes = text_file::encode(&files::restore_line_endings(&self.original_text, text));
        let mut rejection = None;
        let check = |new_file: &Path| {
            rejection = self.validate(new_file, text).err();
            if rejection.is_some() { Err(io::ErrorKind::InvalidData.into()) } else { Ok(()) }
        };
        let written = AtomicWriter::KEEP_PERMISSIONS.write_checked(file, &bytes, check, |_| {});
        rejection.map_or(written.map_err(to_error), Err)
    }

    fn validate(&self, new_file: &Path, text: &str) -> Result<(), CommandError> {
        let program = binary::find_haproxy()
            .ok_or_else(|| CommandError::error("haproxy is not installed here"))?;
        let (mut check, full_config) = (Command::new(program), self.full_text(text));
        check.arg("-c");
        let [earlier, later] = [&self.files.earlier, &self.files.later]
            .map(|files| files.iter().map(|(path, _)| path.as_path()));
        for path in earlier.chain([new_file]).chain(later) {
            check.arg("-f").arg(path);
        }
        let is_used = |name: &str| {
            [format!("${name}"), format!("${{{name}")].iter().any(|it| full_config.contains(it))
        };
        check.envs(self.files.environment.iter().filter(|(name, _)| is_used(name)));
        let output =
            check.output().map_err(|error| CommandError::error(format!("haproxy: {error}")))?;
        if output.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_too_old_for_cookie = ["srv_uweight", "srv_name"]
            .iter()
            .any(|fetch| stderr.contains(&format!("unknown fetch method '{fetch}")));
        let advice = if is_too_old_for_cookie {
            "\nbaton's cookie needs HAProxy 2.3: repeat this with --no-cookie"
        } else {
            ""
        };
        Err(CommandError::refused(format!(
            "HAProxy refuses the new configuration, so nothing was changed: {}{advice}",
            stderr.trim()
        )))
    }
}

fn read(file: &Path) -> Result<String, CommandError> {
    text_file::read(file, FILE_BYTES_MAX).map_err(|error| unreadable(file, &error))
}

fn unreadable(file: &Path, error: &io::Error) -> CommandError {
    CommandError::refused(format!("{} cannot be read: {error}", file.display()))
}

impl Invocation {
    fn from_process(id: u32) -> Option<Self> {
        let read_list = |name| {
            let bytes = fs::read(format!("/proc/{id}/{name}")).ok()?;
            Some(String::from_utf8_lossy(&bytes).split('\0').map(str::to_owned).collect::<Vec<_>>())
        };
        let environment = read_list("environ").unwrap_or_default();
        Some(Self {
            args: read_list("cmdline")?,
            variables: assignments(environment.iter().map(String::as_str)).collect_map(),
            directory: fs::read_link(format!("/proc/{id}/cwd")).unwrap_or_default(),
        })
    }

    /// Reads `haproxy.service`, which takes its options from variables such as `CONFIG` and
    /// `EXTRAOPTS`.
    fn from_unit() -> Option<Self> {
        let mut show = Command::new("systemctl");
        show.args(["show", "--property=ExecStart,Environment,EnvironmentFiles", "haproxy"]);
        let properties = String::from_utf8(show.stdin(Stdio::null()).output().ok()?.stdout).ok()?;
        let values = |key| properties.lines().filter_map(move |line| line.strip_prefix(key));
        // An assignment that contains spaces is quoted.
        let quoted = values("Environment=").flat_map(|line| line.split('"').enumerate());
        let unit_assignments =
            quoted.flat_map(|(at, part)| part.split(move |sign| sign == ' ' && at % 2 == 0));
        let mut variables = assignments(unit_assignments).collect_map();
        for file in values("EnvironmentFiles=").filter_map(|line| line.split(" (").next()) {
            variables.extend(assignments(read(Path::new(file)).unwrap_or_default().lines()));
        }
        let command = values("ExecStart=").next()?.split_once("argv[]=")?.1.split(" ;").next()?;
        let expand_variable = |word: &str| match word.strip_prefix('$') {
            Some(name) => variables.get(name.trim_matches(['{', '}'])).cloned().unwrap_or_default(),
            None => word.to_owned(),
        };
        let command: Vec<_> = command.split(' ').map(expand_variable).collect();
        let words =
            command.iter().flat_map(|it| it.split_whitespace()).map(str::to_owned).collect();
        Some(Self { args: words, variables, directory: "/".into() })
    }

    /// Returns the files that `-f` names. A directory stands for its files `*.cfg` (management
    /// guide, section 3).
    fn files(&self) -> Vec<PathBuf> {
        let pairs = self.args.iter().zip(self.args.iter().skip(1));
        let option_paths = pairs.filter(|(option, _)| *option == "-f").map(|(_, path)| path);
        let trailing_paths = self.args.iter().skip_while(|word| *word != "--").skip(1);
        let is_loaded = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.ends_with(".cfg") && !name.starts_with('.') && path.is_file()
        };
        let files = |path: PathBuf| {
            let Ok(entries) = fs::read_dir(&path) else { return vec![path] };
            let mut config_files: Vec<_> =
                entries.flatten().map(|it| it.path()).filter(is_loaded).collect();
            config_files.sort();
            config_files
        };
        let paths = option_paths.chain(trailing_paths).filter(|word| !word.is_empty());
        let paths = paths.map(|word| self.directory.join(word));
        paths.flat_map(files).filter_map(|path| path.canonicalize().ok()).collect()
    }
}

fn assignments<'a>(texts: impl Iterator<Item = &'a str>) -> impl Iterator<Item = (String, String)> {
    let pairs = texts.filter_map(|text| text.trim().split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.trim_matches(['"', '\'']).to_owned()))
}
