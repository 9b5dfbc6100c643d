//! Reads a directory's `baton.toml`, and checks that the service it defines can be started from
//! that directory.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use baton_base::id::ServiceName;
use baton_base::limits::SERVICE_FILE_BYTES_MAX;
use baton_spec::service::{self, ServiceFile, ServiceSpec, SpecError};
use baton_spec::task::TaskSummary;

use super::error::IoContext;
use super::image;
use super::walk::{sorted_entries, walk};
use crate::error::{SourceError, StoreError};
use crate::exclusions::Exclusions;
use crate::exclusions::GIT_DIR;
use crate::text_file;

/// Name of the service definition at the root of a release.
pub const SERVICE_FILE: &str = "baton.toml";

const EXECUTE_BITS: u32 = 0o111;

/// Rejects a directory from which the service could not start, before any server is taken out of
/// service for it. Returns the service that `baton.toml` names.
///
/// `has_unit` says that a systemd unit may start the service, so the release needs no command.
///
/// # Errors
/// `baton.toml` is missing or does not say how to run the service, or an executable that it names
/// is missing from the directory or cannot be run.
pub fn check_runnable(source: &Path, has_unit: bool) -> Result<Option<ServiceName>, StoreError> {
    let file = load_service_file(source)?;
    let spec = check_service(source, file.spec.as_ref(), has_unit)?;
    if spec.container.is_some() {
        let has_image = image::config_file(source).is_file();
        return has_image
            .then_some(file.service)
            .ok_or_else(|| StoreError::source(source, SourceError::NoImage));
    }
    if spec.is_files_only && !has_content(source, Path::new(""), &Exclusions::load(source)?)? {
        return Err(StoreError::source(source, SourceError::NoFiles));
    }
    let job_commands = spec.jobs.iter().map(|job| &job.command);
    let task_and_job_commands = spec.tasks.iter().map(|task| &task.command).chain(job_commands);
    let mut executables = spec
        .processes()
        .map(|run| &run.command)
        .chain(task_and_job_commands)
        .filter_map(|it| it.first());
    let exclusions = Exclusions::load(source)?;
    executables.try_for_each(|executable| check_executable(source, executable, &exclusions))?;
    Ok(file.service)
}

