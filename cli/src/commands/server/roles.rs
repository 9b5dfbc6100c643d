//! `baton server prepare --file`: prepares this server for the roles that a group's document gives it. Ansible, Puppet and Chef run this.

use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::settings::SettingsView;
use baton_balancer::domains::SiteGrant;
use baton_base::id::NodeName;
use baton_provision::provisioning::undo::RemainingRoles;
use baton_provision::provisioning::{GroupBlueprint, GroupRole, PlanSummary, ProvisionRequest};
use baton_rollout::cluster::document::GroupDocument;
use serde_json::json;

use crate::options::document::outdated_file;
use crate::options::domain::DomainOptions;
use crate::options::shared::Shared;
use crate::provision::preparation::{self, Server, Yes};
use crate::provision::removal::{in_words, roles_here, undo_here};
use crate::provision::settings::await_joined;
use crate::ssh::mesh::{Mesh, Step};
use crate::terminal::output::{done, tell_line};

/// Arguments of the command.
pub struct ForDocument {
    pub document: GroupDocument,
    pub site: DomainOptions,
    pub consent: Yes,
    pub allow_removal: bool,
    pub keep_config: bool,
    pub dry_run: bool,
}

impl ForDocument {
    pub async fn run(self, shared: &Shared) -> CommandResult {
        let (Self { document, site, .. }, group) = (&self, &self.document.name);
        site.check_beside(document)?;
        // The same run of Ansible may just have restarted the daemon.
        await_joined(shared, group, &[]).await?;
        let (status, present) = (shared.client().status().await?, roles_here(shared, group).await?);
        let own: NodeName =
            status.node.as_deref().unwrap_or_default().parse().map_err(CommandError::error)?;
        let role = GroupRole {
            serves: document.servers.contains(&own) || present.is_some_and(|roles| roles.service),
            has_domains: document.balancers.contains(&own),
            builds: document.builder.as_ref() == Some(&own),
        };
        let (grant, lines) =
            (SiteGrant::load(group).map_err(CommandError::error)?, site.files.lines.read()?);
        self.check_removal(grant.as_ref(), role)?;
        self.check_change(shared).await?;
        let (agreement, here) =
            (self.consent.agreement(lines.as_ref()), Mesh::Here(shared.clone()));
        let blueprint = GroupBlueprint {
            settings: SettingsView::for_provisioning(document),
            snippets: lines,
            certificate: site.bundle()?,
            takes_domains: self.allow_removal
                && status.group(group).is_some_and(|view| view.version.is_some()),
            ..GroupBlueprint::default()
        };
        let has_lines = status.group(group).is_some_and(|view| !view.settings.lines.is_empty());
        if has_lines && blueprint.snippets.is_none() && !blueprint.snippet_targets(role).is_empty()
        {
            tell_line(&format!(
                "warning: {group} has lines of your own, which this command writes only with --lines DIRECTORY. For servers that lack them: baton doctor"
            ));
        }
        let wanted = RemainingRoles {
            service: role.serves,
            frontend: role.has_domains || (role.serves && !document.behind.is_empty()),
            builds: role.builds,
        };
        let has_site = baton_host::site::include_path(group, "rules").exists()
            && baton_host::site::nginx_file(group).exists();
        let is_left_over = present.is_some_and(|roles| {
            (grant.is_some() && !wanted.frontend && !roles.frontend)
                || (has_site && !wanted.service)
        });
        let request =
            ProvisionRequest { keeps_config: self.keep_config, ..blueprint.request(group, role) };
        if self.dry_run {
            let mut plan: PlanSummary = here.take(Step::Plan(Box::new(request))).await?;
            plan.changes.extend(
                is_left_over.then(|| format!("remove the site that {group} no longer has here")),
            );
            let words =
                [plan.changes.as_slice(), &["nothing was changed".to_owned()]].concat().join("\n");
            done(
                shared.output,
                json!({"group": group, "changed": !plan.changes.is_empty(), "changes": plan.changes}),
                &words,
            );
            return Ok(Exit::Done);
        }
        // A daemon that reads the group's table joins it, which the order that names this server does in good time.
        let server = Server {
            name: own.to_string(),
            access: here,
            reloads: present.is_some_and(|roles| roles.service) || role.builds,
        };
        let changed =
            preparation::prepare(shared, vec![server], |_| request.clone(), agreement).await?;
        if is_left_over {
            tell_line(&in_words(own.as_str(), &undo_here(shared, group, wanted).await?));
        }
        let words = if role.serves || role.has_domains || role.builds {
            "is prepared for"
        } else {
            "has no role in"
        };
        done(
            shared.output,
            json!({"group": group, "changed": changed || is_left_over}),
            &format!("{own} {words} {group}"),
        );
        Ok(Exit::Done)
    }

    /// Refuses a file before it changes this server, if `group apply` would refuse it afterwards.
    async fn check_change(&self, shared: &Shared) -> Result<(), CommandError> {
        let (client, mut after) = (shared.client(), self.document.clone());
        let DocumentView { exists, generation, document: before } =
            client.document(&after.name).await?;
        let nodes = client.nodes().await?;
        let has_joined = |name: &NodeName| nodes.iter().any(|node| node.name == name.as_str());
        // Puppet and Chef bring the servers in any order.
        let is_complete =
            after.servers.union(&after.balancers).chain(&after.builder).all(has_joined);
        after.own_certificate &= !after.domains.is_empty();
        if !exists || !is_complete || before.differences(&after).is_empty() {
            return Ok(());
        }
        let request = DocumentRequest {
            without_key: true,
            ..DocumentRequest::preview(after.clone(), generation)
        };
        let preview = client.replace_document(&after.name, &request).await?;
        if preview.overwrites && !self.dry_run {
            preview.differences.iter().for_each(|change| tell_line(&change.to_string()));
            return Err(outdated_file(generation));
        }
        Ok(())
    }

    fn check_removal(
        &self,
        grant: Option<&SiteGrant>,
        role: GroupRole,
    ) -> Result<(), CommandError> {
        let Some(grant) =
            grant.filter(|_| self.consent.yes && !self.allow_removal && !self.dry_run)
        else {
            return Ok(());
        };
        let domain = grant
            .domains
            .names
            .iter()
            .find(|name| role.has_domains && !self.document.domains.contains(name));
        let ports = grant
            .behind
            .as_ref()
            .zip(self.document.external_balancer())
            .filter(|(old, new)| role.serves && old.port != new.port);
        match domain.map(ToString::to_string).or(ports.map(|(old, _)| format!("port {}", old.port)))
        {
            Some(lost) => Err(CommandError::refused(format!(
                "the file would close {lost} here, and --yes alone takes nothing away. If that is right, add --allow-removal"
            ))),
            None => Ok(()),
        }
    }
}
