//! Parses repository addresses, and checks out a commit as the source of a release.
//!
//! - `command` runs git with timeouts.
//! - `local` queries git about a directory on this machine.

mod command;
mod local;

use std::path::{Path, PathBuf};
use std::process::Command;

use baton_base::id::Version;
use baton_release::origin::Origin;

use super::contents::{self, DirectoryScan};
use super::github::GithubToken;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use command::{git, query_remote, run, set_secret_config, try_run};
use local::has_lfs;

pub use local::{commit_with_prefix, is_outside_history, is_tracked, origin_of, split_by_lfs};
pub use local::{commits_between, head};
pub use local::{files, has_untracked, is_ignored, is_unreadable_repository, missing_paths};

/// Prefix of a repository on GitHub: `github:OWNER/REPOSITORY@REFERENCE`.
const GITHUB_PREFIX: &str = "github:";

/// Prefix of any other repository: `git+URL#REFERENCE`.
const GIT_PREFIX: &str = "git+";

/// Repository with the branch, tag or commit to release.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{reference} of {}", without_credentials(url))]
pub struct Repository {
    url: String,
    reference: String,
    /// Token for a private repository on GitHub.
    token: Option<GithubToken>,
}

/// Reference to the latest commit of the default branch.
const HEAD: &str = "HEAD";

const GITHUB_URL: &str = "https://github.com/";

/// Options that enable Git LFS, even if nobody has run `git lfs install` for this user.
const LFS_FILTER: [&str; 4] =
    ["-c", "filter.lfs.process=git-lfs filter-process", "-c", "filter.lfs.required=true"];

/// Substrings of git's messages when a host rejects or demands credentials.
const AUTH_FAILURE_MESSAGES: [&str; 2] = ["could not read Username", "Authentication failed"];

/// Metadata of a fetched commit.
#[derive(Debug)]
pub struct Checkout {
    pub origin: Origin,
    /// The tag's name, or else the abbreviated commit ID.
    pub version: Version,
    /// Warning about files that are probably not meant to be released.
    pub warning: Option<String>,
}

impl Repository {
    /// Parses the address of a repository; `None` if `text` is something else.
    pub fn parse(text: &str) -> Option<Self> {
        let (url, reference) = if let Some(name) = text.strip_prefix(GITHUB_PREFIX) {
            let (name, reference) = name.split_once(['@', '#']).unwrap_or((name, ""));
            (format!("{GITHUB_URL}{name}.git"), reference)
        } else {
            let address = text.strip_prefix(GIT_PREFIX)?;
            let (url, reference) = address.split_once('#').unwrap_or((address, ""));
            (url.to_owned(), reference)
        };
        // A reference that begins with a dash would be an option of git.
        let reference = reference.trim_start_matches('-');
        let reference = if reference.is_empty() { HEAD } else { reference };
        Some(Self { url, reference: reference.to_owned(), token: None })
    }

    /// Removes the user and the password from a command-line argument that is a repository address.
    /// Either may be a token.
    pub fn without_credentials(argument: &str) -> String {
        if argument.starts_with(GIT_PREFIX) {
            without_credentials(argument)
        } else {
            argument.to_owned()
        }
    }

    /// Attaches the token in `file`, for a private repository on GitHub.
    pub fn with_token(self, file: Option<&Path>) -> Result<Self, CommandError> {
        Ok(Self { token: file.map(GithubToken::from_file).transpose()?, ..self })
    }

    #[must_use]
    pub fn with_reference(&self, reference: &str) -> Self {
        Self { reference: reference.to_owned(), ..self.clone() }
    }

    pub fn token(&self) -> Option<&GithubToken> {
        self.token.as_ref()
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
        self.user_info().is_some_and(|user| user.contains(':'))
    }

    /// Returns the user info before the `@` of the URL, which may be a token.
    fn user_info(&self) -> Option<&str> {
        let host = self.url.split_once("://")?.1.split('/').next()?;
        host.rsplit_once('@').map(|(user, _)| user)
    }

