//! The steps of a group change that `create`, `set` and `apply` share.
//!
//! The machine on which the admin types the command has their ssh access. It asks for consent,
//! provisions the servers, submits the change, waits for it to take effect, and cleans up.

use std::collections::BTreeSet;

use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::{self, suggest};
use baton_api::view::{GroupView, MeshStatus};
use baton_base::id::{GroupName, ServiceName};
use baton_document::GroupDocument;
use baton_operations::preview::ChangePreview;

use super::options::DocumentOptions;
use super::policy_options::PolicyOptions;
use super::submit::AppliedChange;
use crate::options::domain::ListMerge;
use crate::options::global::GlobalOptions;
use crate::provision::servers::ProvisionOptions;
use crate::provision::snippets;

/// Options by which a person agrees to a change.
#[derive(Debug, clap::Args)]
pub struct ApprovalOptions {
    #[command(flatten)]
    pub consent: ProvisionOptions,
    /// Let --yes also remove servers and balancers, close a port to which users come, and take a domain from another group. A file also needs it to remove a domain or a path of persist.
    #[arg(long)]
    pub allow_removal: bool,
}

/// The subcommand that requests a change, which determines how the new document is built.
pub enum ChangeSource {
    /// `group create`, which adds to the lists of the document instead of replacing them.
    Create,
    /// `group set`.
    Set {
        policy: Box<PolicyOptions>,
        service: Option<ServiceName>,
        /// Paths to remove from `persist`.
        removed_paths: BTreeSet<String>,
    },
    /// `group apply`.
    File(Box<GroupDocument>),
}

/// A change to a group, as the admin has requested it.
pub struct GroupChange {
    pub group: GroupName,
    pub source: ChangeSource,
    pub options: DocumentOptions,
    pub approval: ApprovalOptions,
    /// The document for which the change was shown, and the servers were provisioned.
    pub seen: Option<GroupDocument>,
}

/// The document before and after a change, with a preview of the change's effects.
pub struct ChangeProposal {
    pub before: GroupDocument,
    pub after: GroupDocument,
    pub generation: u64,
    pub preview: ChangePreview,
}

impl GroupChange {
    pub fn new(
        group: GroupName,
        source: ChangeSource,
        options: DocumentOptions,
        approval: ApprovalOptions,
    ) -> Self {
        Self { group, source, options, approval, seen: None }
    }

    pub fn is_file(&self) -> bool {
        matches!(self.source, ChangeSource::File(_))
    }

    /// Returns the document that results from applying this change to `before`.
    pub fn apply_to(&self, before: &GroupDocument) -> Result<GroupDocument, CommandError> {
        let mut after = GroupDocument { generation: None, ..before.clone() };
        match &self.source {
            ChangeSource::Create => {}
            ChangeSource::Set { policy, removed_paths, .. } => {
                after.policy = policy.applied_to(after.policy)?;
                after.persist.retain(|path| !removed_paths.contains(path));
            }
            ChangeSource::File(document) => after.clone_from(document),
        }
        self.options.apply_to(
            &mut after,
            if matches!(self.source, ChangeSource::Create) {
                ListMerge::Add
            } else {
                ListMerge::Replace
            },
        )?;
        Ok(after)
    }

    /// Builds the new document, and asks the mesh for a preview of its effects.
    pub async fn propose(
        &self,
        globals: &GlobalOptions,
        status: &MeshStatus,
    ) -> Result<ChangeProposal, CommandError> {
        let mut proposal = self.preview(globals, status).await.map_err(|failed| CommandError {
            message: self.in_own_terms(&failed.message),
            ..failed
        })?;
        if let Some(refusal) = proposal.preview.unlike_refusal(&self.group) {
            return Err(CommandError::refused(shell::adapt(&refusal, &refusal.fixes)));
        }
        self.reword_warnings(&mut proposal.preview);
        Ok(proposal)
    }

    pub fn reword_warnings(&self, preview: &mut ChangePreview) {
        for warning in &mut preview.warnings {
            *warning = self.in_own_terms(&baton_api::with_current_names(&*warning));
        }
    }

    fn in_own_terms(&self, message: &str) -> String {
        if self.is_file() { super::file_terms::with_keys(message) } else { message.to_owned() }
    }

    async fn preview(
        &self,
        globals: &GlobalOptions,
        status: &MeshStatus,
    ) -> Result<ChangeProposal, CommandError> {
        let DocumentView { document: before, generation, .. } =
            globals.client().document(&self.group).await?;
        let after = self.apply_to(&before)?;
        check_frontend(status.group(&self.group), &before, &after)?;
        let request = DocumentRequest::preview(after.clone(), generation);
        let preview = globals.client().replace_document(&self.group, &request).await?;
        Ok(ChangeProposal { before, after, generation, preview })
    }

