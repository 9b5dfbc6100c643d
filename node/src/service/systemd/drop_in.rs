//! Drop-in file of a unit, by which its processes see the files of a release at the service's usual directory. This holds
//! for whoever starts the unit. A running process is not affected.

use std::io;
use std::path::{Path, PathBuf};

use super::{UNITS, environment};
use crate::config::UnitConfig;
use crate::service::directory::persist;
use crate::store::write_atomically;

/// Returns the path of the drop-in file.
pub fn path(unit: &UnitConfig) -> PathBuf {
    Path::new(UNITS).join(format!("{}.d", unit.name)).join("baton.conf")
}

/// Returns the text of the drop-in file. `release` is the link to the files; without it the service's own files stay
/// visible.
pub fn text(unit: &UnitConfig, release: Option<&Path>) -> String {
    // At a shutdown, baton drains the service before systemd stops it.
    let mut text =
        "# Written by baton. `baton unadopt` removes it.\n[Unit]\nBefore=baton.service\n"
            .to_owned();
    let service = settings(unit, release);
    if let Some(release) = release {
        text.push_str(&format!("RequiresMountsFor={}\n", release.display()));
    }
    if !service.is_empty() {
        text.push_str(&format!("\n[Service]\n{service}"));
    }
    text
}

/// Returns the lines that give a process the server's settings and the files of a release.
pub fn settings(unit: &UnitConfig, release: Option<&Path>) -> String {
    let mut lines = environment::lines(unit);
    if let Some(release) = release {
        let (release, directory) = (release.display(), unit.directory.display());
        lines.push_str(&format!("BindReadOnlyPaths={release}:{directory}\n"));
        lines.push_str(&persist::mounts(unit));
    }
    lines
}

/// Writes the drop-in file, or removes it if there is no text. Returns whether anything has changed, so that systemd must
/// read it.
///
/// # Errors
/// The file cannot be written or removed.
pub fn put(unit: &UnitConfig, text: Option<&str>) -> io::Result<bool> {
    let path = path(unit);
    let present = std::fs::read_to_string(&path).ok();
    if present.as_deref() == text {
        return Ok(false);
    }
    let directory = path.parent().unwrap_or(Path::new(UNITS));
    match text {
        Some(text) => {
            std::fs::create_dir_all(directory)?;
            write_atomically(&path, text.as_bytes()).map_err(io::Error::other)?;
        }
        None => {
            std::fs::remove_file(&path)?;
            // Other drop-in files of the unit stay, and so does their directory.
            let _ = std::fs::remove_dir(directory);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_read_only_and_what_belongs_to_the_server_is_not() {
        let persist = ["uploads".to_owned()];
        let unit = UnitConfig::adopted("shop.service", "/srv/shop", &persist).unwrap();
        let link = Path::new("/var/lib/baton/current/web");
        let text = text(&unit, Some(link));
        assert!(text.contains("\nBindReadOnlyPaths=/var/lib/baton/current/web:/srv/shop\n"));
        assert!(text.ends_with("\nBindPaths=/srv/shop/uploads\n"), "{text}");
        assert!(!super::text(&unit, None).contains("Bind"));
    }
}
