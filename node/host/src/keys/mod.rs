//! The files in the data directory that hold a node's secret keys and its proof of membership in a
//! mesh.

mod file;
mod local;
mod mesh_file;
pub mod mesh_file_v1;
mod signer;

use std::io;
use std::path::{Path, PathBuf};

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_mesh::trust::key::SecretKey;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

use file::{WriteMode, read, write_private};
pub use local::{local_mesh, local_signer, not_a_publisher};
pub use mesh_file::{MeshFile, MeshFileError, has_founded, mark_admitted, mark_founded};
pub use signer::{create_signer, load_signer, store_signer};

/// The secret keys that a node may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFile {
    /// Key of the node itself. Every node has one.
    Node,
    /// Root key of the mesh, which issues tokens. It is best kept on a single node, or only on
    /// paper.
    Root,
    /// The key with which the mesh's first server signed releases in format 1, baton's first data
    /// format.
    PublisherV1,
}

impl KeyFile {
    pub fn path(self, data_dir: &Path) -> PathBuf {
        data_dir.join(match self {
            Self::Node => "node.key",
            Self::Root => "root.key",
            Self::PublisherV1 => "publisher.key",
        })
    }
}

/// Reason why a key or the mesh file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("{} cannot be {verb}: {error}", path.display())]
    Io {
        path: PathBuf,
        /// Attempted action: "read" or "written".
        verb: &'static str,
        error: io::Error,
    },
    /// No random bytes are available.
    #[error("no random bytes for a new key: {0}")]
    Random(getrandom::Error),
    /// A key already exists, and overwriting it would lose it.
    #[error("{} exists already, and a lost key cannot be made again: move the file away first", .0.display())]
    Exists(PathBuf),
    /// The file holds no key.
    #[error("{} does not hold a key of 64 hexadecimal digits; restore the file from a backup", .0.display())]
    NoKey(PathBuf),
    /// The file holds no signing key of this mesh.
    #[error(
        "{} holds no signing key of this mesh; restore the file from a backup, or move it away, \
         start the daemon, and store a new key: {}, then {}",
        .0.display(),
        suggest(Fix::new_key("NAME")),
        suggest(Fix::use_key())
    )]
    NoSigner(PathBuf),
    /// The data directory is in format 1.
    #[error("{} has the first format of baton's data; to convert it, once: {}", .0.display(), suggest(Fix::migrate()))]
    FormatV1(PathBuf),
    /// The mesh file is damaged.
    #[error("{}: {reason}; restore the file from a backup, or remove it and join with a new token", path.display())]
    Mesh { path: PathBuf, reason: MeshFileError },
}

/// Reads a key, or returns `None` if there is no file. A file that other users can read becomes
/// private: refusing to start would not make the key secret again.
///
/// # Errors
/// The file cannot be read, or holds no key. A damaged key is never replaced, because an admin has
/// to inspect it.
pub fn load(data_dir: &Path, key: KeyFile) -> Result<Option<SecretKey>, KeyError> {
    let path = key.path(data_dir);
    let Some((text, mode)) = read(&path)? else { return Ok(None) };
    close_if_exposed(&path, mode);
    let bytes = HEXLOWER_PERMISSIVE.decode(text.trim().as_bytes()).ok();
    let seed: Option<[u8; 32]> = bytes.and_then(|bytes| bytes.try_into().ok());
    seed.map(|seed| Some(SecretKey::from_seed(seed))).ok_or(KeyError::NoKey(path))
}

fn close_if_exposed(path: &Path, mode: u32) {
    if mode & 0o077 != 0 {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        let result = std::fs::set_permissions(path, private);
        tracing::warn!(path = %path.display(), ?result, "other users could read this key, which gets mode 600");
    }
}

/// Generates a key and stores it.
///
/// # Errors
/// [`KeyError::Exists`] if the file exists. A key is never overwritten.
pub fn create(data_dir: &Path, key: KeyFile) -> Result<SecretKey, KeyError> {
    let secret = SecretKey::from_seed(random_seed()?);
    store(data_dir, key, &secret)?;
    Ok(secret)
}

