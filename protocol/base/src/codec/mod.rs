//! Byte format of everything that is sent, stored or signed. This is the only file that uses
//! bincode.
//!
//! A frame is one version byte followed by the value. The version is the lowest [`Level`] that can
//! represent the value. So each message, log entry, record, release, token and key keeps its old
//! encoding until it uses a newer feature. [`Field`] and [`Variant`] mark the parts that need a
//! higher level.
//!
//! Each decode has a size limit and must consume every byte. Signatures and hashes cover the
//! received bytes, never a re-encoding.

mod versioning;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::level::Level;
use crate::limits::DECODE_BYTES_MAX;

pub use versioning::{Field, InnerFrame, Variant, readable_level, with_readable_level};
pub use versioning::{entry_frame, mesh_level};

/// Initial capacity of a frame buffer, in bytes. Most frames need no more.
const TYPICAL_FRAME_BYTES: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("empty frame")]
    Empty,
    /// The frame was written in another format version.
    #[error(
        "format version {found}, but this baton reads up to version {readable}: a newer baton \
         has written it, or it is damaged"
    )]
    Version {
        /// Version byte that was read.
        found: u8,
        /// Highest level that could have been read.
        readable: Level,
    },
    /// The frame is larger than allowed.
    #[error("frame of {size} bytes; at most {limit} are read")]
    TooLarge {
        /// Size of the frame, in bytes.
        size: usize,
        /// Maximum size of a frame of this kind, in bytes.
        limit: usize,
    },
    #[error("malformed frame: {0}")]
    Malformed(String),
    #[error("{0} bytes left over after the value")]
    Trailing(usize),
}

/// Encodes `value` as a frame of the lowest level that can carry it.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_with_min_level(Level::LOWEST, value)
}

/// Like [`encode`], for a frame that daemons below `level` must not be able to read.
/// [`decode_with_min_level`] reads it.
///
/// # Panics
/// Never for the types of this crate: writing to memory does not fail, and none of them holds a
/// sequence of unknown length.
#[allow(clippy::expect_used)] // see "Panics"
pub fn encode_with_min_level<T: Serialize>(mut level: Level, value: &T) -> Vec<u8> {
    loop {
        let mut bytes = Vec::with_capacity(TYPICAL_FRAME_BYTES);
        bytes.push(level.version());
        let config_without_limit = bincode::config::standard();
        let write =
            || bincode::serde::encode_into_std_write(value, &mut bytes, config_without_limit);
        let (write_result, needed_level) = versioning::with_frame_level(level, write);
        if needed_level == level {
            write_result.expect("Invariant: a value of this crate can be written to memory");
            return bytes;
        }
        level = needed_level;
    }
}

/// Decodes `bytes`, which must hold exactly one frame.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_with_limit::<T, DECODE_BYTES_MAX>(bytes)
}

/// Like [`decode`], for a frame from [`encode_with_min_level`], whose level may be higher than its
/// value needs.
pub fn decode_with_min_level<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_frame::<T, DECODE_BYTES_MAX>(bytes).map(|(value, _)| value)
}

/// Like [`decode`], for frames of up to `LIMIT` bytes that were assembled from verified pieces.
pub fn decode_with_limit<T: DeserializeOwned, const LIMIT: usize>(
    bytes: &[u8],
) -> Result<T, DecodeError> {
    let (value, content_level) = decode_frame::<T, LIMIT>(bytes)?;
    // The version byte must not name a higher level than the content needs. Otherwise damage to
    // that byte would go unnoticed.
    if content_level < Level::for_frame(bytes) {
        return Err(DecodeError::Malformed("its version byte does not fit its content".to_owned()));
    }
    Ok(value)
}

/// Returns the value in `bytes`, and the highest level that any of its parts belongs to.
fn decode_frame<T: DeserializeOwned, const LIMIT: usize>(
    bytes: &[u8],
) -> Result<(T, Level), DecodeError> {
    let (&version_byte, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    let level = Level::from_version(version_byte).filter(|level| *level <= readable_level());
    let level =
        level.ok_or(DecodeError::Version { found: version_byte, readable: readable_level() })?;
    if bytes.len() > LIMIT {
        return Err(DecodeError::TooLarge { size: bytes.len(), limit: LIMIT });
    }
    let format = bincode::config::standard().with_limit::<LIMIT>();
    let (decode_result, content_level) =
        versioning::read_frame(level, || bincode::serde::decode_from_slice(body, format));
    let (value, bytes_read) =
        decode_result.map_err(|error| DecodeError::Malformed(error.to_string()))?;
    match body.len() - bytes_read {
        0 => Ok((value, content_level)),
        trailing_bytes => Err(DecodeError::Trailing(trailing_bytes)),
    }
}

/// Decodes up to `LARGE_FRAME_BYTES_MAX` bytes that this node encoded itself or whose hash it has
/// verified.
pub fn decode_large<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_with_limit::<T, LARGE_FRAME_BYTES_MAX>(bytes)
}

