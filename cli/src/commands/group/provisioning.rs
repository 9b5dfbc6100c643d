//! The part of a group change that needs root on the servers: provisioning before the change is
//! submitted, and cleanup afterward.

use std::collections::{BTreeMap, BTreeSet};

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::settings::SettingsView;
use baton_api::shell::suggest;
use baton_api::view::MeshStatus;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_document::GroupDocument;
use baton_document::kind::GroupKind;
use baton_operations::preview::RemovedItem;
use baton_provision::provisioning::{GroupBlueprint, GroupRole};
use baton_traffic::site::snippets::ConfigSnippets;

use super::builder;
use super::change::{ChangeProposal, ChangeSource, GroupChange};
use super::consent::{has_work, join_names};
use crate::options::global::GlobalOptions;
use crate::options::group::{NEW_GROUP_HINT, other_service};
use crate::provision::removal::undo_on_servers;
use crate::provision::servers::{self, ProvisionTarget, fetch_certificate};
use crate::provision::snippets::{GroupSnippets, is_unreachable};
use crate::terminal::output::eprint_line;

/// A change that the admin has confirmed, and for which the servers are provisioned.
pub struct ProvisionedChange {
    proposal: ChangeProposal,
    /// Config snippets that are still to be stored in the mesh.
    pub snippets: Option<ConfigSnippets>,
}

impl ProvisionedChange {
    /// For each server that has lost a role, prints the command that undoes its provisioning.
    pub fn warn_about_leftovers(&self, purpose: &'static str) {
        let group = &self.proposal.after.name;
        for name in self.proposal.servers_losing_roles() {
            let fix = Fix::undo_preparation(group).on(name.as_str()).hint(purpose);
            eprint_line(&format!(
                "warning: {name} keeps its setup for {group}; {}",
                fix.to_text(baton_api::shell::context())
            ));
        }
    }
}

impl ChangeProposal {
    /// Returns the servers that lose a role for which they were provisioned.
    fn servers_losing_roles(&self) -> BTreeSet<NodeName> {
        let Self { before, after, preview, .. } = self;
        let mut servers = &before.balancers - &after.balancers;
        servers.extend(preview.leaves.iter().filter(|_| before.needs_provisioning()).cloned());
        servers.extend(
            after
                .servers
                .union(&preview.joined)
                .filter(|_| !before.behind.is_empty() && after.behind.is_empty())
                .cloned(),
        );
        servers
    }

    /// Returns the servers that need provisioning, each with its roles in the group.
    fn roles_to_provision(&self) -> BTreeMap<NodeName, GroupRole> {
        let (Self { before, after, preview, .. }, mut roles) =
            (self, BTreeMap::<NodeName, GroupRole>::new());
        for name in after.servers.union(&preview.joined).filter(|_| after.needs_provisioning()) {
            roles.entry(name.clone()).or_default().serves = true;
        }
        for name in after
            .balancers
            .iter()
            .filter(|_| after.has_balancer_site() || before.has_balancer_site())
        {
            roles.entry(name.clone()).or_default().has_domains = true;
        }
        roles
    }

    /// Returns the reachable servers that need provisioning and are not provisioned yet.
    pub fn unprovisioned(&self, status: &MeshStatus) -> BTreeSet<NodeName> {
        self.roles_to_provision()
            .into_keys()
            .filter(|name| {
                !self.preview.prepared.contains(name) && !is_unreachable(status, name.as_str())
            })
            .collect_set()
    }
}

