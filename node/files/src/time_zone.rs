//! Looks up time zones in this machine's zoneinfo database.

use std::path::{Path, PathBuf};

use baton_spec::time_zone::TimeZone;

/// Finds a time zone by name, ignoring case. The last line of a zone's file is its current rule
/// (RFC 8536, section 3.3).
pub fn find(name: &str) -> Result<TimeZone, String> {
    if name.trim().eq_ignore_ascii_case(&TimeZone::default().name) {
        return Ok(TimeZone::default());
    }
    let database = Path::new("/usr/share/zoneinfo");
    let find_ignoring_case = |parent: PathBuf, part: &str| {
        let mut names =
            std::fs::read_dir(database.join(&parent)).ok()?.flatten().map(|it| it.file_name());
        names.find(|it| it.eq_ignore_ascii_case(part)).map(|it| parent.join(it))
    };
    let path = name
        .trim()
        .replace(' ', "_")
        .split('/')
        .try_fold(PathBuf::new(), find_ignoring_case)
        .unwrap_or_default();
    let (file, name) =
        (std::fs::read(database.join(&path)).unwrap_or_default(), path.display().to_string());
    let rule = String::from_utf8_lossy(&file).lines().last().unwrap_or_default().to_owned();
    let zone = Some(TimeZone { name, rule }).filter(TimeZone::is_valid);
    zone.ok_or_else(|| "this machine has no such time zone. Write a name such as Europe/Berlin; to list those of the package tzdata: timedatectl list-timezones".to_owned())
}
