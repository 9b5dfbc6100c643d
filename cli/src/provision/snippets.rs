//! Finds a group's config snippets (the admin's additions for nginx and PHP) when servers are
//! provisioned. They come from `--lines`, from the mesh, or from files on another server.

use std::collections::{BTreeMap, BTreeSet};

use baton_api::context::user_name;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::health::LocalSetup;
use baton_api::problem::{self, ProblemKind};
use baton_api::settings::SnippetsRequest;
use baton_api::shell::suggest;
use baton_api::view::MeshStatus;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_provision::provisioning::snippets::display_text;
use baton_provision::provisioning::{GroupBlueprint, GroupRole};
use baton_traffic::site::snippets::{ConfigSnippets, SnippetTarget};

use crate::options::global::GlobalOptions;
use crate::provision::root;
use crate::provision::servers::{self, ProvisionConfirmation};
use crate::terminal::output::{confirm_offer, eprint_line, printable};

/// Maximum number of other servers that are queried if the first one cannot read the snippets.
const FALLBACK_SERVERS_MAX: usize = 3;

/// Access to the config snippets of one group.
#[derive(Clone, Copy)]
pub struct GroupSnippets<'a> {
    pub globals: &'a GlobalOptions,
    pub status: &'a MeshStatus,
    pub group: &'a GroupName,
}