impl GroupChange {
    /// Gets the admin's consent, and provisions the servers.
    pub async fn provision(
        &mut self,
        globals: &GlobalOptions,
    ) -> Result<ProvisionedChange, CommandError> {
        let (snippets, status, group) = (
            self.options.site.files.lines.read()?,
            globals.client().status().await?,
            &self.group.clone(),
        );
        // Leave the builder out of the proposal, because a new machine gets its name only when it
        // joins.
        let new_builder_host = self.options.builder.take_if(|host| {
            host != builder::NO_BUILDER && self.approval.consent.should_provision()
        });
        let mut proposal = self.propose(globals, &status).await?;
        self.check_project(&proposal, &status)?;
        if self.needs_default_site(&proposal, &status) {
            self.options.default_server = Some(true);
            proposal = self.propose(globals, &status).await?;
        }
        let ChangeProposal { before, after, preview, .. } = &proposal;
        let mut blueprint = GroupBlueprint {
            settings: SettingsView::for_provisioning(after),
            snippets: snippets.clone(),
            groups: Some(
                status.groups.iter().filter_map(|view| view.name.parse().ok()).collect_set(),
            ),
            takes_domains: preview
                .removals
                .iter()
                .any(|removal| matches!(removal, RemovedItem::TakenDomain(..))),
            ..GroupBlueprint::default()
        };
        let group_snippets = GroupSnippets { globals, status: &status, group };
        if let Some(given_snippets) = &snippets {
            group_snippets.check(&blueprint, given_snippets).await?;
        }
        let given_activation =
            if self.is_file() { after.activation() } else { self.options.activation() };
        let mut confirmation =
            self.prepare_confirmation(&proposal, snippets.as_ref())?.accepting(&given_activation);
        if proposal.generation > 0 {
            confirmation.pin_document(globals.client(), before);
        }
        let new_builder_host = new_builder_host.or_else(|| {
            after
                .builder
                .as_ref()
                .filter(|_| after.builder != before.builder)
                .map(NodeName::to_string)
        });
        if !self.approval.consent.should_provision() {
            let unprovisioned_servers = proposal.unprovisioned(&status);
            if self.is_file() && has_work(preview) && !unprovisioned_servers.is_empty() {
                return Err(CommandError::refused(format!(
                    "nothing was changed, because these servers are not prepared for this file: {}. Run there: {}",
                    join_names(&unprovisioned_servers),
                    suggest(Fix::prepare_from_file())
                )));
            }
            servers::provision(
                globals,
                Vec::new(),
                |_| blueprint.request(group, GroupRole::default()),
                confirmation,
            )
            .await?;
            return Ok(ProvisionedChange { proposal, snippets });
        }
        let mut roles = self.affected_roles(&proposal, &status);
        if snippets.is_none()
            && roles.values().any(|role| !blueprint.snippet_targets(*role).is_empty())
        {
            let added_roles = GroupRole {
                serves: !after.servers.is_subset(&before.servers),
                has_domains: !after.balancers.is_subset(&before.balancers),
                builds: false,
            };
            blueprint.snippets = match blueprint.snippet_targets(added_roles) {
                snippet_targets if status.group(group).is_some() && !snippet_targets.is_empty() => {
                    group_snippets.for_new_servers(&snippet_targets, &confirmation).await?
                }
                _ => group_snippets.stored().await?,
            };
        }
        // Skip servers that are provisioned already, if possible. Tools such as Ansible run this
        // command on a server that cannot log in to the others.
        let must_reprovision = globals.laptop.is_some()
            || self.options.kind.is_some()
            || self.options.external_balancer.is_any_set()
            || self.options.site.is_any_set()
            || blueprint.snippets.is_some();
        roles.retain(|name, _| must_reprovision || !preview.prepared.contains(name));
        blueprint.certificate = self.options.site.read_certificate()?;
        // A balancer that is added or named needs the group's own certificate. If the admin gave
        // none, copy it from an existing balancer.
        if after.own_certificate
            && blueprint.certificate.is_none()
            && roles.values().any(|role| role.has_domains)
            && !(after.balancers.is_subset(&before.balancers)
                && self.options.balancers().is_empty())
        {
            let reachable_balancers = Vec::from_iter(
                before
                    .balancers
                    .iter()
                    .map(NodeName::to_string)
                    .filter(|name| !is_unreachable(&status, name)),
            );
            blueprint.certificate =
                fetch_certificate(globals, group, reachable_balancers.iter()).await;
        }
        let mut servers = self.log_in(globals, &roles).await?;
        // The existing builder needs provisioning again only if the group's kind is given or
        // changes.
        let current_builder = after
            .builder
            .as_ref()
            .filter(|_| self.options.kind.is_some() || after.kind != before.kind)
            .map(NodeName::as_str);
        let (mut builder, new_builder) = match new_builder_host.as_deref().or(current_builder) {
            Some(host) => builder::log_in(globals, group, host).await?,
            None => (None, None),
        };
        let request_for = |server: &ProvisionTarget, builder: Option<&ProvisionTarget>| {
            let role = roles
                .iter()
                .find(|(name, _)| name.as_str() == server.name)
                .map(|(_, role)| *role)
                .unwrap_or_default();
            blueprint.request(
                group,
                GroupRole {
                    builds: builder.is_some_and(|builder| builder.name == server.name),
                    ..role
                },
            )
        };
        if let Some(new_builder) = new_builder {
            let builder_requests =
                [blueprint.request(group, GroupRole { builds: true, ..GroupRole::default() })];
            let members =
                servers.iter().map(|server| (server.clone(), request_for(server, None))).collect();
            confirmation
                .confirm_in_advance(members, (&new_builder, &builder_requests), None)
                .await?;
            builder = Some(builder::admit(globals, new_builder).await?);
        }
        servers.extend(
            builder
                .clone()
                .filter(|builder| roles.keys().all(|name| name.as_str() != builder.name)),
        );
        servers::provision(
            globals,
            servers,
            |server| request_for(server, builder.as_ref()),
            confirmation,
        )
        .await?;
        if let Some(builder) = builder.filter(|_| new_builder_host.is_some()) {
            builder::authorize(globals, group, &builder).await?;
            self.options.builder = Some(builder.name);
        }
        Ok(ProvisionedChange { proposal, snippets })
    }

