//! Text form of secrets that people pass on: a prefix, letters of Base64, and a checksum against typing errors.
//!
//! The signature of the root key protects the content against forgery.

use data_encoding::BASE64URL_NOPAD;

/// Number of checksum bytes at the end of the text.
const CHECKSUM_BYTES: usize = 8;

/// Reason why a text cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArmorError {
    /// The text has another prefix.
    Prefix,
    /// Letters are wrong or missing, or the text is too long.
    Damaged,
}

/// Returns `bytes` as text.
pub(super) fn encode(prefix: &str, mut bytes: Vec<u8>) -> String {
    bytes.extend(checksum(&bytes));
    format!("{prefix}{}", BASE64URL_NOPAD.encode(&bytes))
}

/// Returns the bytes of a text of at most `max` letters after its prefix. Surrounding white space and a byte order mark
/// are ignored.
pub(super) fn decode(prefix: &str, text: &str, max: usize) -> Result<Vec<u8>, ArmorError> {
    let text = text
        .trim_start_matches('\u{feff}')
        .trim()
        .strip_prefix(prefix)
        .ok_or(ArmorError::Prefix)?;
    if text.len() > max {
        return Err(ArmorError::Damaged);
    }
    let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| ArmorError::Damaged)?;
    let (body, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(ArmorError::Damaged)?;
    (checksum(body) == *sum).then(|| body.to_vec()).ok_or(ArmorError::Damaged)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut sum = [0; CHECKSUM_BYTES];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut sum);
    sum
}
