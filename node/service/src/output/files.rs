//! Reads pages from the log files that shims (the processes that supervise a service) write. Their
//! lines have no timestamps, so a cursor holds the inode and the read offset of each directory's
//! current log file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::{LINE_BYTES_MAX, LINES_MAX, PAGE_BYTES_MAX, PageBuilder};
use crate::logs::{self, LOG_FILE, LOG_FILE_OLD};
use baton_api::output::OutputPage;

/// Inode of a file, and the number of bytes already read.
type FilePosition = (u64, u64);

/// Returns the lines after the query's cursor or, without a cursor, the last lines of each
/// directory's log.
pub(super) fn read(directories: &[PathBuf], mut page: PageBuilder<'_>) -> io::Result<OutputPage> {
    let cursor = page.query.after.as_deref();
    let mut positions: BTreeMap<String, FilePosition> =
        cursor.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
    let files = Vec::from_iter(
        directories
            .iter()
            .filter_map(|directory| Some((directory, File::open(directory.join(LOG_FILE)).ok()?))),
    );
    for (files_left, (directory, file)) in (1..=files.len()).rev().zip(files) {
        let source = directory.file_name().unwrap_or_default().to_string_lossy();
        let (metadata, position) =
            (file.metadata()?, positions.entry(source.to_string()).or_default());
        if cursor.is_some() {
            read_new_lines(directory, file, position, &source, &mut page)?;
            continue;
        }
        *position = (metadata.ino(), metadata.len());
        // Without timestamps, the files cannot be merged, so each gets an equal share of the page.
        let share = |used: usize, limit: usize| used + limit.saturating_sub(used) / files_left;
        let (line_limit, byte_limit) =
            (share(page.lines.len(), page.line_limit()), share(page.bytes, PAGE_BYTES_MAX));
        for line in logs::tail(directory, LINES_MAX as usize)?.iter().rev() {
            if page.lines.len() >= line_limit || page.bytes >= byte_limit {
                break;
            }
            page.push_if_matching(None, &source, line.as_bytes());
        }
    }
    let partial = cursor.is_some() && (page.has_enough_lines() || page.is_full());
    if cursor.is_none() {
        page.lines.reverse();
    }
    Ok(OutputPage {
        lines: page.lines,
        first: String::new(),
        last: serde_json::to_string(&positions)?,
        partial,
    })
}

/// Adds the lines after `position`, even if the shim has rotated the file meanwhile.
fn read_new_lines(
    directory: &Path,
    current_file: File,
    position: &mut FilePosition,
    source: &str,
    page: &mut PageBuilder<'_>,
) -> io::Result<()> {
    let inode = current_file.metadata()?.ino();
    if position.0 != inode {
        let rotated_file = File::open(directory.join(LOG_FILE_OLD))
            .ok()
            .filter(|file| file.metadata().is_ok_and(|it| it.ino() == position.0));
        if let Some(rotated_file) = rotated_file
            && !read_complete_lines(rotated_file, &mut position.1, source, page)?
        {
            return Ok(());
        }
        *position = (inode, 0);
    }
    read_complete_lines(current_file, &mut position.1, source, page).map(drop)
}

/// Adds the complete lines from `offset` on. Returns whether the page had room for all of them.
fn read_complete_lines(
    mut file: File,
    offset: &mut u64,
    source: &str,
    page: &mut PageBuilder<'_>,
) -> io::Result<bool> {
    file.seek(SeekFrom::Start(*offset))?;
    let mut file = BufReader::new(file);
    while !page.has_enough_lines() && !page.is_full() {
        let mut line = Vec::new();
        let bytes = (&mut file).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
        // The last line has no newline yet: leave it for the next read.
        if line.pop_if(|it| *it == b'\n').is_none() && bytes < LINE_BYTES_MAX {
            return Ok(true);
        }
        *offset += bytes as u64;
        page.push_if_matching(None, source, &line);
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use baton_api::output::OutputQuery;

    #[test]
    fn rotation_neither_loses_nor_splits_lines() {
        let directory = tempfile::tempdir().unwrap();
        let (file, mut query) =
            (directory.path().join(LOG_FILE), OutputQuery { lines: Some(2), ..Default::default() });
        let mut next = || {
            let page =
                read(&[directory.path().to_owned()], PageBuilder::new(&query).unwrap()).unwrap();
            query.after = Some(page.last);
            String::from_iter(page.lines.into_iter().map(|it| it.text + " "))
        };
        fs::write(&file, "a\nb\nc\n").unwrap();
        assert_eq!(next(), "b c ");
        fs::write(&file, "a\nb\nc\nd\ne\nf\n").unwrap();
        fs::rename(&file, directory.path().join(LOG_FILE_OLD)).unwrap();
        fs::write(&file, "g\nh").unwrap();
        assert_eq!([next(), next(), next()], ["d e ", "f g ", ""]);
        fs::write(&file, "g\nhi\n").unwrap();
        assert_eq!(next(), "hi ");
    }
}