    /// Rejects a `group create` from one project that would change the site of another project's
    /// group. The domain of the first project would then show the other one.
    fn check_project(
        &self,
        ChangeProposal { before, after, .. }: &ChangeProposal,
        status: &MeshStatus,
    ) -> Result<(), CommandError> {
        let site =
            |document: &GroupDocument| (document.domains.clone(), document.port, document.kind);
        let changes_site =
            matches!(self.source, ChangeSource::Create) && site(before) != site(after);
        let (Some(service), group) =
            (crate::laptop::project_service().filter(|_| changes_site), &self.group)
        else {
            return Ok(());
        };
        other_service(&status.groups, group, &service).map_or(Ok(()), |group_service| {
            Err(CommandError::refused(format!(
                "{group} runs {group_service}, and this project is {service}. {NEW_GROUP_HINT}. To change {group}: {}",
                suggest(Fix::set_group(group))
            )))
        })
    }

    /// Returns whether to imply `--default-server`: the command adds the group's first balancers,
    /// and they have no site that could route to the group.
    ///
    /// A balancer that is added later never gets a site implicitly, because the admin's own site on
    /// the earlier balancers may block some paths.
    fn needs_default_site(
        &self,
        ChangeProposal { after, preview, .. }: &ChangeProposal,
        status: &MeshStatus,
    ) -> bool {
        let has_no_balancer_yet = status.group(&self.group).is_none_or(|view| {
            view.watchers.is_empty() && view.front.off.is_empty() && view.front.lost.is_empty()
        });
        let has_port_80 = after.port == Some(80) && !after.balancers.is_disjoint(&after.servers);
        // `preview.bare` lists the balancers that run no nginx or HAProxy that the admin has set
        // up.
        has_no_balancer_yet
            && self.approval.consent.should_provision()
            && self.options.default_server.is_none()
            && !self.options.balancers().is_empty()
            && after.balancers.is_subset(&preview.bare)
            && !after.has_balancer_site()
            && !has_port_80
    }

