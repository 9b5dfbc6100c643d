//! Work of root on the servers for a change of a group: the preparation before its order, and the cleanup after it.

use std::collections::{BTreeMap, BTreeSet};

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::settings::SettingsView;
use baton_api::view::MeshStatus;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_base::level::Level;
use baton_provision::provisioning::{GroupBlueprint, GroupRole};
use baton_rollout::cluster::document::GroupDocument;
use baton_rollout::cluster::document::preview::RemovedItem;
use baton_rollout::cluster::settings::definition::GroupKind;
use baton_rollout::cluster::settings::snippets::ConfigSnippets;

use super::builder;
use super::change::{Change, Proposal, Source};
use super::consent::{has_work, listed};
use crate::laptop::relay;
use crate::options::domain::certificate_among;
use crate::options::group::{OWN_GROUP, other_service};
use crate::options::shared::Shared;
use crate::provision::lines::{LineSource, is_silent};
use crate::provision::preparation::{self, Server};
use crate::provision::removal::undo_on;
use crate::ssh::mesh::Mesh;
use crate::terminal::output::tell_line;

/// Change to which a person has agreed.
pub struct Prepared {
    proposal: Proposal,
    /// Lines that the mesh is to store.
    pub lines: Option<ConfigSnippets>,
}

impl Prepared {
    /// Names the command that cleans up on each server that has lost a role.
    pub fn warn_of_setups(&self, purpose: &'static str) {
        let group = &self.proposal.after.name;
        for name in self.proposal.former() {
            let fix = Fix::undo_preparation(group).on(name.as_str()).hint(purpose);
            tell_line(&format!(
                "warning: {name} keeps its setup for {group}; {}",
                fix.to_text(relay::reader())
            ));
        }
    }
}

impl Proposal {
    /// Returns the servers that lose a role for which root has prepared them.
    fn former(&self) -> BTreeSet<NodeName> {
        let Self { before, after, preview, .. } = self;
        let mut former = &before.balancers - &after.balancers;
        former.extend(
            preview
                .leaves
                .iter()
                .filter(|_| before.kind.is_some() || !before.behind.is_empty())
                .cloned(),
        );
        former.extend(
            after
                .servers
                .union(&preview.joined)
                .filter(|_| !before.behind.is_empty() && after.behind.is_empty())
                .cloned(),
        );
        former
    }

