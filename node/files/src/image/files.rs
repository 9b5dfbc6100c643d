//! Computes the files that a container of a stored image would see. Reads only the layers' tar
//! headers, plus the contents of files that are compared.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use tar::{EntryType, Header, PaxExtensions};

use super::layer::BLOCK_BYTES;
use super::{LAYERS_MAX, layer_files};

/// Maximum size of a tar extension entry: a long name, or the extended attributes of one file.
const EXTENSION_BYTES_MAX: u64 = 1024 * 1024;

/// OCI whiteouts: a name with this prefix deletes a file of the lower layers, and the opaque
/// whiteout empties a directory.
const WHITEOUT_PREFIX: &[u8] = b".wh.";
const OPAQUE_WHITEOUT: &[u8] = b".wh..wh..opq";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageEntry {
    Directory,
    /// Regular file: the path of its layer's contents file, and its offset and size in there.
    File(PathBuf, u64, u64),
    /// Link with its target, or a device.
    Other(Vec<u8>),
}

/// Normalizes a path as an engine does: absolute, and without `.` and `..`.
pub fn absolute(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::from("/"), |mut normalized, part| {
        match part {
            Component::Normal(name) => normalized.push(name),
            Component::ParentDir => _ = normalized.pop(),
            _ => {}
        }
        normalized
    })
}

/// Returns the entries of a release's image whose paths pass the filter. Does blocking I/O.
pub fn list(
    tree: &Path,
    filter: impl Fn(&Path) -> bool,
) -> io::Result<BTreeMap<PathBuf, ImageEntry>> {
    let mut entries = BTreeMap::<PathBuf, ImageEntry>::new();
    for [headers, contents] in (0..LAYERS_MAX)
        .map(|number| layer_files(tree, number))
        .take_while(|[headers, _]| headers.exists())
    {
        let mut layer_entries = Vec::new();
        read_layer(&headers, &contents, |path, entry| {
            let (parent, name) =
                (path.parent().unwrap_or(&path), path.file_name().unwrap_or_default().as_bytes());
            match name.strip_prefix(WHITEOUT_PREFIX) {
                _ if name == OPAQUE_WHITEOUT => {
                    entries.retain(|it, _| it == parent || !it.starts_with(parent))
                }
                Some(name) => {
                    let deleted_path = parent.join(OsStr::from_bytes(name));
                    entries.retain(|it, _| !it.starts_with(&deleted_path));
                }
                None if filter(&path) => layer_entries.push((path, entry)),
                None => {}
            }
        })?;
        entries.extend(layer_entries);
    }
    Ok(entries)
}

fn read_layer(
    headers: &Path,
    contents: &Path,
    mut on_entry: impl FnMut(PathBuf, ImageEntry),
) -> io::Result<()> {
    let mut headers = BufReader::new(File::open(headers)?);
    let (mut header, mut offset, mut long_name) = (Header::new_old(), 0u64, None);
    // An archive ends with blocks of zeros.
    while headers.read_exact(header.as_mut_bytes()).is_ok()
        && header.as_bytes().iter().any(|it| *it != 0)
    {
        let size = header.entry_size()?;
        let padded_size =
            size.checked_next_multiple_of(BLOCK_BYTES).ok_or(io::ErrorKind::InvalidData)?;
        let entry = match header.entry_type() {
            kind @ (EntryType::GNULongName
            | EntryType::GNULongLink
            | EntryType::XHeader
            | EntryType::XGlobalHeader) => {
                let mut bytes = Vec::new();
                (&mut headers)
                    .take(padded_size.min(EXTENSION_BYTES_MAX))
                    .read_to_end(&mut bytes)?;
                bytes.truncate(usize::try_from(size).unwrap_or(usize::MAX));
                long_name = extension_name(kind, &bytes).or(long_name);
                continue;
            }
            EntryType::Directory => ImageEntry::Directory,
            kind if kind.is_file() => {
                let file_offset = offset;
                offset = offset.saturating_add(padded_size);
                ImageEntry::File(contents.to_owned(), file_offset, size)
            }
            _ => ImageEntry::Other(header.link_name_bytes().unwrap_or_default().into_owned()),
        };
        let name = long_name.take().unwrap_or_else(|| header.path_bytes().into_owned());
        on_entry(absolute(Path::new(OsStr::from_bytes(&name))), entry);
    }
    Ok(())
}

