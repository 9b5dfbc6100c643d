//! Recovery text: the root key in a form that an admin can write down and type in again.
//!
//! The text has 56 base32 letters in 14 groups of four: 32 bytes of seed and 3 bytes of checksum.

use data_encoding::BASE32;

use crate::trust::key::SecretKey;

const GROUP_LETTERS: usize = 4;
/// Number of letters in the whole text: (32 + 3) · 8 / 5.
const LETTERS: usize = 56;

/// Reason why a recovery text is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// Too few or too many letters.
    #[error("the recovery key has {0} letters, but needs {LETTERS} (14 groups of {GROUP_LETTERS})")]
    Length(usize),
    /// Character that does not occur in a recovery text.
    #[error(
        "'{letter}' in group {group} is a typing error: a recovery key has only the letters A to \
         Z and the digits 2 to 7"
    )]
    Letter {
        letter: char,
        /// Number of its group, from 1.
        group: usize,
    },
    /// Wrong or swapped letters.
    #[error("the recovery key is mistyped: its checksum is wrong")]
    Checksum,
}

/// Returns the recovery text of a key. The text *is* the key: whoever reads it controls the mesh.
pub fn to_text(key: &SecretKey) -> String {
    let seed = key.seed();
    let letters = BASE32.encode(&[seed.as_slice(), &checksum(&seed)].concat());
    let mut text = String::with_capacity(LETTERS + LETTERS / GROUP_LETTERS);
    for (position, letter) in letters.chars().enumerate() {
        if position > 0 && position % GROUP_LETTERS == 0 {
            text.push('-');
        }
        text.push(letter);
    }
    text
}

/// Parses a recovery text. Case, spaces and dashes do not matter. The alphabet has neither 0 nor 8,
/// so a 0 is read as O and an 8 as B.
pub fn from_text(text: &str) -> Result<SecretKey, RecoveryError> {
    let letters: Vec<char> =
        text.chars().filter(|c| !c.is_whitespace() && *c != '-').map(normalize_letter).collect();
    if let Some(position) = letters.iter().position(|c| !matches!(c, 'A'..='Z' | '2'..='7')) {
        let letter = letters.get(position).copied().unwrap_or_default();
        return Err(RecoveryError::Letter { letter, group: position / GROUP_LETTERS + 1 });
    }
    let letters: String = letters.into_iter().collect();
    if letters.len() != LETTERS {
        return Err(RecoveryError::Length(letters.len()));
    }
    let bytes = BASE32.decode(letters.as_bytes()).map_err(|_| RecoveryError::Checksum)?;
    let (seed, stored_checksum) = bytes.split_first_chunk::<32>().ok_or(RecoveryError::Checksum)?;
    if checksum(seed) != stored_checksum {
        return Err(RecoveryError::Checksum);
    }
    Ok(SecretKey::from_seed(*seed))
}

fn normalize_letter(letter: char) -> char {
    match letter.to_ascii_uppercase() {
        '0' => 'O',
        '8' => 'B',
        other => other,
    }
}

fn checksum(seed: &[u8; 32]) -> [u8; 3] {
    let mut sum = [0; 3];
    // The checksum has its own hash context, so that this hash of a secret is of no use anywhere
    // else.
    let mut hasher = blake3::Hasher::new_derive_key("baton v1 recovery text checksum");
    hasher.update(seed).finalize_xof().fill(&mut sum);
    sum
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden_text() {
        let key = SecretKey::from_seed(core::array::from_fn(|position| position as u8));
        assert_eq!(
            to_text(&key),
            "AAAQ-EAYE-AUDA-OCAJ-BIFQ-YDIO-B4IB-CEQT-CQKR-MFYY-DENB-WHA5-DYPZ-JCVX"
        );
    }

    #[test]
    fn case_spacing_and_lookalike_digits_are_tolerated() {
        let key = SecretKey::from_seed([0x41; 32]);
        let text = to_text(&key);
        let sloppy = text.to_lowercase().replace('-', "  ").replace('o', "0").replace('b', "8");
        assert_eq!(from_text(&sloppy).unwrap().seed(), key.seed());
    }

    #[test]
    fn typing_errors_are_reported() {
        let text = to_text(&SecretKey::from_seed([0x41; 32]));
        assert_eq!(from_text(&text[1..]).unwrap_err(), RecoveryError::Length(55));
        assert_eq!(from_text("").unwrap_err(), RecoveryError::Length(0));
        let odd = text.replacen('-', "-!", 1);
        assert_eq!(from_text(&odd).unwrap_err(), RecoveryError::Letter { letter: '!', group: 2 });
        assert!(from_text("ß—\u{1F600}").is_err());
    }

    proptest! {
        #[test]
        fn every_key_round_trips(seed: [u8; 32]) {
            let key = SecretKey::from_seed(seed);
            prop_assert_eq!(from_text(&to_text(&key)).unwrap().seed(), seed);
        }

        #[test]
        fn any_flipped_bit_is_refused(bit in 0usize..35 * 8) {
            let text = to_text(&SecretKey::from_seed([0x41; 32])).replace('-', "");
            let mut bytes = BASE32.decode(text.as_bytes()).unwrap();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let flipped = from_text(&BASE32.encode(&bytes));
            prop_assert_eq!(flipped.unwrap_err(), RecoveryError::Checksum);
        }

        #[test]
        fn random_input_is_rejected(text: String) {
            prop_assert!(from_text(&text).is_err());
        }
    }
}
