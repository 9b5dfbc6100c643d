//! A single step of a provisioning plan: how it is described to the admin, and how it is applied.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::machine::Machine;
use super::snippets::SnippetsChange;
use baton_api::systemctl::systemctl;
use baton_api::wait::{Unmet, block_until, require};
use baton_balancer::haproxy_config::files::diff;
use baton_base::id::GroupName;
use baton_base::text::shorten;
use baton_files::access::{FileAccess, temporary_file};
use baton_files::file::{AtomicWriter, replace};
use baton_files::paths::DEFAULT_CONFIG;
use baton_files::remove::remove_file_if_exists;
use baton_host::nginx::custom_directives::CustomDirectives;
use baton_host::nginx::site_rules::SiteIncludes;
use baton_host::nginx::{binary, limits, private_files};
use baton_host::processes;
use baton_host::site::{self, SiteEdition, SiteKind};
use baton_spec::site::SiteRules;

/// Bytes of a command's standard error that a message quotes.
const QUOTED_BYTES_MAX: usize = 1000;

/// Link to the site with which Debian's package of nginx takes port 80.
pub(super) const DEFAULT_SITE: &str = "/etc/nginx/sites-enabled/default";

/// Owner and mode of a file. The owner is given by name, because ids differ between servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileOwnership {
    pub(super) user: String,
    pub(super) group: String,
    pub(super) mode: u32,
}

/// File to create on a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NewFile {
    pub(super) path: PathBuf,
    pub(super) text: String,
    #[serde(rename = "rights")]
    pub(super) ownership: FileOwnership,
    /// Whether the text must not be shown.
    pub(super) is_secret: bool,
}

pub(super) enum PlanStep {
    /// Removal of the site that comes with the package.
    DropDefaultSite,
    RaiseNginxLimits,
    Run(Vec<String>),
    /// Start of a unit, now and at each boot.
    Start(&'static str),
    /// The user's config snippets, with a description of the difference.
    Snippets(SnippetsChange, String),
    /// The `[site]` table, with a description of the difference.
    Settings(super::site_settings::SiteSettingsChange, String),
    ReloadNginx,
    Directory(PathBuf, FileOwnership),
    File(NewFile),
    /// A file that baton owns, with a description of its effect.
    Replace {
        path: PathBuf,
        text: String,
        access: FileAccess,
        description: String,
    },
    /// A site file for nginx. It is kept only if nginx accepts it.
    Site {
        path: PathBuf,
        text: String,
        /// Group of the site, and its kind.
        site: (GroupName, SiteKind),
    },
    /// New text of `node.toml`, with a description of its effect.
    Configure {
        text: String,
        description: String,
    },
}

impl PlanStep {
    pub(super) fn run(args: &[&str]) -> Self {
        Self::Run(args.iter().map(|it| (*it).to_owned()).collect())
    }

    /// Whether nginx must read its files after this change.
    pub(super) fn is_for_nginx(&self) -> bool {
        matches!(
            self,
            Self::DropDefaultSite
                | Self::RaiseNginxLimits
                | Self::Snippets(..)
                | Self::Settings(..)
                | Self::Site { .. }
                | Self::ReloadNginx
        )
    }

    /// Returns the step's position in a plan. No site opens before the user's snippets have closed
    /// their paths, and the daemon never gets a group that cannot run.
    pub(super) fn phase(&self) -> u8 {
        match self {
            Self::DropDefaultSite
            | Self::RaiseNginxLimits
            | Self::Run(_)
            | Self::Directory(..)
            | Self::File(_) => 0,
            Self::Snippets(..) | Self::Settings(..) => 1,
            Self::Start(_) | Self::Site { .. } | Self::ReloadNginx => 2,
            Self::Replace { .. } | Self::Configure { .. } => 3,
        }
    }

    /// Returns the file that this step creates only once, so that the admin may delete it.
    pub(super) fn new_file(&self, machine: &dyn Machine) -> Option<PathBuf> {
        match self {
            Self::File(file) => Some(file.path.clone()),
            Self::Settings(change, _) => change.restored_preset(machine).map(|(file, _)| file),
            _ => None,
        }
    }

