//! Stores the key with which this server signs releases and operator commands, together with the
//! key's credential.

use std::io;
use std::path::Path;

use baton_base::id::{KeyName, MeshId};
use baton_mesh::trust::credential::{Rights, Signer};
use baton_mesh::trust::key::SecretKey;

use super::file::{WriteMode, read, write_private};
use super::{KeyError, close_if_exposed, random_seed};

/// Name of the file with the secret text of a [`Signer`].
const SIGNER_FILE: &str = "signing.key";

/// Reads the signer for `mesh`; `None` if there is no file.
///
/// # Errors
/// The file cannot be read, or the mesh's root key has not signed its credential.
pub fn load_signer(data_dir: &Path, mesh: MeshId) -> Result<Option<Signer>, KeyError> {
    let path = data_dir.join(SIGNER_FILE);
    let Some((text, mode)) = read(&path)? else { return Ok(None) };
    close_if_exposed(&path, mode);
    let signer = text.parse::<Signer>().ok().filter(|signer| signer.credential().mesh == mesh);
    signer.map(Some).ok_or(KeyError::NoSigner(path))
}

/// Creates and stores a signing key with all rights. The mesh's root key signs its credential.
pub fn create_signer(data_dir: &Path, root: &SecretKey, name: KeyName) -> Result<Signer, KeyError> {
    let key = SecretKey::from_seed(random_seed()?);
    let signer = Signer::issue(root, key, name, Rights::all(), None);
    store_signer(data_dir, &signer).map(|()| signer)
}

/// Stores this server's signer. The previous key is appended to `signing.old`, because it may exist
/// nowhere else.
pub fn store_signer(data_dir: &Path, signer: &Signer) -> Result<(), KeyError> {
    let (path, text) = (data_dir.join(SIGNER_FILE), format!("{}\n", signer.to_secret_text()));
    if let Some((previous_key, _)) = read(&path)? {
        let archive_path = path.with_extension("old");
        let archived_keys = match std::fs::read_to_string(&archive_path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(KeyError::Io { path: archive_path, verb: "read", error });
            }
            result => result.unwrap_or_default(),
        };
        write_private(
            data_dir,
            &archive_path,
            &(archived_keys + &previous_key),
            WriteMode::Replace,
        )?;
    }
    write_private(data_dir, &path, &text, WriteMode::Replace)
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn signer_loads_only_for_its_own_mesh() {
        let (dir, root) = (tempdir().unwrap(), SecretKey::from_seed([1; 32]));
        let mesh = MeshId(root.public());
        assert!(load_signer(dir.path(), mesh).unwrap().is_none());
        create_signer(dir.path(), &root, "web1".parse().unwrap()).unwrap();
        assert!(load_signer(dir.path(), mesh).unwrap().is_some());
        let other = load_signer(dir.path(), MeshId([7; 32]));
        assert!(matches!(other, Err(KeyError::NoSigner(_))));
    }

    #[test]
    fn a_new_signer_replaces_the_old_one_and_destroys_no_key() {
        let (dir, root) = (tempdir().unwrap(), SecretKey::from_seed([1; 32]));
        let appoint = |name: &str| create_signer(dir.path(), &root, name.parse().unwrap());
        let [first, second, _] =
            ["first", "second", "third"].map(|it| appoint(it).unwrap().to_secret_text());
        let old = std::fs::read_to_string(dir.path().join("signing.old")).unwrap();
        assert_eq!(old, format!("{first}\n{second}\n"));
        let current = load_signer(dir.path(), MeshId(root.public())).unwrap().unwrap();
        assert_eq!(current.credential().name.as_str(), "third");
    }
}
