//! Compares encoded values with the golden files that pin the format.

/// Maximum length of a value that a golden file holds in full, in bytes. Longer ones are stored by
/// their hash.
const INLINE_BYTES_MAX: usize = 160;

/// Asserts that encoded values match a golden file. Each line holds the name of a value and its
/// bytes in hexadecimal digits, or its BLAKE3 hash if it is long.
#[track_caller]
pub(crate) fn assert_matches(file: &str, golden: &str, values: &[(&str, Vec<u8>)]) {
    let line = |(name, bytes): &(&str, Vec<u8>)| {
        let encoded = match bytes.len() {
            0..=INLINE_BYTES_MAX => data_encoding::HEXLOWER.encode(bytes),
            long => format!("{long} bytes, blake3 {}", blake3::hash(bytes)),
        };
        format!("{name} {encoded}\n")
    };
    let actual: String = values.iter().map(line).collect();
    assert!(
        actual == golden,
        "the format has changed. Nodes of two versions talk to each other, and read each other's \
         disks: mark what is new as FORMATS.md says. Lines may only be added to \
         protocol/golden/{file}. It would become:\n{actual}"
    );
}