    pub(super) fn describe(&self, machine: &dyn Machine) -> String {
        match self {
            Self::Start(unit) => format!("run systemctl enable --now {unit}"),
            Self::Snippets(_, description) | Self::Settings(_, description) => description.clone(),
            Self::ReloadNginx => "let nginx read its files".to_owned(),
            Self::DropDefaultSite => "turn off the welcome page of nginx".to_owned(),
            Self::RaiseNginxLimits => {
                format!("raise the limits for connections and open files in {}", limits::MAIN_FILE)
            }
            Self::Run(args) => format!("run {}", args.join(" ")),
            Self::Directory(path, ownership) => {
                format!("make the directory {} ({})", path.display(), ownership.describe())
            }
            Self::File(NewFile { path, text, ownership: rights, is_secret: true }) => {
                format!(
                    "copy {} ({}; {} bytes, which may be secret)",
                    path.display(),
                    rights.describe(),
                    text.len()
                )
            }
            Self::File(NewFile { path, text, ownership: rights, .. }) => {
                format!("write {} ({}):{}", path.display(), rights.describe(), indented(text))
            }
            Self::Replace { description, .. } | Self::Configure { description, .. } => {
                description.clone()
            }
            Self::Site { path, text, .. } => match machine.text(path) {
                Some(old_text) if old_text != *text => {
                    format!(
                        "update {}, and reload nginx:{}",
                        path.display(),
                        indented(&diff(&old_text, text))
                    )
                }
                _ => format!(
                    "write {}, and start or reload nginx:{}",
                    path.display(),
                    indented(text)
                ),
            },
        }
    }

    pub(super) fn apply(&self) -> Result<(), String> {
        match self {
            Self::Start(unit) => systemctl(&["enable", "--now", unit]),
            Self::Snippets(change, _) => change.apply(),
            Self::Settings(change, _) => change.apply(),
            Self::ReloadNginx => reload_nginx(),
            Self::DropDefaultSite if !Path::new(DEFAULT_SITE).is_symlink() => Ok(()),
            Self::DropDefaultSite => {
                fs::remove_file(DEFAULT_SITE).map_err(path_error(Path::new(DEFAULT_SITE)))
            }
            Self::RaiseNginxLimits => {
                let path = Path::new(limits::MAIN_FILE);
                let text = binary::read(path)?.unwrap_or_default();
                let Some(raised) = limits::raise(&text, site::web_user(), limits::open_files_max())
                else {
                    return Ok(());
                };
                baton_files::file::follow_links(path)
                    .and_then(|file| replace(&file, &raised))
                    .map_err(path_error(path))
            }
            Self::Run(args) => run_command(args).map(drop),
            Self::Directory(path, ownership) => {
                make_directory(path, ownership).map_err(path_error(path))
            }
            Self::File(file) => file.write().map_err(path_error(&file.path)),
            Self::Replace { path, text, access, .. } => FileAccess::Public
                .ensure_directory(path.with_file_name(""))
                .and_then(|()| AtomicWriter::durable(*access).write(path, text.as_bytes()))
                .map_err(path_error(path)),
            Self::Site { path, text, site: (group, kind) } => {
                // Once a site includes these files, they hold the release's rules, which the daemon
                // has written.
                let keeps_existing_files = SiteEdition::detect(group) == SiteEdition::Second;
                let (custom_directives, rules) = (
                    &CustomDirectives::read(&site::snippets_directory(group)),
                    &SiteRules::default(),
                );
                for (path, text) in (SiteIncludes {
                    group,
                    kind: *kind,
                    rules,
                    previous_release: None,
                    uploads: Some(&[]),
                    proxies: None,
                    custom: custom_directives,
                    is_in_maintenance: false,
                })
                .files()
                {
                    if !keeps_existing_files || !path.exists() {
                        let directory =
                            FileAccess::Public.ensure_directory(path.with_file_name(""));
                        directory
                            .and_then(|()| replace(&path, &text))
                            .map_err(path_error(&path))?;
                    }
                }
                // The site that is replaced may have closed private files by itself.
                let rules_file = site::include_path(group, "rules");
                let rules = fs::read_to_string(&rules_file).map_err(path_error(&rules_file))?;
                if !private_files::is_in(&rules) {
                    replace(&rules_file, &(rules + &private_files::directives(*kind, &[], &[])))
                        .map_err(path_error(&rules_file))?;
                }
                let old_text = fs::read_to_string(path).ok();
                replace(path, text).map_err(path_error(path))?;
                load_site(path).or_else(|reason| {
                    old_text
                        .map_or_else(|| fs::remove_file(path), |it| replace(path, &it))
                        .map_err(path_error(path))?;
                    Err(format!("nginx does not take the site, so it is not kept: {reason}"))
                })
            }
            Self::Configure { text, .. } => {
                let file = Path::new(DEFAULT_CONFIG);
                FileAccess::Public
                    .ensure_directory(file.parent().unwrap_or(file))
                    .and_then(|()| replace(file, text))
                    .map_err(path_error(file))
            }
        }
    }
}

/// Indents the text of a file, to follow the description of a change.
pub(super) fn indented(text: &str) -> String {
    text.trim().lines().map(|it| format!("\n    {it}")).collect()
}

impl FileOwnership {
    pub(super) fn public() -> Self {
        Self { user: "root".to_owned(), group: "root".to_owned(), mode: 0o644 }
    }