    /// Makes the change. `report` prints its result.
    pub async fn run(
        mut self,
        globals: &GlobalOptions,
        report: impl AsyncFnOnce(&Self, AppliedChange) -> CommandResult,
    ) -> CommandResult {
        let needs_no_provisioning = !self.is_file() && !self.options.affects_servers();
        let mut provisioned = match needs_no_provisioning {
            true => None,
            false => Some(self.provision(globals).await?),
        };
        // A new server is checked against the config snippets that the mesh stores, so store them
        // first. For a new group, that is possible only once the group exists.
        let (group, mut snippets) = (
            self.group.clone(),
            provisioned.as_mut().and_then(|provisioned| provisioned.snippets.take()),
        );
        let mut store_snippets = async || {
            if snippets.is_none() || globals.client().status().await?.group(&group).is_none() {
                return Ok(());
            }
            let snippets = snippets.take().unwrap_or_default();
            let hash = (!snippets.0.is_empty()).then(|| snippets.hash());
            snippets::store(globals, &group, snippets).await?;
            hash.iter().for_each(|hash| globals.print_progress(|| format!("each new server of {group} gets these lines. In a script, agree with: --yes --accept-lines {hash}")));
            Ok::<_, CommandError>(())
        };
        store_snippets().await?;
        let outcome = async { report(&self, self.submit(globals).await?).await }.await;
        let store_result = store_snippets().await;
        let outcome = outcome.and_then(|exit| store_result.map(|()| exit));
        match (provisioned, outcome.as_ref().map_or_else(|failed| failed.exit, |exit| *exit)) {
            (Some(provisioned), Exit::Done) => self.clean_up(globals, provisioned).await?,
            // Warn now, because a repeated command cannot tell which servers have lost a role.
            (Some(provisioned), Exit::Paused) => {
                provisioned.warn_about_leftovers("to remove it afterwards")
            }
            _ => {}
        }
        outcome
    }
}

/// Rejects frontend settings (balancers, domains, ports) that a command could not finish setting
/// up. The mesh itself accepts them, because API clients configure a frontend in several steps.
pub fn check_frontend(
    view: Option<&GroupView>,
    before: &GroupDocument,
    after: &GroupDocument,
) -> Result<(), CommandError> {
    let (group, refuse) = (&after.name, |reason: String| Err(CommandError::refused(reason)));
    if !after.behind.is_empty() && !after.balancers.is_empty() {
        return refuse("a group has either --balancer, which baton steers, or --behind".to_owned());
    }
    if before.behind.is_empty()
        && !after.behind.is_empty()
        && after.port.is_some()
        && after.second_port.is_none()
    {
        return refuse(
            "with behind, nginx needs two ports of the service: add second_port".to_owned(),
        );
    }
    if !after.balancers.is_empty()
        && view.is_none()
        && (after.port.is_none() || after.servers.is_empty())
    {
        return refuse(
            "a balancer needs servers and their port: add --servers and --port".to_owned(),
        );
    }
    if after.site.default_server && !before.site.default_server && after.balancers.is_empty() {
        return refuse("--default-server is a site on a balancer: add --balancer".to_owned());
    }
    let adds_second_port = before.second_port.is_none()
        && after.second_port.is_some()
        && after.behind.is_empty()
        && after.balancers == before.balancers;
    if adds_second_port && view.is_some_and(|view| view.front.checks_whole_servers) {
        return refuse(format!(
            "the balancer of {group} checks whole servers, as Caddy does, and would send users to the idle slot. For two slots, let each server \
             have its own nginx: {}. If it can check another path for each port, let it ask \
             for /{group}:2 first",
            suggest(Fix::create_group(group).option("--behind", "ADDRESS_OF_THE_BALANCER"))
        ));
    }
    // The remaining checks apply only to domains on baton's own balancers, and only if the domains,
    // the balancers or the port change.
    if after.domains.is_empty()
        || !after.behind.is_empty()
        || (&before.domains, &before.balancers, before.port)
            == (&after.domains, &after.balancers, after.port)
    {
        return Ok(());
    }
    // A watcher is a server that reports on a balancer of the group.
    let is_not_in_document = |watcher: &&str| {
        before.balancers.union(&after.balancers).all(|name| name.as_str() != *watcher)
    };
    let unlisted_balancers = Vec::from_iter(
        view.iter().flat_map(|view| &view.watchers).map(String::as_str).filter(is_not_in_document),
    )
    .join(",");
    if before.behind.is_empty()
        && (!unlisted_balancers.is_empty()
            || (after.balancers.is_empty() && before.balancers.is_empty()))
    {
        let (balancer_argument, domains) = (
            if unlisted_balancers.is_empty() { "SERVER" } else { &unlisted_balancers },
            after.served_domains().describe().replace(' ', ""),
        );
        return refuse(format!(
            "a domain needs each balancer of {group} by its name: {}",
            suggest(
                Fix::create_group(group)
                    .option("--balancer", balancer_argument)
                    .option("--domain", &domains)
            )
        ));
    }
    match (after.port, after.balancers.intersection(&after.servers).next()) {
        (Some(port @ (80 | 443)), Some(shared_host)) => refuse(format!(
            "nginx on {shared_host} needs port {port} for the domain. Give the service another one, such as --port 8000"
        )),
        _ => Ok(()),
    }
}