    /// Returns the host name to use for HTTPS, and the repository's path on that host.
    fn host_and_path(&self) -> Option<(&str, &str)> {
        if let Some(rest) = self.url.strip_prefix("https://") {
            return rest.split_once('/');
        }
        let (login, path) = match self.url.split_once("://") {
            Some(("ssh", rest)) => rest.split_once('/')?,
            Some(_) => return None,
            None => self.url.split_once(':')?,
        };
        let host = login.rsplit('@').next()?.split(':').next()?;
        // GitHub has a second name for ssh on port 443.
        Some((if host == "ssh.github.com" { "github.com" } else { host }, path))
    }

    /// Returns `OWNER/NAME` if the repository is on `host`, such as `github.com`.
    pub fn name_on(&self, host: &str) -> Option<&str> {
        let (_, path) =
            self.host_and_path().filter(|(url_host, _)| url_host.eq_ignore_ascii_case(host))?;
        Some(path.trim_matches('/').trim_end_matches(".git"))
    }

    /// Returns the latest commit of the branch.
    pub fn latest_commit(&self) -> Result<String, CommandError> {
        let branch = match self.reference.as_str() {
            HEAD => HEAD.to_owned(),
            name => format!("refs/heads/{name}"),
        };
        let read_error =
            |reason: &str| CommandError::error(format!("git cannot read {self}: {reason}"));
        let args = ["ls-remote", "--exit-code", "origin", &branch];
        let output =
            query_remote(self.git(Path::new("/"))?, &args).map_err(|error| match error.exit {
                Exit::Error => read_error(error.message.trim_start_matches("git: ")),
                _ => error,
            })?;
        let text = String::from_utf8_lossy(&output.stdout);
        let commit = text.split_whitespace().next().filter(|_| output.status.success());
        let failure =
            || read_error(&self.explain_failure(String::from_utf8_lossy(&output.stderr).trim()));
        commit.map(str::to_owned).ok_or_else(failure)
    }

    /// Turns git's error output into a cause for the user.
    fn explain_failure(&self, stderr: &str) -> String {
        let is_login_refused = AUTH_FAILURE_MESSAGES.iter().any(|message| stderr.contains(message));
        match (&self.token, self.user_info()) {
            _ if stderr.is_empty() => "there is no such branch".to_owned(),
            (Some(token), _) if is_login_refused => token.rejection_message(),
            (None, None) if is_login_refused && self.url.starts_with(GITHUB_URL) => {
                "it is private, or does not exist. For a private repository, add --github-token-file".to_owned()
            }
            // Remove the credentials: git repeats the address, and `baton doctor` shows this error
            // on every server.
            (_, Some(user)) => stderr.replace(&format!("{user}@"), ""),
            (_, None) => stderr.to_owned(),
        }
    }

    /// Returns a git command that has this repository as the remote `origin`, and sends the token
    /// to it. The address may contain a password, so it is neither written to disk nor passed as an
    /// argument.
    fn git(&self, directory: &Path) -> Result<Command, CommandError> {
        let mut git = self.git_with_token_for(&self.url, directory)?;
        set_secret_config(&mut git, "remote.origin.url", &self.url);
        Ok(git)
    }

    /// Returns a git command that sends the token to every repository on this host, because
    /// submodules may be private too.
    fn git_for_submodules(&self, directory: &Path) -> Result<Command, CommandError> {
        let host = self.host_and_path().map(|(host, _)| format!("https://{host}/"));
        self.git_with_token_for(host.as_ref().unwrap_or(&self.url), directory)
    }

    fn git_with_token_for(&self, prefix: &str, directory: &Path) -> Result<Command, CommandError> {
        let mut git = git(directory);
        if let Some(token) = self.token.as_ref().filter(|_| prefix.starts_with("https://")) {
            let user = format!("x-access-token:{}", token.read()?);
            let header =
                format!("Authorization: Basic {}", data_encoding::BASE64.encode(user.as_bytes()));
            set_secret_config(&mut git, &format!("http.{prefix}.extraheader"), &header);
        }
        Ok(git)
    }