    pub(super) fn from_metadata(metadata: &fs::Metadata) -> Self {
        let name = |database: &str, id: u32| {
            getent(database, &id.to_string())
                .and_then(|fields| fields.into_iter().next())
                .unwrap_or_else(|| "root".to_owned())
        };
        Self {
            user: name("passwd", metadata.uid()),
            group: name("group", metadata.gid()),
            mode: metadata.mode() & 0o7777,
        }
    }

    /// Returns permissions that, on their own, keep out everyone whom the `parent` directory keeps
    /// out.
    pub(super) fn restricted_by(self, parent: &Self) -> Self {
        // Nothing to restrict if everyone may enter the parent, or only the owner has access to the
        // file.
        if parent.mode & 0o001 != 0 || self.mode & 0o077 == 0 {
            return self;
        }
        let group_bits =
            if self.group == parent.group { self.mode & 0o070 } else { (self.mode & 0o007) << 3 };
        let group_bits = if parent.mode & 0o010 == 0 { 0 } else { group_bits };
        // The owner of a directory can replace what it holds.
        let user = if self.user == "root" { parent.user.clone() } else { self.user };
        Self { user, group: parent.group.clone(), mode: self.mode & 0o7700 | group_bits }
    }

    fn describe(&self) -> String {
        format!("{}:{}, mode {:o}", self.user, self.group, self.mode)
    }

    fn ids(&self) -> io::Result<(Option<u32>, Option<u32>)> {
        let id = |database: &str, name: &str| {
            let id = getent(database, name).and_then(|it| it.get(2)?.parse().ok());
            id.map(Some)
                .ok_or_else(|| io::Error::other(format!("{name} is not in /etc/{database}")))
        };
        Ok((id("passwd", &self.user)?, id("group", &self.group)?))
    }
}

impl NewFile {
    /// Creates the file atomically. Fails if it has appeared meanwhile.
    fn write(&self) -> io::Result<()> {
        self.write_atomically(false)
    }

    pub(super) fn replace(&self) -> io::Result<()> {
        self.write_atomically(true)
    }

