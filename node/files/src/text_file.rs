//! Reads text files that admins have edited, which may contain invalid UTF-8, such as a comment in
//! Latin-1.
//!
//! Each invalid byte is decoded to a character in a Unicode private use area, and encoded back on
//! writing. So a file that baton edits keeps those bytes.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

/// An invalid byte is decoded to this code point plus the byte's value.
const ESCAPE_BASE: u32 = 0x10_FE00;

/// Reads a file of at most `bytes_max` bytes. A longer file is an error, because truncating it
/// could change its meaning. UTF-16 is an error too. A byte order mark is dropped.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<String> {
    read_from(File::open(path)?, bytes_max)
}

/// Like [`read`], for any input.
pub fn read_from(input: impl Read, bytes_max: u64) -> io::Result<String> {
    read_with_mark(input, bytes_max).map(|(mark_len, bytes)| decode(bytes.split_at(mark_len).1))
}

/// Like [`read`], but keeps a byte order mark, for a file that another program reads, too.
pub fn read_verbatim(path: &Path, bytes_max: u64) -> io::Result<String> {
    read_with_mark(File::open(path)?, bytes_max).map(|(_, bytes)| decode(&bytes))
}

/// Returns the length of the byte order mark, and all bytes.
fn read_with_mark(input: impl Read, bytes_max: u64) -> io::Result<(usize, Vec<u8>)> {
    let mut bytes = Vec::new();
    if input.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::other(format!("it has more than {bytes_max} bytes")));
    }
    match Encoding::for_bom(&bytes).unwrap_or((UTF_8, 0)) {
        (encoding, mark_len) if encoding == UTF_8 => Ok((mark_len, bytes)),
        _ => Err(io::Error::other("it is saved in UTF-16. Save it in UTF-8")),
    }
}

/// Like [`read`], for TOML. Invalid UTF-8 is accepted only in comments.
pub fn read_toml(path: &Path, bytes_max: u64) -> io::Result<String> {
    let text = read(path, bytes_max)?;
    let parse = |text: &str| text.parse::<toml::Table>().ok();
    // If replacing the invalid bytes does not change the parsed table, they are all in comments.
    if !text.contains(is_escaped_byte) || parse(&text) == parse(&text.replace(is_escaped_byte, "?"))
    {
        return Ok(text);
    }
    let find_line = |predicate: fn(&str) -> bool| text.lines().position(predicate);
    let line_outside_comments = find_line(|text_line| {
        text_line.split('#').next().is_some_and(|code| code.contains(is_escaped_byte))
    });
    let line_number =
        line_outside_comments.or(find_line(|it| it.contains(is_escaped_byte))).unwrap_or_default()
            + 1;
    Err(io::Error::other(format!(
        "line {line_number} has a value that is not in UTF-8. Save the file in that encoding"
    )))
}

/// Decodes any bytes without loss.
pub fn decode(bytes: &[u8]) -> String {
    let escape = |byte: u8| char::from_u32(ESCAPE_BASE + u32::from(byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match is_escaped_byte(character) {
                true => text.extend(character.to_string().bytes().filter_map(escape)),
                false => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().copied().filter_map(escape));
    }
    text
}

/// Inverse of [`decode`].
pub fn encode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match unescape_byte(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

/// Returns the text for display, with invalid bytes read as Latin-1.
pub fn to_display_text(text: &str) -> String {
    text.chars().map(|character| unescape_byte(character).map_or(character, char::from)).collect()
}

/// Returns whether a character stands for a byte of invalid UTF-8.
pub fn is_escaped_byte(character: char) -> bool {
    unescape_byte(character).is_some()
}

fn unescape_byte(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(ESCAPE_BASE)?).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_comment_of_toml_may_be_in_latin_1() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read_toml(file.path(), 40)
                .map(|text| to_display_text(&text))
                .map_err(|it| it.to_string())
        };
        assert_eq!(read(b"a = 1 # Gr\xf6\xdfe\r\n").unwrap(), "a = 1 # Größe\r\n");
        assert!(read(b"# Gr\xf6\xdfe\na = 'M\xfcller'\n").unwrap_err().starts_with("line 2 "));
        assert!(read(b"\xff\xfea\0").unwrap_err().contains("UTF-16"));
        assert_eq!(read(&[b'#'; 41]).unwrap_err(), "it has more than 40 bytes");
    }

    #[test]
    fn an_endless_input_is_refused() {
        assert!(read_from(io::repeat(b'a'), 1000).is_err());
    }

    proptest! {
        #[test]
        fn no_byte_is_lost(bytes: Vec<u8>, text: String) {
            let bytes = [&bytes, text.as_bytes(), "\u{10fee4}".as_bytes()].concat();
            prop_assert_eq!(encode(&decode(&bytes)), bytes);
        }
    }
}
