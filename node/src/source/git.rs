//! Git repositories as the source of releases.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use baton_protocol::artifact::origin::Origin;
use baton_protocol::id::Version;

use super::contents::{self, Contents};
use crate::exit::Failed;

/// Prefix of a repository on GitHub: `github:OWNER/REPOSITORY@REFERENCE`.
const GITHUB: &str = "github:";

/// Prefix of any other repository: `git+URL#REFERENCE`.
const GIT: &str = "git+";

/// Repository with the branch, tag or commit to release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    url: String,
    reference: String,
    /// Token for a private repository on GitHub.
    token: Option<String>,
}

/// Reference to the latest commit of the default branch.
const HEAD: &str = "HEAD";

/// Address of github.com for git.
const GITHUB_URL: &str = "https://github.com/";

/// Options with which git uses Git LFS, even if nobody has run `git lfs install` for this user.
const LFS_FILTER: [&str; 4] =
    ["-c", "filter.lfs.process=git-lfs filter-process", "-c", "filter.lfs.required=true"];

/// Pointers about which git is asked, one by one. Any further ones count as files that are missing.
const POINTERS_ASKED_MAX: usize = 100;

/// Files of a commit.
#[derive(Debug)]
pub struct Checkout {
    /// Where they come from.
    pub origin: Origin,
    /// Name of the tag, or the first digits of the commit's id.
    pub version: Version,
    /// Warning about files that nobody may mean to release.
    pub warning: Option<String>,
}

impl Repository {
    /// Parses the address of a repository; `None` if `text` is something else.
    pub fn parse(text: &str) -> Option<Self> {
        let (url, reference) = if let Some(name) = text.strip_prefix(GITHUB) {
            let (name, reference) = name.split_once(['@', '#']).unwrap_or((name, ""));
            (format!("{GITHUB_URL}{name}.git"), reference)
        } else {
            let address = text.strip_prefix(GIT)?;
            let (url, reference) = address.split_once('#').unwrap_or((address, ""));
            (url.to_owned(), reference)
        };
        // A reference that begins with a dash would be an option of git.
        let reference = reference.trim_start_matches('-');
        let reference = if reference.is_empty() { HEAD } else { reference };
        Some(Self { url, reference: reference.to_owned(), token: None })
    }

    /// Adds a token for a private repository on GitHub.
    #[must_use]
    pub fn with_token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    /// Returns this repository with another branch, tag or commit.
    #[must_use]
    pub fn at(&self, reference: &str) -> Self {
        Self { reference: reference.to_owned(), ..self.clone() }
    }

    /// Returns the token for a private repository on GitHub.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Returns the branch, tag or commit, if one was named.
    pub fn reference(&self) -> Option<&str> {
        Some(self.reference.as_str()).filter(|reference| *reference != HEAD)
    }

    /// Returns the address without credentials.
    pub fn address(&self) -> String {
        without_credentials(&self.url)
    }

    /// Returns whether the address contains a password or a token.
    pub fn has_password(&self) -> bool {
        self.user().is_some_and(|user| user.contains(':'))
    }

    /// Returns the part of the address before the host, which can be a token.
    fn user(&self) -> Option<&str> {
        let host = self.url.split_once("://")?.1.split('/').next()?;
        host.rsplit_once('@').map(|(user, _)| user)
    }

    /// Returns the owner and the name of a repository on this host, such as `github.com`.
    pub fn name_on(&self, host: &str) -> Option<&str> {
        let name = self.url.strip_prefix("https://")?.strip_prefix(host)?.strip_prefix('/')?;
        Some(name.trim_end_matches('/').trim_end_matches(".git"))
    }