pub fn load_or_create(data_dir: &Path, key: KeyFile) -> Result<SecretKey, KeyError> {
    if let Some(secret) = load(data_dir, key)? {
        return Ok(secret);
    }
    match create(data_dir, key) {
        // Another process created the key first, so use that key.
        Err(KeyError::Exists(path)) => load(data_dir, key)?.ok_or(KeyError::NoKey(path)),
        result => result,
    }
}

/// Stores a key from another source, such as a recovery text.
///
/// # Errors
/// [`KeyError::Exists`] if the file exists. A key is never overwritten.
pub fn store(data_dir: &Path, key: KeyFile, secret: &SecretKey) -> Result<(), KeyError> {
    let text = format!("{}\n", HEXLOWER.encode(&secret.seed()));
    write_private(data_dir, &key.path(data_dir), &text, WriteMode::CreateNew)
}

pub fn random_seed() -> Result<[u8; 32], KeyError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(KeyError::Random)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use tempfile::tempdir;

    use super::*;

    const ALL: [KeyFile; 2] = [KeyFile::Node, KeyFile::Root];

    #[test]
    fn key_is_created_once_and_loads_again() {
        let dir = tempdir().unwrap();
        let data = dir.path().join("a/b");
        for key in ALL {
            assert!(load(&data, key).unwrap().is_none());
            let made = load_or_create(&data, key).unwrap();
            assert_eq!(load_or_create(&data, key).unwrap().seed(), made.seed());
            assert!(matches!(create(&data, key), Err(KeyError::Exists(_))));
            assert_eq!(load(&data, key).unwrap().unwrap().seed(), made.seed());
        }
        let seeds = ALL.map(|key| load(&data, key).unwrap().unwrap().seed());
        assert!(seeds[0] != seeds[1]);
        assert_eq!(fs::read_dir(&data).unwrap().count(), 2, "nothing is left beside the keys");
    }

    #[test]
    fn key_file_is_private_and_becomes_so_again() {
        let dir = tempdir().unwrap();
        create(dir.path(), KeyFile::Root).unwrap();
        let path = KeyFile::Root.path(dir.path());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert!(load(dir.path(), KeyFile::Root).unwrap().is_some(), "no outage");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn the_file_is_hex_that_other_tools_can_read() {
        let dir = tempdir().unwrap();
        store(dir.path(), KeyFile::Root, &SecretKey::from_seed([0xa7; 32])).unwrap();
        let text = fs::read_to_string(dir.path().join("root.key")).unwrap();
        assert_eq!(text, format!("{}\n", "a7".repeat(32)));
    }

    #[test]
    fn damaged_key_is_an_error_and_is_not_replaced() {
        let dir = tempdir().unwrap();
        create(dir.path(), KeyFile::Node).unwrap();
        let path = KeyFile::Node.path(dir.path());
        for damage in ["", "a7a7", &"g".repeat(64), &"a".repeat(66)] {
            fs::write(&path, damage).unwrap();
            assert!(matches!(load_or_create(dir.path(), KeyFile::Node), Err(KeyError::NoKey(_))));
            assert_eq!(fs::read_to_string(&path).unwrap(), damage);
        }
    }

    #[test]
    fn leftover_temporary_file_is_ignored() {
        let dir = tempdir().unwrap();
        fs::write(dir.path().join(".new-0011223344556677"), "a7a7").unwrap();
        assert!(load(dir.path(), KeyFile::Node).unwrap().is_none());
        let made = load_or_create(dir.path(), KeyFile::Node).unwrap();
        assert_eq!(load(dir.path(), KeyFile::Node).unwrap().unwrap().seed(), made.seed());
    }

    #[test]
    fn concurrent_creators_all_get_the_same_key() {
        let dir = tempdir().unwrap();
        let path = dir.path();
        let seeds: Vec<_> = std::thread::scope(|scope| {
            let make = || load_or_create(path, KeyFile::Node).unwrap().seed();
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(make)).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert!(seeds.iter().all(|seed| *seed == seeds[0]));
    }
}