impl GroupSnippets<'_> {
    /// Rejects snippets that the mesh would not store or that no server would read. Called before
    /// any server is changed.
    pub async fn check(
        self,
        blueprint: &GroupBlueprint,
        snippets: &ConfigSnippets,
    ) -> Result<(), CommandError> {
        let used_targets =
            blueprint.snippet_targets(GroupRole { serves: true, has_domains: true, builds: false });
        if let Some(target) = snippets.targets().difference(&used_targets).next() {
            return Err(CommandError::refused(format!(
                "--lines: no server of {} would read {}",
                self.group,
                match target {
                    SnippetTarget::Domain =>
                        "domain/, which is for a group with --domain or --behind",
                    SnippetTarget::Site => "site/, which is for --kind static or php",
                    SnippetTarget::Php => "php.conf, which is for --kind php",
                }
            )));
        }
        for (target, directory) in
            [(SnippetTarget::Domain, "domain"), (SnippetTarget::Site, "site")]
        {
            let files = snippets.for_targets(&[target].into()).0;
            let is_read = |path: &String| {
                path.ends_with(".conf")
                    || (target == SnippetTarget::Domain && path.ends_with(".location"))
            };
            let is_referenced = |path: &String| {
                files.values().any(|text| {
                    text.0.contains(&format!(
                        "baton-{directory}/{}{}",
                        self.group,
                        &path[directory.len()..]
                    ))
                })
            };
            let is_unread =
                |path: &&String| !is_read(path) && !is_referenced(path) && !path.ends_with(".md");
            if let Some(path) = files.keys().find(is_unread) {
                return Err(CommandError::refused(format!(
                    "nginx reads only *.conf, and no line names {path} as /etc/nginx/baton-{directory}/{}{}. Rename or remove that file",
                    self.group,
                    &path[directory.len()..]
                )));
            }
        }
        let request =
            SnippetsRequest { lines: Default::default(), dry_run: true, person: user_name() };
        self.globals.client().set_lines(self.group, &request).await.map(drop)
    }

    /// Returns the snippets that are stored in the mesh, if any.
    pub async fn stored(self) -> Result<Option<ConfigSnippets>, CommandError> {
        let Self { globals, status, group } = self;
        let Some(view) = status.group(group).filter(|view| !view.settings.lines.is_empty()) else {
            return Ok(None);
        };
        let mut stored_snippets = root::stored_snippets(globals, group.clone()).await?;
        for name in view
            .settings
            .servers
            .union(&view.settings.balancers)
            .filter(|name| !is_unreachable(status, name))
            .take(FALLBACK_SERVERS_MAX)
        {
            if stored_snippets.is_none()
                && let Ok(server) = servers::connect(globals, name).await
            {
                stored_snippets = root::stored_snippets(&server, group.clone()).await?;
            }
        }
        let snippets = stored_snippets.ok_or_else(|| unreadable_error(group))?;
        snippets.check().map(|()| Some(snippets)).map_err(CommandError::refused)
    }

    /// Returns the snippets for new servers that read these `targets`. For snippets that exist only
    /// as files on another server, offers to store them in the mesh, or refuses.
    pub async fn for_new_servers(
        self,
        targets: &BTreeSet<SnippetTarget>,
        confirmation: &ProvisionConfirmation,
    ) -> Result<Option<ConfigSnippets>, CommandError> {
        if targets.is_empty() {
            return Ok(None);
        }
        let (group, mut snippets) = (self.group, self.stored().await?);
        let mut seen_paths = BTreeSet::new();
        for (server, mut setup) in server_setups(self.globals, self.status).await {
            let mut paths = setup.lines.remove(group).unwrap_or_default();
            paths.retain(|path| {
                SnippetTarget::parse_path(path).is_some_and(|(target, _)| targets.contains(&target))
                    && seen_paths.insert(path.clone())
            });
            paths.retain(|path| {
                snippets.as_ref().is_none_or(|snippets| !snippets.0.contains_key(path))
            });
            if paths.is_empty() {
                continue;
            }
            let may_offer = confirmation.can_prompt() && !is_unreachable(self.status, &server);
            let imported = if may_offer {
                self.offer_import(&server, &paths, snippets.clone().unwrap_or_default()).await
            } else {
                Ok(None)
            };
            match imported
                .inspect_err(|failed| eprint_line(&format!("warning: {}", failed.message)))
            {
                Ok(Some(merged_snippets)) => snippets = Some(merged_snippets),
                _ => {
                    let locations = paths
                        .iter()
                        .filter_map(|path| baton_host::snippet_files::local_path(group, path));
                    let text = format!(
                        "a new server does not get these lines of {server}, so a path that they close would be open there: {}",
                        baton_api::text::list_paths(&Vec::from_iter(locations)),
                    );
                    let fix = Fix::set_group(group).option("--lines", "DIRECTORY");
                    let problem = (ProblemKind::PublicFiles
                        .blocker(text)
                        .with_topic(format!("lines-of-{server}")))
                    .with_fix(fix.hint("to give lines to all servers"));
                    let intended =
                        self.status.group(group).map(|view| view.settings.intended.clone());
                    let intentions = (group, &intended.unwrap_or_default());
                    problem::stop(
                        &problem.unless_intended(intentions, "if only that server needs them"),
                    )?;
                }
            }
        }
        Ok(snippets)
    }

    /// Shows snippet files of `server`, and adds them to the group's snippets if the admin agrees.
    async fn offer_import(
        self,
        server: &str,
        paths: &[String],
        mut snippets: ConfigSnippets,
    ) -> Result<Option<ConfigSnippets>, CommandError> {
        let access = servers::connect(self.globals, server).await?;
        let mut server_snippets = root::local_snippets(&access, self.group.clone()).await?;
        server_snippets.0.retain(|path, _| paths.contains(path));
        snippets.0.extend(server_snippets.0.clone());
        snippets.check().map_err(CommandError::refused)?;
        server_snippets.0.iter().for_each(|(path, text)| {
            eprint_line(&printable(&format!("{server} has {path}{}", display_text(path, &text.0))))
        });
        if !confirm_offer(&format!(
            "Make these the lines of {}, which each new server gets?",
            self.group
        )) {
            return Ok(None);
        }
        store(self.globals, self.group, snippets.clone()).await?;
        eprint_line(&format!(
            "warning: copy {} from {server} into your directory of --lines, because that option replaces all lines. Servers in service are not changed now; for those that lack these files: {}",
            paths.join(", "),
            suggest(Fix::doctor())
        ));
        Ok(Some(snippets))
    }
}

fn unreadable_error(group: &GroupName) -> CommandError {
    CommandError::refused(format!(
        "{group} has lines of your own for nginx or PHP, which cannot be read from here. Give them again: {}",
        suggest(Fix::set_group(group).option("--lines", "DIRECTORY"))
    ))
}

pub async fn store(
    globals: &GlobalOptions,
    group: &GroupName,
    snippets: ConfigSnippets,
) -> Result<(), CommandError> {
    let request = SnippetsRequest { lines: snippets, dry_run: false, person: user_name() };
    globals.client().set_lines(group, &request).await.map(drop)
}

pub fn is_unreachable(status: &MeshStatus, server: &str) -> bool {
    status.silent.iter().flatten().any(|name| name == server)
}

/// Returns the current setup of each reachable server, and the last known setup of the others.
pub async fn server_setups(
    globals: &GlobalOptions,
    status: &MeshStatus,
) -> BTreeMap<String, LocalSetup> {
    let servers = globals.client().health().await.map(|it| it.nodes).unwrap_or_default();
    let current_setups = servers.into_iter().map(|server| (server.node, server.local_setup));
    status.local_setups.clone().into_iter().chain(current_setups).collect_map()
}