/// Returns whether a release of `source` would contain any file below `parent` other than
/// `baton.toml`.
fn has_content(source: &Path, parent: &Path, exclusions: &Exclusions) -> Result<bool, StoreError> {
    for entry in sorted_entries(&source.join(parent))? {
        let path = parent.join(entry.file_name().unwrap_or_default());
        let is_directory = entry.symlink_metadata().is_ok_and(|it| it.is_dir());
        let is_excluded = path == Path::new(SERVICE_FILE)
            || path.ends_with(GIT_DIR)
            || exclusions.excludes(&path, is_directory);
        if !is_excluded && (!is_directory || has_content(source, &path, exclusions)?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Rejects a release that does not say how to run its service.
pub fn check_service<'a>(
    source: &Path,
    spec: Option<&'a ServiceSpec>,
    has_unit: bool,
) -> Result<&'a ServiceSpec, StoreError> {
    let spec = spec.filter(|spec| has_unit || !spec.needs_custom_unit());
    spec.ok_or_else(|| StoreError::source(source, SourceError::NotRunnable))
}

/// Rejects an executable in the directory that is missing or cannot be run.
fn check_executable(source: &Path, name: &str, exclusions: &Exclusions) -> Result<(), StoreError> {
    let executable = source.join(name);
    // An absolute path or a bare name may be a system binary, and each node expands variables
    // itself. None of these can be checked here.
    let is_local = !name.starts_with('/') && (name.contains('/') || executable.is_file());
    if name.contains(char::is_whitespace)
        && !name.starts_with('/')
        && !name.contains('$')
        && !executable.exists()
    {
        return Err(StoreError::source(executable, SourceError::UnsplitCommand));
    }
    if !is_local || name.contains('$') {
        return Ok(());
    }
    if exclusions.excludes_file(Path::new(name.trim_start_matches("./"))) {
        return Err(StoreError::source(executable, SourceError::Excluded));
    }
    match executable.metadata() {
        Ok(metadata) if metadata.is_file() && metadata.permissions().mode() & EXECUTE_BITS != 0 => {
            match has_crlf_shebang(&executable) {
                true => Err(StoreError::source(executable, SourceError::WindowsLineEndings)),
                false => Ok(()),
            }
        }
        Ok(_) => Err(StoreError::source(executable, SourceError::NotExecutable)),
        Err(_) => Err(StoreError::source(executable, SourceError::NoExecutable)),
    }
}

/// Returns whether a script's shebang line ends with a carriage return, which the kernel treats as
/// part of the interpreter's name.
fn has_crlf_shebang(executable: &Path) -> bool {
    /// The kernel reads no more of the shebang line.
    const LINE_BYTES_MAX: u64 = 256;
    let mut first_bytes = Vec::new();
    let _ = fs::File::open(executable).and_then(|file| {
        io::Read::read_to_end(&mut io::Read::take(file, LINE_BYTES_MAX), &mut first_bytes)
    });
    let line = first_bytes
        .split(|byte| *byte == b'\n')
        .next()
        .and_then(|first_line| first_line.strip_prefix(b"#!")?.strip_suffix(b"\r"));
    // After an argument, as in `#!/usr/bin/perl -w`, some interpreters accept it.
    line.is_some_and(|line| {
        let words = Vec::from_iter(line.split(|byte| *byte == b' ').filter(|it| !it.is_empty()));
        matches!(words[..], [_] | [b"/usr/bin/env", _]) && !line.ends_with(b" ")
    })
}

/// Returns the service and the tasks that a release of this directory would have. Makes the same
/// checks as the creation of a release does before it reads the files.
pub fn inspect(
    source: &Path,
    service_override: Option<ServiceName>,
) -> Result<(ServiceName, Vec<TaskSummary>), StoreError> {
    if image::find_archive(source).is_none() {
        check_runnable(source, true)?;
        walk(source, &[])?;
    }
    let ServiceFile { service, spec, .. } = load_service_file(source)?;
    let service = service_override
        .or(service)
        .ok_or_else(|| StoreError::source(source, SourceError::NoService))?;
    Ok((service, spec.map(|spec| spec.task_summaries()).unwrap_or_default()))
}

/// Parses the `baton.toml` of a directory. Returns the default if there is none.
pub fn load_service_file(source: &Path) -> Result<ServiceFile, StoreError> {
    let Some(text) = read_service_file(source)? else { return Ok(ServiceFile::default()) };
    service::parse(&text).map_err(|error| StoreError::source(source.join(SERVICE_FILE), error))
}

/// Reads the `baton.toml` of a directory, or returns `None` if there is none. The directory is
/// untrusted, so this reads only a regular file of limited size inside it.
pub fn read_service_file(source: &Path) -> Result<Option<String>, StoreError> {
    let path = source.join(SERVICE_FILE);
    let file = match path.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.at("read", &path)?,
    };
    let metadata = file.metadata().at("read", &path)?;
    if !metadata.is_file() || !file.starts_with(source.canonicalize().at("find", source)?) {
        return Err(StoreError::source(path, SourceError::SpecNotInDirectory));
    }
    let size = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
    if size > SERVICE_FILE_BYTES_MAX {
        return Err(StoreError::source(path, SpecError::TooLarge(size)));
    }
    let text = text_file::read_toml(&file, SERVICE_FILE_BYTES_MAX as u64).at("read", &path)?;
    Ok(Some(text_file::to_display_text(&text)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn temp() -> tempfile::TempDir {
        tempfile::tempdir().unwrap()
    }

    fn write(dir: &Path, path: &str, bytes: &[u8], mode: u32) {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn service_file_symlink_out_of_the_directory_is_rejected() {
        let (dir, other) = (temp(), temp());
        assert_eq!(read_service_file(dir.path()).unwrap(), None);
        write(other.path(), "secret", b"service = 's3cret'", 0o600);
        let link = dir.path().join("baton.toml");
        symlink(other.path().join("secret"), &link).unwrap();
        let error_message = check_runnable(dir.path(), false).unwrap_err().to_string();
        assert!(error_message.contains("is not a file of this directory"), "{error_message}");
        fs::remove_file(&link).unwrap();
        write(dir.path(), "deploy/web.toml", b"service = 'web'", 0o644);
        symlink("deploy/web.toml", &link).unwrap();
        assert_eq!(read_service_file(dir.path()).unwrap().unwrap(), "service = 'web'");
    }

    #[test]
    fn directory_without_a_runnable_command_is_rejected() {
        let dir = temp();
        let error_message = || check_runnable(dir.path(), false).unwrap_err().to_string();
        let complete = "[run]\ncommand = [\"./server\"";
        assert!(error_message().contains(complete), "there is no baton.toml: {}", error_message());
        write(dir.path(), "baton.toml", b"service = 'web'", 0o644);
        assert!(error_message().contains(complete), "{}", error_message());
        let text = "[run]\ncommand = ['bin/web']\n[ready]\ntcp = '127.0.0.1:80'\n";
        write(dir.path(), "baton.toml", text.as_bytes(), 0o644);
        assert!(error_message().contains("bin/web: is missing"), "{}", error_message());
        write(dir.path(), "bin/web", b"#!/bin/sh", 0o644);
        assert!(error_message().contains("chmod +x"), "{}", error_message());
        write(dir.path(), "bin/web", b"#!/bin/sh", 0o755);
        check_runnable(dir.path(), false).unwrap();
        write(dir.path(), "baton.toml", text.replace("bin/web", "python3").as_bytes(), 0o644);
        check_runnable(dir.path(), false).unwrap();
        let task = "[[task]]\nname = 'migrate'\ncommand = ['./migrate']\n";
        write(dir.path(), "baton.toml", format!("{text}{task}").as_bytes(), 0o644);
        assert!(error_message().contains("migrate: is missing"), "{}", error_message());
    }

    #[test]
    fn static_release_without_files_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "baton.toml", b"exclude = ['*.log']\n[files]", 0o644);
        write(dir.path(), "assets/build.log", b"failed", 0o644);
        let error = check_runnable(dir.path(), false).unwrap_err().to_string();
        assert!(error.contains("would empty the site"), "{error}");
        write(dir.path(), "assets/app.css", b"", 0o644);
        check_runnable(dir.path(), false).unwrap();
    }
}