/// Returns `value` with the default in each [`Field`] above `level`, at any depth, so that a daemon
/// of that level can read it.
pub fn without_fields_above<T: Serialize + DeserializeOwned>(level: Level, value: T) -> T {
    if level >= Level::HIGHEST {
        return value;
    }
    // A value that cannot be decoded again would not reach any daemon either.
    decode_large(&versioning::with_kept_level(level, || encode(&value))).unwrap_or(value)
}

/// Maximum size of a snapshot or manifest, in bytes.
const LARGE_FRAME_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Falls back to decoding `frame` in format 1 if decoding it in the current format has failed.
///
/// # Errors
/// The frame is in neither format. The error is the one from the current format.
pub fn or_format_v1<V1, Current>(
    current_result: Result<Current, DecodeError>,
    frame: &[u8],
) -> Result<Current, DecodeError>
where
    V1: DeserializeOwned + Into<Current>,
{
    current_result.or_else(|error| decode_large::<V1>(frame).map(Into::into).or(Err(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_above_a_level_are_dropped_at_any_depth() {
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        struct Report(u8, #[serde(with = "Field::<5>")] u8, #[serde(with = "Field::<7>")] u8);
        let lowered = without_fields_above(Level(6), vec![Report(1, 2, 3)]);
        assert_eq!(lowered, [Report(1, 2, 0)]);
        assert_eq!(Level::for_frame(&encode(&lowered)), Level(5));
        assert_eq!(without_fields_above(Level::HIGHEST, Report(1, 2, 3)), Report(1, 2, 3));
    }

    #[test]
    fn value_round_trips() {
        let value = (7u64, "web".to_string(), vec![1u8, 2, 3]);
        assert_eq!(decode::<(u64, String, Vec<u8>)>(&encode(&value)), Ok(value));
    }

    #[test]
    fn unknown_versions_trailing_bytes_and_truncated_frames_are_rejected() {
        let mut bytes = encode(&7u64);
        assert_eq!(decode::<u64>(&[]), Err(DecodeError::Empty));
        bytes.push(0);
        assert_eq!(decode::<u64>(&bytes), Err(DecodeError::Trailing(1)));
        bytes[0] = 9;
        assert_eq!(
            decode::<u64>(&bytes),
            Err(DecodeError::Version { found: 9, readable: Level::HIGHEST })
        );
        assert!(matches!(decode::<u64>(&[1]), Err(DecodeError::Malformed(_))));
    }

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    enum ExtendedEnum {
        Old(u8, #[serde(with = "Field::<3>")] Option<u8>, u8),
        Carrier(#[serde(with = "InnerFrame")] Vec<u8>),
        New(#[serde(with = "Variant::<3>")] u8),
    }

    #[test]
    fn a_value_has_its_old_form_until_it_uses_something_new() {
        let forms: [(_, &[u8]); 5] = [
            (ExtendedEnum::Old(7, None, 8), &[1, 0, 7, 8]),
            (ExtendedEnum::Old(7, Some(9), 8), &[3, 0, 7, 1, 9, 8]),
            (ExtendedEnum::New(7), &[3, 2, 7]),
            (ExtendedEnum::Carrier(vec![1, 5]), &[1, 1, 2, 1, 5]),
            (ExtendedEnum::Carrier(vec![3, 5]), &[3, 1, 2, 3, 5]),
        ];
        for (value, form) in forms {
            assert_eq!(encode(&value), form);
            let by_old_daemon = with_readable_level(Level::LOWEST, || decode::<ExtendedEnum>(form));
            assert_eq!(by_old_daemon.is_ok(), form[0] == 1, "{value:?}");
            assert_eq!(decode(form), Ok(value));
        }
        assert!(decode::<ExtendedEnum>(&[1, 2, 7]).is_err(), "a new variant in an old frame");
    }

    #[test]
    fn a_version_byte_that_the_value_does_not_need_is_refused() {
        let raised = encode_with_min_level(Level(3), &7u64);
        assert!(matches!(decode::<u64>(&raised), Err(DecodeError::Malformed(_))));
        assert_eq!(decode_with_min_level::<u64>(&raised), Ok(7));
    }

    #[test]
    fn a_length_that_lies_allocates_nothing() {
        let mut bytes = vec![1];
        bytes.extend(encode(&u64::MAX).iter().skip(1));
        assert!(matches!(decode::<Vec<u8>>(&bytes), Err(DecodeError::Malformed(_))));
    }
}