    fn write_atomically(&self, replaces: bool) -> io::Result<()> {
        let (parent, (user, group)) =
            (self.path.parent().unwrap_or(&self.path), self.ownership.ids()?);
        FileAccess::Public.ensure_directory(parent)?;
        let mut file = temporary_file(parent, ".baton")?;
        file.write_all(self.text.as_bytes())?;
        fchown(file.as_file(), user, group)?;
        file.as_file().set_permissions(Permissions::from_mode(self.ownership.mode & 0o777))?;
        file.as_file().sync_all()?;
        let result =
            if replaces { file.persist(&self.path) } else { file.persist_noclobber(&self.path) };
        result.map(drop).map_err(|it| it.error)
    }
}

/// Creates a directory atomically with its owner and mode, so that a later plan can skip any
/// directory that exists.
fn make_directory(path: &Path, ownership: &FileOwnership) -> io::Result<()> {
    let (parent, (user, group)) = (path.parent().unwrap_or(path), ownership.ids()?);
    FileAccess::Public.ensure_directory(parent)?;
    let staging_directory = baton_files::access::temporary_directory(parent, ".baton")?;
    chown(&staging_directory, user, group)?;
    fs::set_permissions(&staging_directory, Permissions::from_mode(ownership.mode & 0o3777))?;
    fs::rename(&staging_directory, path)
}

/// Lets nginx test its configuration, while the daemon may be rewriting its own files: it replaces
/// them one at a time, and drops a default once it sees a snippet with the same directive.
pub(super) fn test_nginx() -> Result<(), String> {
    block_until(super::SETTLE_TIMEOUT, || {
        run_command(&["nginx", "-t", "-q"]).map(drop).map_err(|reason| {
            match reason.contains("is duplicate") || reason.contains("unknown \"baton_") {
                true => Unmet::NotYet(reason),
                false => Unmet::Failed(reason),
            }
        })
    })
}

/// Reloads nginx, and waits until it has new workers. A reload only sends a signal, and succeeds
/// even if nginx keeps its old config.
pub(super) fn reload_nginx() -> Result<(), String> {
    test_nginx()?;
    let old_processes = nginx_processes();
    systemctl(&["try-reload-or-restart", "nginx"])?;
    block_until(super::SETTLE_TIMEOUT, || {
        let has_new_worker =
            nginx_processes().iter().any(|process| !old_processes.contains(process));
        require(old_processes.is_empty() || has_new_worker, || {
            "nginx goes on with its old files. For the cause: tail /var/log/nginx/error.log"
                .to_owned()
        })
    })
}

/// Returns the processes of the system's nginx, without those in containers.
pub(super) fn nginx_processes() -> Vec<u32> {
    let is_nginx = |process: &u32| {
        processes::control_group(*process).is_some_and(|unit| unit.ends_with("nginx.service"))
    };
    processes::all().into_iter().filter(is_nginx).collect()
}

fn load_site(path: &Path) -> Result<(), String> {
    if !run_command(&["nginx", "-T"])?.contains(&*path.to_string_lossy()) {
        return Err(
            "nginx.conf lacks the line `include /etc/nginx/conf.d/*.conf;` in its block http"
                .to_owned(),
        );
    }
    systemctl(&["enable", "--now", "nginx"])
}

/// Deletes a file, if it is there.
pub(crate) fn delete(file: &Path) -> Result<(), String> {
    remove_file_if_exists(file).map_err(path_error(file))
}

pub(super) fn path_error(path: &Path) -> impl Fn(io::Error) -> String + use<> {
    let path = path.display().to_string();
    move |error| format!("{path}: {error}")
}

/// Runs a command to completion, and returns its standard output.
pub(crate) fn run_command(args: &[impl AsRef<str>]) -> Result<String, String> {
    let args = Vec::from_iter(args.iter().map(AsRef::as_ref));
    let (program, arguments) = args.split_first().ok_or("there is no command")?;
    let result = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    match result.status.success() {
        true => Ok(String::from_utf8_lossy(&result.stdout).into_owned()),
        false => Err(format!(
            "{}: {}",
            args.join(" "),
            shorten(String::from_utf8_lossy(&result.stderr).trim(), QUOTED_BYTES_MAX)
        )),
    }
}

/// Returns the fields of an entry of `passwd` or `group`, by its name or its number.
pub(super) fn getent(database: &str, key: &str) -> Option<Vec<String>> {
    let line = run_command(&["getent", database, "--", key]).ok()?;
    Some(line.trim_end().split(':').map(str::to_owned).collect())
}
