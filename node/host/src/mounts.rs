//! Parses `/proc/PID/mountinfo`, which lists the mounts that a process sees (proc(5)).

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

/// Line of a `mountinfo` file.
pub struct Mount {
    /// Directory that is mounted, as a path on its own file system.
    pub source: PathBuf,
    pub point: PathBuf,
}

/// Returns the mounts of a process, given by its ID or as `self`. If several share a mount point,
/// the last one is visible.
pub fn for_process(process: impl std::fmt::Display) -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read(format!("/proc/{process}/mountinfo"))?))
}

/// Returns the mount points of this process.
pub fn points() -> io::Result<Vec<PathBuf>> {
    Ok(for_process("self")?.into_iter().map(|it| it.point).collect())
}

fn parse(text: &[u8]) -> Vec<Mount> {
    let parse_line = |line: &[u8]| {
        let mut fields = line.split(|it| *it == b' ').skip(3).map(unescape);
        Some(Mount { source: fields.next()?, point: fields.next()? })
    };
    text.split(|it| *it == b'\n').filter_map(parse_line).collect()
}

/// Replaces the octal codes that stand for spaces, tabs, line ends and backslashes.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    loop {
        let byte;
        (byte, field) = match field {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                ((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'), rest)
            }
            [byte, rest @ ..] => (*byte, rest),
            [] => return OsString::from_vec(bytes).into(),
        };
        bytes.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_source_and_point_are_unescaped() {
        let mounts = parse(b"90 22 0:21 /var/lib/tree /srv/my\\040shop ro - overlay overlay rw\n");
        let paths: Vec<_> =
            mounts.iter().map(|it| (it.source.to_str(), it.point.to_str())).collect();
        assert_eq!(paths, [(Some("/var/lib/tree"), Some("/srv/my shop"))]);
    }
}
