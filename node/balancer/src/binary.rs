//! Locates the installed `haproxy` and other binaries.

use std::path::PathBuf;
use std::process::Command;

pub use baton_host::executable::find;

/// Returns the path of `haproxy`, if it is installed.
pub fn find_haproxy() -> Option<PathBuf> {
    find("haproxy")
}

/// Whether the installed HAProxy has this major and minor version, or a later one.
pub(crate) fn is_haproxy_at_least(version: [u32; 2]) -> bool {
    let output = find_haproxy().and_then(|path| Command::new(path).arg("-v").output().ok());
    // The first line is such as "HAProxy version 2.6.12-1+deb12u4 2026/10/17".
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let number =
        text.as_deref().and_then(|text| text.split_whitespace().nth(2)).unwrap_or_default();
    Vec::from_iter(number.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()))
        >= version.to_vec()
}