    /// Returns the latest commit of the branch.
    pub fn head(&self) -> Result<String, Failed> {
        let branch = match self.reference.as_str() {
            HEAD => HEAD.to_owned(),
            name => format!("refs/heads/{name}"),
        };
        let mut git = self.git(Path::new("/"));
        let listed = git.args(["ls-remote", "--exit-code", &self.url, &branch]).output();
        let listed = listed.map_err(|error| not_started(&error))?;
        let (text, why) = (
            String::from_utf8_lossy(&listed.stdout),
            String::from_utf8_lossy(&listed.stderr).trim().to_owned(),
        );
        let commit = text.split_whitespace().next().filter(|_| listed.status.success());
        commit.map(str::to_owned).ok_or_else(|| {
            let why = if why.is_empty() { "there is no such branch" } else { &why };
            // git repeats the address, and `baton doctor` shows this error on every server.
            let why = self
                .user()
                .map_or_else(|| why.to_owned(), |user| why.replace(&format!("{user}@"), ""));
            Failed::error(format!("git cannot read {self}: {why}"))
        })
    }

    fn git(&self, directory: &Path) -> Command {
        let mut git = git(directory);
        if let Some(token) = &self.token {
            // In the environment, so that no other user of this server can read it.
            let user = format!("x-access-token:{token}");
            let value = data_encoding::BASE64.encode(user.as_bytes());
            git.env("GIT_CONFIG_COUNT", "1")
                .env("GIT_CONFIG_KEY_0", format!("http.{}.extraheader", self.url))
                .env("GIT_CONFIG_VALUE_0", format!("Authorization: Basic {value}"));
        }
        git
    }

    /// Writes the files of the commit, without its history, into an empty directory. git finds the credentials for a private
    /// repository as usual, for example an ssh key of this user.
    pub fn check_out(&self, directory: &Path) -> Result<Checkout, Failed> {
        let Self { url, reference, .. } = self;
        let run = |directory, arguments: &[&str]| run(self.git(directory), arguments);
        let address = without_credentials(url);
        // The address may contain a password, so it is not written to the disk. Submodules may have relative addresses.
        let remote = format!("remote.origin.url={url}");
        run(directory, &["init", "--quiet"])?;
        // A tag may look like an option.
        let fetch = ["-c", &remote, "fetch", "--depth=1", "--", "origin", reference];
        run(directory, &fetch).map_err(|_| {
            Failed::refused(format!(
                "git cannot fetch {reference} from {address}, for the reason above. Name a branch, a tag or the whole id of \
                 a commit. For a private repository: git+ssh://git@HOST/OWNER/REPOSITORY#TAG"
            ))
        })?;
        // Git LFS fetches its files during the checkout, from the remote.
        let lfs = if has_lfs() { &LFS_FILTER[..] } else { &[] };
        let check_out = ["-c", &remote, "checkout", "--quiet", "--detach", "FETCH_HEAD"];
        run(directory, &[lfs, &check_out].concat())?;
        if directory.join(".gitmodules").exists() {
            // Submodules inherit `-c`, and Git LFS would ask this remote for their files. So only the first step gets it.
            run(directory, &["-c", &remote, "submodule", "--quiet", "init"])?;
            let update = ["submodule", "update", "--init", "--recursive", "--depth=1"];
            run(directory, &[lfs, &update].concat())?;
        }
        let pointers = Contents::of(directory).pointers;
        let missing =
            if lfs.is_empty() { split_by_lfs(directory, pointers.clone()).0 } else { Vec::new() };
        if !missing.is_empty() {
            return Err(Failed::refused(format!(
                "{address} keeps files in Git LFS ({}), and git-lfs is not installed here: apt install git-lfs",
                contents::named(&missing)
            )));
        }
        // With Git LFS, the repository has left these out on purpose, for example by `lfs.fetchexclude`.
        let warning = contents::pointer_warning(&pointers);
        let fetched = std::fs::read_to_string(directory.join(".git/FETCH_HEAD"));
        let is_tag = fetched.is_ok_and(|text| text.contains(&format!("\ttag '{reference}' of ")));
        let origin = origin_of(directory)
            .ok_or_else(|| Failed::error(format!("git shows no commit of {address}")))?;
        let version = version_of(is_tag.then_some(reference), &origin)?;
        remove_history(directory).map_err(Failed::error)?;
        Ok(Checkout { origin: Origin { repository: Some(address), ..origin }, version, warning })
    }
}

