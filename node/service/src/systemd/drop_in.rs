//! Drop-in file that mounts a release at the usual directory of an adopted unit. The mount applies
//! no matter who starts the unit. A process that is already running is not affected.

use std::io;
use std::path::{Path, PathBuf};

use super::environment::ExportHandling;
use super::{UNIT_DIR, environment};
use crate::adopted::WORKERS_LINK;
use crate::boot::UNIT_LINES;
use crate::directory::persist;
use baton_files::access::FileAccess;
use baton_host::config::UnitConfig;
use baton_host::store::write_atomically_with;

/// Name of the drop-in file, and its header.
const FILE: &str = "baton.conf";
const WRITTEN_BY_BATON: &str = "# Written by baton";

pub fn path(unit: &UnitConfig) -> PathBuf {
    Path::new(UNIT_DIR).join(format!("{}.d", unit.name)).join(FILE)
}

/// `release` is the link to the release's files. Without it, the service's original files stay
/// visible.
pub fn render(unit: &UnitConfig, release: Option<&Path>, exports: ExportHandling) -> String {
    // At a shutdown, baton drains the service before systemd stops it.
    let mut text = format!(
        "{WRITTEN_BY_BATON}. `baton unadopt` removes it.\n[Unit]\nBefore=baton.service\n{UNIT_LINES}"
    );
    let service = settings(unit, release, exports);
    if let Some(release) = release {
        text.push_str(&format!("RequiresMountsFor={}\n", release.display()));
    }
    if !service.is_empty() {
        text.push_str(&format!("\n[Service]\n{service}"));
    }
    text
}

/// Returns the lines that give a process the server's settings and the files of a release.
pub fn settings(unit: &UnitConfig, release: Option<&Path>, exports: ExportHandling) -> String {
    let mut lines = environment::lines(unit, exports);
    if let Some(release) = release {
        let (release, directory) = (release.display(), unit.directory.display());
        lines.push_str(&format!("BindReadOnlyPaths={release}:{directory}\n"));
        lines.push_str(&persist::bind_mount_lines(unit));
    }
    lines
}

/// Writes the drop-in file, or removes it if `text` is `None`. Returns whether systemd must reload.
pub fn write_or_remove(unit: &UnitConfig, text: Option<&str>) -> io::Result<bool> {
    let text = text.map(baton_host::systemd_compat::adapt_unit).transpose()?;
    let text = text.as_deref();
    let path = path(unit);
    let current_text = std::fs::read_to_string(&path).ok();
    if current_text.as_deref() == text {
        return Ok(false);
    }
    let directory = path.parent().unwrap_or(Path::new(UNIT_DIR));
    match text {
        Some(text) => {
            FileAccess::Public.ensure_directory(directory)?;
            write_atomically_with(FileAccess::Public, &path, text.as_bytes())
                .map_err(io::Error::other)?;
        }
        None => {
            std::fs::remove_file(&path)?;
            // Other drop-in files of the unit stay, and so does their directory.
            let _ = std::fs::remove_dir(directory);
        }
    }
    Ok(true)
}

/// Removes the drop-in files that mount a release of a group, except those of `units`. `link` is
/// the group's link to its release. Returns the units whose file was removed.
pub fn remove_others(link: &Path, units: &[String]) -> io::Result<Vec<String>> {
    let mounts =
        ["", WORKERS_LINK].map(|suffix| format!("\nBindReadOnlyPaths={}{suffix}:", link.display()));
    let mut removed = Vec::new();
    for entry in std::fs::read_dir(UNIT_DIR)?.flatten() {
        let (name, file) = (entry.file_name(), entry.path().join(FILE));
        let Some(unit) = name.to_str().and_then(|it| it.strip_suffix(".d")) else { continue };
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let mounts_group_release =
            text.starts_with(WRITTEN_BY_BATON) && mounts.iter().any(|it| text.contains(it));
        if mounts_group_release && !units.iter().any(|it| it == unit) {
            std::fs::remove_file(file)?;
            let _ = std::fs::remove_dir(entry.path());
            removed.push(unit.to_owned());
        }
    }
    Ok(removed)
}

/// Returns the link of each group whose release a drop-in file mounts, whether or not `node.toml`
/// still names the unit.
pub fn mounted_links() -> Vec<PathBuf> {
    let units = std::fs::read_dir(UNIT_DIR).into_iter().flatten().flatten();
    let texts = units.filter_map(|entry| std::fs::read_to_string(entry.path().join(FILE)).ok());
    texts.filter_map(|text| mounted_link(&text)).collect()
}

fn mounted_link(text: &str) -> Option<PathBuf> {
    let mut lines = text.strip_prefix(WRITTEN_BY_BATON)?.lines();
    let mount = lines.find_map(|line| line.strip_prefix("BindReadOnlyPaths="))?;
    let link = Path::new(mount.split_once(':')?.0);
    // The links of slots and workers have the group's name before a `+`.
    Some(link.with_file_name(link.file_name()?.to_str()?.split('+').next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_read_only_and_persist_is_writable() {
        let persist = ["uploads".to_owned()];
        let unit = UnitConfig::adopted("shop.service", "/srv/shop", &persist).unwrap();
        let link = Path::new("/var/lib/baton/current/web");
        let text = render(&unit, Some(link), ExportHandling::Stripped);
        insta::assert_snapshot!(text, @"
        # Written by baton. `baton unadopt` removes it.
        [Unit]
        Before=baton.service
        After=baton-boot.service
        ConditionPathExists=!/run/baton-boot/%n
        RequiresMountsFor=/var/lib/baton/current/web

        [Service]
        BindReadOnlyPaths=/var/lib/baton/current/web:/srv/shop
        BindPaths=/srv/shop/uploads
        ");
        assert!(!render(&unit, None, ExportHandling::Stripped).contains("Bind"));
    }

    #[test]
    fn slot_and_worker_drop_ins_resolve_to_the_group_link() {
        let unit = UnitConfig::adopted("shop.service", "/srv/shop", &[]).unwrap();
        for end in ["", "+2", WORKERS_LINK] {
            let link = PathBuf::from(format!("/data/current/web{end}"));
            assert_eq!(
                mounted_link(&render(&unit, Some(&link), ExportHandling::Stripped)),
                Some("/data/current/web".into())
            );
        }
        assert_eq!(mounted_link(&render(&unit, None, ExportHandling::Stripped)), None);
    }
}
