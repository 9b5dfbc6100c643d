//! Text form of secrets that users copy and paste: a prefix, then Base64 of the content and of a
//! checksum against typing errors.
//!
//! The checksum does not protect against forgery. The root key's signature inside the content does.

use data_encoding::BASE64URL_NOPAD;

/// Number of checksum bytes at the end of the text.
const CHECKSUM_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArmorError {
    /// The text has another prefix.
    Prefix,
    /// Characters are wrong or missing, or the text is too long.
    Damaged,
}

pub(super) fn encode(prefix: &str, mut bytes: Vec<u8>) -> String {
    bytes.extend(checksum(&bytes));
    format!("{prefix}{}", BASE64URL_NOPAD.encode(&bytes))
}

/// Decodes a text with at most `text_bytes_max` characters after its prefix. Surrounding white
/// space and a byte order mark are ignored.
pub(super) fn decode(
    prefix: &str,
    text: &str,
    text_bytes_max: usize,
) -> Result<Vec<u8>, ArmorError> {
    let text = text
        .trim_start_matches('\u{feff}')
        .trim()
        .strip_prefix(prefix)
        .ok_or(ArmorError::Prefix)?;
    if text.len() > text_bytes_max {
        return Err(ArmorError::Damaged);
    }
    let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| ArmorError::Damaged)?;
    let (body, stored_checksum) =
        bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(ArmorError::Damaged)?;
    (checksum(body) == *stored_checksum).then(|| body.to_vec()).ok_or(ArmorError::Damaged)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut sum = [0; CHECKSUM_BYTES];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut sum);
    sum
}