/// Returns the version of a commit: its tag if it has one, and else the first digits of its id. A tag such as `shop/v1` becomes
/// `shop-v1`, because a version has only letters, digits, dots, underscores and dashes.
pub fn version_of(tag: Option<&str>, origin: &Origin) -> Result<Version, Failed> {
    let is_other = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-');
    let tag = tag.and_then(|tag| tag.replace(is_other, "-").parse().ok());
    tag.map_or_else(|| origin.short_commit().parse(), Ok).map_err(Failed::error)
}

/// Returns the commit that is checked out where `directory` is; `None` if it is in no repository.
pub fn origin_of(directory: &Path) -> Option<Origin> {
    let show =
        git(directory).args(["log", "-1", "--format=%H%n%an"]).stderr(Stdio::null()).output();
    let shown = String::from_utf8(show.ok().filter(|it| it.status.success())?.stdout).ok()?;
    let (commit, author) = shown.trim_end().split_once('\n')?;
    let address =
        git(directory).args(["remote", "get-url", "origin"]).stderr(Stdio::null()).output();
    let address = address.ok().filter(|it| it.status.success());
    let address = address.and_then(|it| String::from_utf8(it.stdout).ok());
    let repository = address.map(|it| without_credentials(it.trim()));
    let changed = git(directory)
        .args(["status", "--porcelain", "--untracked-files=no"])
        .stderr(Stdio::null())
        .output();
    let is_modified = changed.is_ok_and(|it| !it.stdout.is_empty());
    Some(Origin { repository, commit: commit.to_owned(), author: author.to_owned(), is_modified })
}

fn has_lfs() -> bool {
    answer(Path::new("/"), &["lfs", "version"], None).is_some()
}

/// Splits pointers of Git LFS into those that stand for a missing file, and those that their repository keeps as plain text, such as
/// the data of a test. Outside of a repository, all are of the first kind.
pub fn split_by_lfs(directory: &Path, pointers: Vec<PathBuf>) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let mut asked = 0;
    pointers.into_iter().partition(|path| {
        asked += 1;
        let filter = || answer(directory, &["check-attr", "filter"], Some(path));
        asked > POINTERS_ASKED_MAX || filter().is_none_or(|it| it.trim_end().ends_with(": lfs"))
    })
}

/// Returns whether git tracks a file below `directory`.
pub fn is_tracked(directory: &Path, path: &Path) -> bool {
    answer(directory, &["ls-files", "--error-unmatch"], Some(path)).is_some()
}

/// Returns the files below `directory` that git tracks or would add, also those in submodules; `None` outside of a repository.
pub(super) fn files(directory: &Path) -> Option<Vec<PathBuf>> {
    let mut git = git(directory);
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .stderr(Stdio::null());
    let listed = git.output().ok().filter(|it| it.status.success())?.stdout;
    let paths = listed
        .split(|byte| *byte == 0)
        .filter(|it| !it.is_empty())
        .map(|it| Path::new(OsStr::from_bytes(it)));
    let with_inner = |path: &Path| {
        let inner = directory.join(path);
        let is_repository =
            inner.symlink_metadata().is_ok_and(|it| it.is_dir()) && inner.join(".git").exists();
        let inner = is_repository.then(|| files(&inner)).flatten().unwrap_or_default();
        Vec::from_iter(inner.iter().map(|it| path.join(it)).chain([path.to_owned()]))
    };
    Some(paths.flat_map(with_inner).collect())
}

/// Returns whether `directory` has a file that git neither tracks nor ignores.
pub(super) fn has_untracked(directory: &Path) -> bool {
    answer(directory, &["ls-files", "--others", "--exclude-standard"], None)
        .is_some_and(|it| !it.is_empty())
}

/// Returns whether `directory` is in a repository about which git does not answer, such as that of another user.
pub(super) fn is_refused(directory: &Path) -> bool {
    directory.ancestors().any(|it| it.join(".git").exists())
        && answer(directory, &["rev-parse"], None).is_none()
}

