//! Stores an image layer as two files: its tar headers, and the contents of its files.
//!
//! A build from a fresh checkout gives every file a new modification time. In a single tar file,
//! that would change nearly every chunk. With separate headers, it changes only 512 bytes per file.
//! Joining the two restores any input byte for byte, so the layer keeps its digest.

use std::io::{self, Read, Write};

/// Size of a tar block. A header is one block, and contents are padded to whole blocks.
pub(super) const BLOCK_BYTES: u64 = 512;

/// Splits an uncompressed layer into headers and contents.
pub fn split(
    layer: &mut impl Read,
    headers: &mut impl Write,
    contents: &mut impl Write,
) -> io::Result<()> {
    while let Some(size) = copy_header(layer, headers)? {
        io::copy(&mut layer.take(size), contents)?;
    }
    headers.flush().and_then(|()| contents.flush())
}

/// Inverse of [`split`]. The output is always as long as both inputs together, even if they are
/// malformed.
pub(super) fn join(
    headers: &mut impl Read,
    contents: &mut impl Read,
    layer: &mut impl Write,
) -> io::Result<()> {
    while let Some(size) = copy_header(headers, layer)? {
        io::copy(&mut contents.take(size), layer)?;
    }
    io::copy(contents, layer).map(drop)
}

/// Copies one block, and returns the size of the content that follows it; `None` at the end. Long
/// names and extended attributes stay with the headers.
fn copy_header(from: &mut impl Read, to: &mut impl Write) -> io::Result<Option<u64>> {
    let mut block = Vec::new();
    let bytes_read = from.take(BLOCK_BYTES).read_to_end(&mut block)?;
    to.write_all(&block)?;
    if (bytes_read as u64) < BLOCK_BYTES {
        return Ok(None);
    }
    let header = tar::Header::from_byte_slice(&block);
    let is_file =
        (header.as_ustar().is_some() || header.as_gnu().is_some()) && header.entry_type().is_file();
    let size = header.entry_size().ok().filter(|_| is_file);
    Ok(size.and_then(|size| size.checked_next_multiple_of(BLOCK_BYTES)).or(Some(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive(time: u64) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for size in [0, 1, 512, 700] {
            let mut header = tar::Header::new_gnu();
            header.set_mtime(time);
            header.set_size(size);
            builder.append_data(&mut header, "long".repeat(50), io::repeat(7).take(size)).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn parts(mut layer: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (mut headers, mut contents) = (Vec::new(), Vec::new());
        split(&mut layer, &mut headers, &mut contents).unwrap();
        (headers, contents)
    }

    #[test]
    fn new_modification_times_do_not_change_the_contents_file() {
        assert_eq!(parts(&archive(1)).1, parts(&archive(2)).1);
        assert_eq!(parts(&archive(1)).1.len(), 2048);
    }

    #[test]
    fn split_and_join_restore_any_input() {
        let archive = archive(1);
        for layer in (0..=archive.len()).flat_map(|at| [&archive[..at], &archive[at..]]) {
            let ((headers, contents), mut joined) = (parts(layer), Vec::new());
            join(&mut headers.as_slice(), &mut contents.as_slice(), &mut joined).unwrap();
            assert_eq!(joined, layer);
        }
    }
}