    /// Returns the servers that this command must provision, each with the affected roles.
    fn affected_roles(
        &self,
        proposal: &ChangeProposal,
        status: &MeshStatus,
    ) -> BTreeMap<NodeName, GroupRole> {
        let (options, ChangeProposal { before, after, preview, .. }) = (&self.options, proposal);
        let (mut roles, has_snippets) =
            (proposal.roles_to_provision(), options.site.files.lines.is_given());
        let has_nginx = !after.behind.is_empty() || after.kind.is_some_and(GroupKind::is_site);
        roles.retain(|name, role| {
            let needs_provisioning = self.is_file()
                || (options.affects_provisioning() && !preview.prepared.contains(name));
            role.serves &= needs_provisioning
                || options.servers.contains(name)
                || options.kind.is_some()
                || options.external_balancer.is_any_set()
                || (has_snippets && has_nginx);
            role.has_domains &= needs_provisioning
                || options.balancers().contains(name)
                || options.site.is_any_set()
                || has_snippets;
            let was_in_group = before.servers.contains(name)
                || before.balancers.contains(name)
                || preview.joined.contains(name);
            let is_affected = role.serves || role.has_domains;
            let is_unreachable = is_affected
                && was_in_group
                && is_unreachable(status, name.as_str())
                && !preview.prepared.contains(name);
            let is_off = status
                .group(&self.group)
                .is_some_and(|view| view.front.off.contains(&name.to_string()));
            // An unreachable balancer may still serve visitors, so it must not be left without a
            // domain.
            let is_skipped = is_unreachable && (is_off || !role.has_domains);
            if is_skipped {
                eprint_line(&format!(
                    "warning: {name} is {}. Repeat this command when it is back",
                    if is_off { "off" } else { "silent" }
                ));
            }
            is_affected && !is_skipped
        });
        roles
    }

    async fn log_in(
        &self,
        globals: &GlobalOptions,
        roles: &BTreeMap<NodeName, GroupRole>,
    ) -> Result<Vec<ProvisionTarget>, CommandError> {
        let members = Vec::from_iter(
            roles.iter().filter(|(_, role)| role.serves).map(|(name, _)| name.clone()),
        );
        let mut servers = servers::connect_members(globals, &self.group, &members).await?;
        for name in roles.keys().filter(|name| !members.contains(name)).map(NodeName::to_string) {
            let access = servers::connect(globals, &name).await.map_err(|failed| CommandError {
                message: format!(
                    "{}\nIf it is dead: {}. Without ssh, add --prepared here. Each balancer first needs baton server prepare -g {} --domain …",
                    failed.message,
                    suggest(Fix::server_off(&name)),
                    self.group
                ),
                ..failed
            })?;
            servers.push(ProvisionTarget { name, access, needs_reload: false });
        }
        Ok(servers)
    }

    /// Closes the old port of a site that has moved, and undoes the provisioning for roles that
    /// servers have lost.
    pub async fn clean_up(
        &self,
        globals: &GlobalOptions,
        provisioned: ProvisionedChange,
    ) -> Result<(), CommandError> {
        let proposal = &provisioned.proposal;
        let (group, ChangeProposal { before, after, preview, .. }) = (&self.group, proposal);
        let servers_losing_roles = proposal.servers_losing_roles();
        let has_site_moved = after.kind.is_some_and(GroupKind::is_site)
            && (!preview.restarts.is_empty()
                || before.port.is_some_and(|port| after.port != Some(port)));
        if !self.approval.consent.should_provision() {
            provisioned.warn_about_leftovers("to remove it");
            return Ok(());
        }
        if servers_losing_roles.is_empty() && !has_site_moved {
            return Ok(());
        }
        let status = globals.client().status().await?;
        undo_on_servers(
            globals,
            &status,
            group,
            &servers_losing_roles.iter().map(NodeName::to_string).collect_set(),
        )
        .await;
        let site_servers = Vec::from_iter(
            after
                .servers
                .union(&preview.joined)
                .filter(|name| has_site_moved && !is_unreachable(&status, name.as_str()))
                .cloned(),
        );
        let servers = servers::connect_members(globals, group, &site_servers)
            .await?
            .into_iter()
            .map(|server| ProvisionTarget { needs_reload: false, ..server });
        let request = GroupBlueprint {
            settings: SettingsView::for_provisioning(after),
            ..GroupBlueprint::default()
        }
        .request(group, GroupRole { serves: true, ..GroupRole::default() });
        servers::provision(
            globals,
            servers.collect(),
            |_| request.clone(),
            self.approval.consent.given.confirmation(None).confirmed(),
        )
        .await
        .map(drop)
    }
}
