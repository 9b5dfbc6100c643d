//! The files that a package of baton installs.

use std::borrow::Cow;
use std::fs::Permissions;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_files::access::{self, FileAccess};
use clap_complete::Shell;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{BatonBinary, INSTALLED_PATH, NAME};

/// Directory of the license, and of the documentation that a published package adds.
pub const DOC_DIR: &str = "/usr/share/doc/baton";

const UNIT_DIR: &str = "/usr/lib/systemd/system";

const SHARE_DIR: &str = "/usr/share/baton";

/// Embeds a file of the repository. Expands to its directory, name and mode on a server, and its
/// text.
macro_rules! embed {
    ($directory:expr, $source:literal, $name:literal, $mode:literal) => {
        ($directory, $name, $mode, include_str!(concat!("../../../", $source, $name)))
    };
}

const EMBEDDED_FILES: [(&str, &str, u32, &str); 11] = [
    embed!(UNIT_DIR, "packaging/", "baton.service", 0o644),
    embed!(UNIT_DIR, "packaging/", "baton-boot.service", 0o644),
    embed!(UNIT_DIR, "packaging/", "baton-reboot.service", 0o644),
    embed!(UNIT_DIR, "packaging/", "baton-reboot.timer", 0o644),
    embed!(SHARE_DIR, "packaging/", "await-log", 0o755),
    embed!(SHARE_DIR, "packaging/", "before-removal", 0o755),
    embed!(SHARE_DIR, "packaging/", "node.toml", 0o644),
    embed!("/etc/needrestart/conf.d", "packaging/needrestart/", "baton.conf", 0o644),
    embed!(SHARE_DIR, "integrations/prometheus/", "alerts.yml", 0o644),
    embed!(SHARE_DIR, "integrations/grafana/", "dashboard.json", 0o644),
    embed!(DOC_DIR, "", "LICENSE", 0o644),
];

/// Paths of the shell completions. zsh has two: Debian uses the first, and other systems the
/// second.
const COMPLETIONS: [(Shell, &str); 4] = [
    (Shell::Bash, "/usr/share/bash-completion/completions/baton"),
    (Shell::Fish, "/usr/share/fish/vendor_completions.d/baton.fish"),
    (Shell::Zsh, "/usr/share/zsh/vendor-completions/_baton"),
    (Shell::Zsh, "/usr/share/zsh/site-functions/_baton"),
];

/// A file in a package, with its absolute path.
pub struct PackageFile<'a> {
    pub path: Cow<'a, str>,
    pub mode: u32,
    pub bytes: Cow<'a, [u8]>,
}

/// The files of a package, independent of its format.
pub struct PackageContents {
    pub binary: BatonBinary,
    /// Package revision, which distinguishes packages of the same version.
    pub revision: u32,
    other_files: Vec<PackageFile<'static>>,
}

impl PackageContents {
    /// Collects the files. Manual pages and completions are made from `command`.
    pub fn new(
        binary: BatonBinary,
        command: &clap::Command,
        documents: &[PathBuf],
    ) -> io::Result<Self> {
        let generated = |path: String, bytes: Vec<u8>| PackageFile {
            path: path.into(),
            mode: 0o644,
            bytes: bytes.into(),
        };
        let mut files =
            Vec::from_iter(EMBEDDED_FILES.map(|(directory, name, mode, text)| PackageFile {
                path: format!("{directory}/{name}").into(),
                mode,
                bytes: text.as_bytes().into(),
            }));
        for (shell, path) in COMPLETIONS {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut command.clone(), NAME, &mut text);
            files.push(generated(path.to_owned(), text));
        }
        let man_pages_dir = access::temporary_directory(std::env::temp_dir(), "baton-")?;
        clap_mangen::generate_to(command.clone(), &man_pages_dir)?;
        for page in std::fs::read_dir(&man_pages_dir)? {
            let page = page?;
            let path = format!("/usr/share/man/man1/{}.gz", page.file_name().to_string_lossy());
            files.push(generated(path, gzip(&std::fs::read(page.path())?, Compression::best())?));
        }
        for document in documents {
            let name = document.file_name().unwrap_or_default().to_string_lossy();
            let text =
                std::fs::read(document).map_err(|error| error_with_path(document, &error))?;
            files.push(generated(format!("{DOC_DIR}/{name}"), text));
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Self { binary, revision: 1, other_files: files })
    }

    /// Returns all files, the binary first.
    pub fn files(&self) -> Vec<PackageFile<'_>> {
        let binary = PackageFile {
            path: INSTALLED_PATH.into(),
            mode: 0o755,
            bytes: (&self.binary.bytes).into(),
        };
        let other_files = self.other_files.iter().map(|file| PackageFile {
            path: file.path.as_ref().into(),
            mode: file.mode,
            bytes: file.bytes.as_ref().into(),
        });
        [binary].into_iter().chain(other_files).collect()
    }

    /// Returns the directories that only baton uses.
    pub fn owned_directories() -> [&'static str; 2] {
        [SHARE_DIR, DOC_DIR]
    }

    /// Installs the files directly, on a system without a package manager. Each file is replaced
    /// atomically and synced to disk.
    pub fn write(&self) -> io::Result<()> {
        self.files().iter().rev().try_for_each(|file| {
            let path = Path::new(file.path.as_ref());
            write_atomically(path, file).map_err(|error| error_with_path(path, &error))
        })
    }

    /// Returns a compressed tar archive. The files have relative paths, and their directories get
    /// entries, too.
    pub fn tar(&self, files: &[PackageFile<'_>], compression: Compression) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), compression));
        let mut append = |path: &Path, kind, mode, bytes: &[u8]| {
            let mut header = tar::Header::new_gnu();
            // `set_path` would drop the leading `./`, which scripts use to name the files of a
            // Debian package.
            let name = path.as_os_str().as_encoded_bytes();
            let field = header.as_old_mut().name.get_mut(..name.len());
            field
                .ok_or_else(|| error_with_path(path, &io::ErrorKind::InvalidFilename.into()))?
                .copy_from_slice(name);
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(self.binary.modified);
            header.set_size(bytes.len() as u64);
            header.set_cksum();
            archive.append(&header, bytes)
        };
        let parents =
            files.iter().flat_map(|file| Path::new(file.path.as_ref()).ancestors().skip(1));
        for directory in parents.filter(|it| *it != Path::new("")).collect_set() {
            append(&directory.join(""), tar::EntryType::Directory, 0o755, &[])?;
        }
        for file in files {
            append(Path::new(file.path.as_ref()), tar::EntryType::Regular, file.mode, &file.bytes)?;
        }
        archive.into_inner()?.finish()
    }
}

fn write_atomically(path: &Path, file: &PackageFile<'_>) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    FileAccess::Public.ensure_directory(directory)?;
    let mut temp_file = access::temporary_file(directory, ".baton-")?;
    temp_file.write_all(&file.bytes)?;
    temp_file.as_file().set_permissions(Permissions::from_mode(file.mode))?;
    temp_file.as_file().sync_all()?;
    temp_file.persist(path)?;
    std::fs::File::open(directory)?.sync_all()
}

pub fn gzip(bytes: &[u8], compression: Compression) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), compression);
    encoder.write_all(bytes)?;
    encoder.finish()
}

fn error_with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