/// Returns the commit whose id begins with `text`, in the repository where `directory` is.
pub fn commit_named(directory: &Path, text: &str) -> Option<String> {
    text.chars().all(|sign| sign.is_ascii_hexdigit()).then_some(())?;
    let question = ["rev-parse", "--verify", &format!("{text}^{{commit}}")];
    Some(answer(directory, &question, None)?.trim().to_owned()).filter(|id| id.starts_with(text))
}

/// Returns what git prints; `None` if it fails. A question about a file is asked beside that file, which may be in a submodule.
fn answer(directory: &Path, question: &[&str], file: Option<&Path>) -> Option<String> {
    let mut git = git(&directory.join(file.and_then(Path::parent).unwrap_or(Path::new(""))));
    git.args(question).stderr(Stdio::null());
    if let Some(name) = file.and_then(Path::file_name) {
        git.arg("--").arg(name);
    }
    let output = git.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.reference, without_credentials(&self.url))
    }
}

fn git(directory: &Path) -> Command {
    let mut git = Command::new("git");
    git.arg("-C").arg(directory).stdin(Stdio::null());
    // git sets these for its hooks, and they would name another repository.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    git.env("GIT_TERMINAL_PROMPT", "0");
    git
}

/// Runs git. It reports its progress and its errors itself.
fn run(mut git: Command, arguments: &[&str]) -> Result<(), Failed> {
    let status = git.args(arguments).stdout(Stdio::null()).status();
    let status = status.map_err(|error| not_started(&error))?;
    status.success().then_some(()).ok_or_else(|| Failed::refused("git has failed, see above"))
}

fn not_started(error: &std::io::Error) -> Failed {
    match error.kind() {
        std::io::ErrorKind::NotFound => Failed::refused("git is not installed: apt install git"),
        _ => Failed::error(format!("git: {error}")),
    }
}

/// Removes the user and the password from an address.
fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = host.rsplit('@').next().unwrap_or(host);
    format!("{scheme}://{host}/{path}")
}

/// Removes the data of git, which belongs to no release. Submodules have a file of the same name.
fn remove_history(directory: &Path) -> std::io::Result<()> {
    let mut directories: Vec<PathBuf> = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let is_directory = entry.file_type()?.is_dir();
            match (entry.file_name() == ".git", is_directory) {
                (true, true) => std::fs::remove_dir_all(entry.path())?,
                (true, false) => std::fs::remove_file(entry.path())?,
                (false, true) => directories.push(entry.path()),
                (false, false) => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_name_a_repository_and_what_to_release() {
        let parsed = |text| Repository::parse(text).map(|it| (it.url, it.reference));
        let pair = |url: &str, reference: &str| Some((url.to_owned(), reference.to_owned()));
        let shop = "https://github.com/acme/shop.git";
        assert_eq!(parsed("github:acme/shop@v42"), pair(shop, "v42"));
        assert_eq!(parsed("github:acme/shop"), pair(shop, "HEAD"));
        assert_eq!(parsed("git+ssh://git@host/shop#main"), pair("ssh://git@host/shop", "main"));
        assert_eq!(
            parsed("git+file:///srv/shop#--upload-pack=x"),
            pair("file:///srv/shop", "upload-pack=x")
        );
        assert_eq!(parsed("./build"), None);
        assert_eq!(parsed("v42"), None);
    }

    #[test]
    fn every_tag_of_a_commit_gives_another_version() {
        let (repository, commit, author) = (None, "0123456789abcdef".to_owned(), String::new());
        let origin = Origin { repository, commit, author, is_modified: false };
        let version = |tag| version_of(tag, &origin).unwrap().to_string();
        assert_eq!(version(Some("v1.0")), "v1.0");
        assert_eq!(version(Some("shop/v1.0+5")), "shop-v1.0-5");
        assert_eq!(version(None), "0123456789ab");
    }

    #[test]
    fn a_release_does_not_show_the_password_of_its_repository() {
        let shown = without_credentials("https://ann:ghp_secret@github.com/acme/shop.git");
        assert_eq!(shown, "https://github.com/acme/shop.git");
        assert_eq!(
            without_credentials("git@github.com:acme/shop.git"),
            "git@github.com:acme/shop.git"
        );
    }
}
