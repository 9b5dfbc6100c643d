//! SHA-256 checksums of files, in the notations of GitHub and `sha256sum`.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::str::FromStr;

use baton_api::exit::CommandError;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use sha2::{Digest as _, Sha256};

const BUFFER_BYTES: usize = 64 * 1024;

/// SHA-256 of a file.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display, derive_more::Debug)]
#[display("{}", HEXLOWER.encode(_0))]
#[debug("{self}")]
pub struct Checksum([u8; 32]);

impl Checksum {
    pub(crate) fn of_bytes(bytes: impl AsRef<[u8]>) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// Fails unless a file has this checksum. Messages call it `name`.
    pub(crate) fn verify(self, file: &Path, name: &str) -> Result<(), CommandError> {
        let actual = Self::of_file(file).map_err(CommandError::error)?;
        let text =
            || format!("{name} has the SHA-256 {actual} instead of {self}; nothing was changed");
        (actual == self).then_some(()).ok_or_else(|| CommandError::refused(text()))
    }

    pub fn of_file(path: &Path) -> io::Result<Self> {
        let (mut file, mut hasher) = (File::open(path)?, Sha256::new());
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = file.read(&mut buffer)?;
            let Some(bytes) = buffer.get(..length).filter(|bytes| !bytes.is_empty()) else { break };
            hasher.update(bytes);
        }
        Ok(Self(hasher.finalize().into()))
    }
}

impl FromStr for Checksum {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.strip_prefix("sha256:").unwrap_or(text);
        let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok();
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or_else(|| "a SHA-256 has 64 hexadecimal digits: sha256sum FILE".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_sha256sum() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "abc").unwrap();
        let known = "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD";
        assert_eq!(Checksum::of_file(file.path()).unwrap(), known.parse().unwrap());
        assert_eq!(format!("sha256:{}", known.to_lowercase()).parse(), known.parse::<Checksum>());
        assert!("ba78".parse::<Checksum>().is_err());
    }
}