/// Returns the path that a GNU long name or a PAX header gives to the next entry.
fn extension_name(kind: EntryType, bytes: &[u8]) -> Option<Vec<u8>> {
    match kind {
        EntryType::GNULongName => bytes.split(|it| *it == 0).next().map(<[u8]>::to_vec),
        EntryType::XHeader => {
            let path = PaxExtensions::new(bytes).flatten().find(|it| it.key_bytes() == b"path")?;
            Some(path.value_bytes().to_vec())
        }
        _ => None,
    }
}

/// Returns the files below `directory` that were added, changed or deleted between the images of
/// the releases in `old_tree` and `new_tree`. Does blocking I/O.
pub fn changed_files(
    old_tree: &Path,
    new_tree: &Path,
    directory: &Path,
) -> io::Result<Vec<PathBuf>> {
    let hashes = |tree| {
        let mut hashes = BTreeMap::new();
        for (path, entry) in list(tree, |it| it.starts_with(directory))? {
            let hash = match entry {
                ImageEntry::Directory => continue,
                ImageEntry::Other(target) => blake3::hash(&target),
                ImageEntry::File(contents, offset, size) => {
                    let mut file = File::open(contents)?;
                    file.seek(SeekFrom::Start(offset))?;
                    blake3::Hasher::new().update_reader(file.take(size))?.finalize()
                }
            };
            hashes.insert(path, hash);
        }
        io::Result::Ok(hashes)
    };
    let (old_hashes, new_hashes) = (hashes(old_tree)?, hashes(new_tree)?);
    let deleted = old_hashes.keys().filter(|path| !new_hashes.contains_key(*path));
    Ok(new_hashes
        .keys()
        .filter(|path| old_hashes.get(*path) != new_hashes.get(*path))
        .chain(deleted)
        .cloned()
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::{config_file, layer};

    /// Returns the files of a release with these layers. A name that ends with a slash is a
    /// directory.
    fn image(config: &str, layers: &[&[(&str, &str)]]) -> tempfile::TempDir {
        let tree = tempfile::tempdir().unwrap();
        std::fs::create_dir(tree.path().join("image")).unwrap();
        std::fs::write(config_file(tree.path()), format!(r#"{{"config": {config}}}"#)).unwrap();
        for (number, files) in layers.iter().enumerate() {
            let mut archive = tar::Builder::new(Vec::new());
            for (name, text) in *files {
                let mut header = Header::new_gnu();
                header.set_entry_type(if name.ends_with('/') {
                    EntryType::Directory
                } else {
                    EntryType::Regular
                });
                header.set_size(text.len() as u64);
                archive.append_data(&mut header, name, text.as_bytes()).unwrap();
            }
            let [mut headers, mut contents] =
                layer_files(tree.path(), number).map(|it| File::create(it).unwrap());
            layer::split(
                &mut archive.into_inner().unwrap().as_slice(),
                &mut headers,
                &mut contents,
            )
            .unwrap();
        }
        tree
    }

    #[test]
    fn only_differences_visible_in_the_container_count_as_changes() {
        let long = format!("data/{}", "long".repeat(40));
        let base: &[_] = &[
            ("data/", ""),
            ("data/same", "1"),
            ("data/gone", "2"),
            (&long, "3"),
            ("data/old/a", "4"),
            ("app", "5"),
        ];
        let top: &[_] = &[
            ("app", "6"),
            ("data/same", "1"),
            ("data/.wh.gone", ""),
            (&long, "7"),
            ("data/old/.wh..wh..opq", ""),
            ("./data/new", ""),
        ];
        let (old, new) = (image("{}", &[base]), image("{}", &[base, top]));
        let found = changed_files(old.path(), new.path(), Path::new("/data")).unwrap();
        assert_eq!(
            found,
            [&format!("/{long}"), "/data/new", "/data/gone", "/data/old/a"].map(PathBuf::from)
        );
    }
}