    /// Returns the servers that need more than baton itself.
    fn roles(&self) -> BTreeMap<NodeName, GroupRole> {
        let (Self { before, after, preview, .. }, mut roles) =
            (self, BTreeMap::<NodeName, GroupRole>::new());
        for name in after
            .servers
            .union(&preview.joined)
            .filter(|_| after.kind.is_some() || !after.behind.is_empty())
        {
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

    /// Returns those that answer, and still lack some of it.
    pub fn unprepared(&self, status: &MeshStatus) -> BTreeSet<NodeName> {
        self.roles()
            .into_keys()
            .filter(|name| {
                !self.preview.prepared.contains(name) && !is_silent(status, name.as_str())
            })
            .collect_set()
    }
}

impl Change {
    /// Gets the person's consent, and prepares the servers.
    pub async fn prepare(
        &mut self,
        shared: &Shared,
        mesh: &Mesh,
    ) -> Result<Prepared, CommandError> {
        let (own, status, group) =
            (self.options.site.files.lines.read()?, mesh.status().await?, &self.group.clone());
        // A new machine gets its name only when it joins.
        let host = self
            .options
            .builder
            .take_if(|host| host != builder::NONE && self.approval.consent.prepares());
        let mut proposal = self.propose(mesh, &status).await?;
        self.check_project(&proposal, &status)?;
        if self.lacks_site(&proposal, &status) {
            (self.options.default_server, self.is_default_chosen) = (Some(true), true);
            proposal = self.propose(mesh, &status).await?;
        }
        let Proposal { before, after, preview, .. } = &proposal;
        let mut blueprint = GroupBlueprint {
            settings: SettingsView::for_provisioning(after),
            snippets: own.clone(),
            groups: Some(
                status.groups.iter().filter_map(|view| view.name.parse().ok()).collect_set(),
            ),
            takes_domains: preview
                .removals
                .iter()
                .any(|removal| matches!(removal, RemovedItem::TakenDomain(..))),
            ..GroupBlueprint::default()
        };
        let source = LineSource { shared, mesh, status: &status, group };
        if let Some(lines) = &own {
            source.check(&blueprint, lines).await?;
        }
        let mut agreement = self.agreement(&proposal, own.as_ref())?;
        if proposal.generation > 0 {
            agreement.rest_on(mesh, group, proposal.generation);
        }
        let host = host.or_else(|| {
            after
                .builder
                .as_ref()
                .filter(|_| after.builder != before.builder)
                .map(NodeName::to_string)
        });
        if !self.approval.consent.prepares() {
            let lacking = proposal.unprepared(&status);
            if self.is_file() && has_work(preview) && !lacking.is_empty() {
                return Err(CommandError::refused(format!(
                    "nothing was changed, because these servers are not prepared for this file: {}. Run there: baton server prepare --file FILE",
                    listed(&lacking)
                )));
            }
            preparation::prepare(
                shared,
                Vec::new(),
                |_| blueprint.request(group, GroupRole::default()),
                agreement,
            )
            .await?;
            return Ok(Prepared { proposal, lines: own });
        }
        let mut roles = self.concerned(&proposal, &status);
        if own.is_none() && roles.values().any(|role| !blueprint.snippet_targets(*role).is_empty())
        {
            let new = GroupRole {
                serves: !after.servers.is_subset(&before.servers),
                has_domains: !after.balancers.is_subset(&before.balancers),
                builds: false,
            };
            blueprint.snippets = match blueprint.snippet_targets(new) {
                parts if status.group(group).is_some() && !parts.is_empty() => {
                    source.for_newcomers(&parts, &agreement).await?
                }
                _ => source.stored().await?,
            };
        }
        // Ansible and the like run this command on a server, which has no login on the others.
        let is_renewed = shared.laptop.is_some()
            || self.options.kind.is_some()
            || self.options.outer.are_given()
            || self.options.site.are_given()
            || blueprint.snippets.is_some();
        roles.retain(|name, _| is_renewed || !preview.prepared.contains(name));
        blueprint.certificate = self.options.site.bundle()?;
        if after.own_certificate
            && blueprint.certificate.is_none()
            && roles.values().any(|role| role.has_domains)
            && !(after.balancers.is_subset(&before.balancers)
                && self.options.balancers().is_empty())
        {
            let others = Vec::from_iter(
                before
                    .balancers
                    .iter()
                    .map(NodeName::to_string)
                    .filter(|name| !is_silent(&status, name)),
            );
            blueprint.certificate = certificate_among(shared, group, others.iter()).await;
        }
        let mut servers = self.enter(shared, mesh, &roles).await?;
        let present = after
            .builder
            .as_ref()
            .filter(|_| self.options.kind.is_some() || after.kind != before.kind)
            .map(NodeName::as_str);
        let (mut builder, newcomer) = match host.as_deref().or(present) {
            Some(host) => builder::enter(shared, mesh, group, host).await?,
            None => (None, None),
        };
        let request = |server: &Server, builder: Option<&Server>| {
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
        if let Some(newcomer) = newcomer {
            let of_builder =
                [blueprint.request(group, GroupRole { builds: true, ..GroupRole::default() })];
            let members =
                servers.iter().map(|server| (server.clone(), request(server, None))).collect();
            agreement.ask_first(members, (&newcomer, &of_builder), None).await?;
            builder = Some(builder::admit(shared, mesh, newcomer).await?);
        }
        servers.extend(
            builder
                .clone()
                .filter(|builder| roles.keys().all(|name| name.as_str() != builder.name)),
        );
        preparation::prepare(
            shared,
            servers,
            |server| request(server, builder.as_ref()),
            agreement,
        )
        .await?;
        if let Some(builder) = builder.filter(|_| host.is_some()) {
            builder::authorize(shared, mesh, group, &builder).await?;
            self.options.builder = Some(builder.name);
        }
        Ok(Prepared { proposal, lines: own })
    }

    /// Refuses a `group create` by which a second project would change the group of the first one, so that its domain shows that one.
    fn check_project(
        &self,
        Proposal { before, after, .. }: &Proposal,
        status: &MeshStatus,
    ) -> Result<(), CommandError> {
        let site = |it: &GroupDocument| (it.domains.clone(), it.port, it.kind);
        let is_meant = matches!(self.source, Source::Create) && site(before) != site(after);
        let (Some(service), group) = (relay::project_service().filter(|_| is_meant), &self.group)
        else {
            return Ok(());
        };
        other_service(&status.groups, group, &service).map_or(Ok(()), |other| {
            Err(CommandError::refused(format!(
                "{group} runs {other}, and this project is {service}. {OWN_GROUP}. To change {group}: baton group set {group}"
            )))
        })
    }

    /// Returns whether the command names the first balancers of a group, and no site could lead from there to the group.
    ///
    /// A later balancer gets no site unasked, because the site of a person on the earlier ones may close paths.
    fn lacks_site(&self, Proposal { after, preview, .. }: &Proposal, status: &MeshStatus) -> bool {
        let is_first = status.group(&self.group).is_none_or(|view| {
            view.watchers.is_empty() && view.front.off.is_empty() && view.front.lost.is_empty()
        });
        let has_port_80 = after.port == Some(80) && !after.balancers.is_disjoint(&after.servers);
        is_first
            && self.approval.consent.prepares()
            && self.options.default_server.is_none()
            && !self.options.balancers().is_empty()
            && after.balancers.is_subset(&preview.bare)
            && !after.has_balancer_site()
            && !has_port_80
            && status.level.as_ref().is_some_and(|level| Level(level.mesh) >= Level::SIXTH)
    }

    /// Returns the servers whose preparation the command is about, each with those of its roles.
    fn concerned(&self, proposal: &Proposal, status: &MeshStatus) -> BTreeMap<NodeName, GroupRole> {
        let (options, Proposal { before, after, preview, .. }) = (&self.options, proposal);
        let (mut roles, has_lines) = (proposal.roles(), options.site.files.lines.is_given());
        let has_nginx = !after.behind.is_empty() || after.kind.is_some_and(GroupKind::is_site);
        roles.retain(|name, role| {
            let is_due =
                self.is_file() || (options.concern_setup() && !preview.prepared.contains(name));
            role.serves &= is_due
                || options.servers.contains(name)
                || options.kind.is_some()
                || options.outer.are_given()
                || (has_lines && has_nginx);
            role.has_domains &= is_due
                || options.balancers().contains(name)
                || options.site.are_given()
                || has_lines;
            let is_known = before.servers.contains(name)
                || before.balancers.contains(name)
                || preview.joined.contains(name);
            let is_concerned = role.serves || role.has_domains;
            let is_away = is_concerned
                && is_known
                && is_silent(status, name.as_str())
                && !preview.prepared.contains(name);
            let is_off = status
                .group(&self.group)
                .is_some_and(|view| view.front.off.contains(&name.to_string()));
            // A silent balancer may still have users, who must not miss a domain.
            let is_skipped = is_away && (is_off || !role.has_domains);
            if is_skipped {
                tell_line(&format!(
                    "warning: {name} is {}. Repeat this command when it is back",
                    if is_off { "off" } else { "silent" }
                ));
            }
            is_concerned && !is_skipped
        });
        roles
    }

    async fn enter(
        &self,
        shared: &Shared,
        mesh: &Mesh,
        roles: &BTreeMap<NodeName, GroupRole>,
    ) -> Result<Vec<Server>, CommandError> {
        let members = Vec::from_iter(
            roles.iter().filter(|(_, role)| role.serves).map(|(name, _)| name.clone()),
        );
        let mut servers = preparation::members(shared, mesh, &self.group, &members).await?;
        for name in roles.keys().filter(|name| !members.contains(name)).map(NodeName::to_string) {
            let access = preparation::enter(shared, &name).await.map_err(|failed| CommandError {
                message: format!(
                    "{}\nIf it is dead: baton server off {name}. Without ssh, run baton server prepare -g {} --domain … on each balancer, and add --prepared here",
                    failed.message, self.group
                ),
                ..failed
            })?;
            servers.push(Server { name, access, reloads: false });
        }
        Ok(servers)
    }

    /// Closes the port that a site has given up, and undoes the preparation for the roles that servers have lost.
    pub async fn clean_up(
        &self,
        shared: &Shared,
        mesh: &Mesh,
        prepared: Prepared,
    ) -> Result<(), CommandError> {
        let proposal = &prepared.proposal;
        let (group, Proposal { before, after, preview, .. }) = (&self.group, proposal);
        let former = proposal.former();
        let has_moved = after.kind.is_some_and(GroupKind::is_site)
            && (!preview.restarts.is_empty()
                || before.port.is_some_and(|port| after.port != Some(port)));
        if !self.approval.consent.prepares() {
            prepared.warn_of_setups("to remove it");
            return Ok(());
        }
        if former.is_empty() && !has_moved {
            return Ok(());
        }
        let status = mesh.status().await?;
        undo_on(shared, &status, group, &former.iter().map(NodeName::to_string).collect_set())
            .await;
        let sites = Vec::from_iter(
            after
                .servers
                .union(&preview.joined)
                .filter(|name| has_moved && !is_silent(&status, name.as_str()))
                .cloned(),
        );
        let servers = preparation::members(shared, mesh, group, &sites)
            .await?
            .into_iter()
            .map(|server| Server { reloads: false, ..server });
        let request = GroupBlueprint {
            settings: SettingsView::for_provisioning(after),
            ..GroupBlueprint::default()
        }
        .request(group, GroupRole { serves: true, ..GroupRole::default() });
        preparation::prepare(
            shared,
            servers.collect(),
            |_| request.clone(),
            self.approval.consent.given.agreement(None).given(),
        )
        .await
        .map(drop)
    }
}