    /// Writes the files of the commit, without its history, into an empty directory. git finds the
    /// credentials for a private repository as usual, for example an ssh key of this user.
    pub fn check_out(
        &self,
        context: &ClientContext,
        directory: &Path,
    ) -> Result<Checkout, CommandError> {
        let Self { url, reference, .. } = self;
        let run = |directory, arguments: &[&str]| run(self.git(directory)?, arguments);
        let address = without_credentials(url);
        run(directory, &["init", "--quiet"])?;
        // A tag may look like an option.
        let fetch_args = ["fetch", "--depth=1", "--", "origin", reference];
        if !try_run(self.git(directory)?, &fetch_args)? {
            return Err(CommandError::refused(format!(
                "git cannot fetch {reference} from {address}, for the reason above. Name a branch, a tag or the whole id of \
                 a commit. For a private repository: git+ssh://git@HOST/OWNER/REPOSITORY#TAG"
            )));
        }
        // Git LFS fetches its files during the checkout, from the remote.
        let lfs_args = if has_lfs() { &LFS_FILTER[..] } else { &[] };
        let checkout_args = ["checkout", "--quiet", "--detach", "FETCH_HEAD"];
        run(directory, &[lfs_args, &checkout_args].concat())?;
        if directory.join(".gitmodules").exists() {
            // Submodules inherit `-c`, and Git LFS would ask this remote for their files. So only
            // the first step gets it.
            run(directory, &["submodule", "--quiet", "init"])?;
            let update_args = ["submodule", "update", "--init", "--recursive", "--depth=1"];
            let update_args = [lfs_args, &update_args].concat();
            match command::run(self.git_for_submodules(directory)?, &update_args) {
                // The token overrides this user's other credentials, such as those in `.netrc`.
                Err(error) if self.token.is_some() && error.exit == Exit::Refused => {
                    context.print_progress(|| {
                        "fetching the submodules again, without the token".to_owned()
                    });
                    command::run(git(directory), &update_args)?;
                }
                result => result?,
            }
        }
        let pointers = DirectoryScan::new(directory).lfs_pointers;
        let unfetched_pointers = if lfs_args.is_empty() {
            split_by_lfs(directory, pointers.clone()).0
        } else {
            Vec::new()
        };
        if !unfetched_pointers.is_empty() {
            return Err(CommandError::refused(format!(
                "{address} keeps files in Git LFS ({}), and git-lfs is not installed here: apt install git-lfs",
                contents::summarize_paths(&unfetched_pointers)
            )));
        }
        // If Git LFS is installed, any remaining pointers are intentional, for example through
        // `lfs.fetchexclude`.
        let warning = contents::pointer_warning(&pointers);
        let fetch_head = std::fs::read_to_string(directory.join(".git/FETCH_HEAD"));
        let is_tag =
            fetch_head.is_ok_and(|text| text.contains(&format!("\ttag '{reference}' of ")));
        let origin = origin_of(directory)
            .ok_or_else(|| CommandError::error(format!("git shows no commit of {address}")))?;
        let version = version_of(is_tag.then_some(reference), &origin)?;
        remove_git_dirs(directory).map_err(CommandError::error)?;
        Ok(Checkout { origin: Origin { repository: Some(address), ..origin }, version, warning })
    }
}

/// Returns the version of a commit: its tag if it has one, and else the first digits of its id. A
/// tag such as `shop/v1` becomes `shop-v1`, because a version has only letters, digits, dots,
/// underscores and dashes.
pub fn version_of(tag: Option<&str>, origin: &Origin) -> Result<Version, CommandError> {
    let is_invalid_char = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-');
    let tag = tag.and_then(|tag| tag.replace(is_invalid_char, "-").parse().ok());
    tag.map_or_else(|| origin.short_commit().parse(), Ok).map_err(CommandError::error)
}

/// Removes the user and the password from an address.
pub(super) fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = host.rsplit('@').next().unwrap_or(host);
    format!("{scheme}://{host}/{path}")
}

/// Removes every `.git`, which belongs in no release. In a submodule, `.git` is a file.
fn remove_git_dirs(directory: &Path) -> std::io::Result<()> {
    let mut directories: Vec<PathBuf> = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let is_directory = entry.file_type()?.is_dir();
            match (entry.file_name() == ".git", is_directory) {
                (true, true) => baton_files::remove::tree(entry.path())?,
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
    fn address_parses_into_url_and_reference() {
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
    fn version_is_the_sanitized_tag_or_the_short_commit() {
        let (repository, commit, author) = (None, "0123456789abcdef".to_owned(), String::new());
        let origin = Origin { repository, commit, author, ..Origin::default() };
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
