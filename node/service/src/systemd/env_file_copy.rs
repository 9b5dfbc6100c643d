//! Helper unit that copies an `env_file` into memory without `export` and without a byte order
//! mark. It runs before each start of a unit that needs the copy.
//!
//! This cannot be a command in the service's unit, where it would run as root with the mounts and
//! variables of a release.

use std::io;
use std::path::{Path, PathBuf};

use super::environment::{ENV_OUTPUT_DIR, FILE_COPY_EXTENSION, sed_copy_command};
use super::{UNIT_DIR, unit_file};
use crate::env_files::{SED_FOR_SYSTEMD, has_prefixes};

/// Name prefix of these units. It cannot clash with a group's unit, which has no colon at that
/// position.
const PREFIX: &str = "baton:variables-";

fn stem(file: &Path) -> String {
    format!("{PREFIX}{:.12}", blake3::hash(file.as_os_str().as_encoded_bytes()).to_hex().as_str())
}

fn copy_path(file: &Path) -> PathBuf {
    Path::new(ENV_OUTPUT_DIR).join(format!("{}.{FILE_COPY_EXTENSION}", stem(file)))
}

/// Writes the unit if `file` needs it. Returns whether systemd must reload.
pub(crate) fn ensure_unit(file: &Path) -> io::Result<bool> {
    if !has_prefixes(file) {
        return Ok(false);
    }
    let text = format!(
        "# Written by baton. systemd drops the lines of an EnvironmentFile that begin with `export`.\n\
         [Unit]\n\
         Description=Copy of {file} for systemd\n\
         RequiresMountsFor={file}\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         ExecStart={}\n",
        sed_copy_command(file, &copy_path(file), SED_FOR_SYSTEMD),
        file = file.display(),
    );
    unit_file::write(&format!("{}.service", stem(file)), &text)
}

/// Returns the lines that give a unit the copy, if `file` needs one. They end inside the
/// `[Service]` section.
///
/// An adopted unit may create the file itself, or wait for a unit that does. With `reads_original`,
/// it reads the original file too.
pub(super) fn lines(file: &Path, reads_original: bool) -> Option<String> {
    let (name, copy) = (format!("{}.service", stem(file)), copy_path(file));
    let files = match reads_original {
        true => format!("-{}\nEnvironmentFile={}", copy.display(), file.display()),
        false => copy.display().to_string(),
    };
    let is_needed = Path::new(UNIT_DIR).join(&name).exists() && has_prefixes(file);
    is_needed.then(|| {
        format!("[Unit]\nWants={name}\nAfter={name}\n[Service]\nEnvironmentFile={files}\n")
    })
}

/// Removes the units, and their copies, that no other unit names any more.
pub(crate) fn remove_unused() {
    let entries = |directory: &Path| {
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path())
    };
    let helper_stem = |path: &Path| {
        Some(path.file_stem()?.to_str().filter(|it| it.starts_with(PREFIX))?.to_owned())
    };
    for (unit, stem) in
        entries(Path::new(UNIT_DIR)).filter_map(|path| Some((path.clone(), helper_stem(&path)?)))
    {
        let mut files = entries(Path::new(UNIT_DIR))
            .flat_map(|path| [path.join("baton.conf"), path])
            .filter(|it| it.is_file());
        if !files.any(|file| {
            std::fs::read_to_string(file).is_ok_and(|text| text.contains(&format!("Wants={stem}")))
        }) {
            // A leftover file does no harm, and the next start of the daemon tries again.
            let _ = (
                std::fs::remove_file(unit),
                std::fs::remove_file(
                    Path::new(ENV_OUTPUT_DIR).join(format!("{stem}.{FILE_COPY_EXTENSION}")),
                ),
            );
        }
    }
}
