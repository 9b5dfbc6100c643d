//! `baton server prepare --file`: provisions this server for the roles that a group's document
//! assigns to it. It is meant for Ansible, Puppet and Chef.

use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::settings::SettingsView;
use baton_api::shell::suggest;
use baton_balancer::domains::SiteGrant;
use baton_base::id::NodeName;
use baton_document::GroupDocument;
use baton_provision::provisioning::undo::RemainingRoles;
use baton_provision::provisioning::{GroupBlueprint, GroupRole, ProvisionRequest};
use serde_json::json;

use crate::options::document::outdated_file_error;
use crate::options::domain::DomainOptions;
use crate::options::global::GlobalOptions;
use crate::provision::removal::{describe_kept, local_roles, undo_local};
use crate::provision::root;
use crate::provision::servers::{self, ConfirmOptions, ProvisionTarget};
use crate::provision::settings::await_joined;
use crate::terminal::output::{eprint_line, print_done};

pub struct PrepareFromFile {
    pub document: GroupDocument,
    pub site: DomainOptions,
    pub consent: ConfirmOptions,
    pub allow_removal: bool,
    pub keep_config: bool,
    pub dry_run: bool,
}

impl PrepareFromFile {
    pub async fn run(self, globals: &GlobalOptions) -> CommandResult {
        let (Self { document, site, .. }, group) = (&self, &self.document.name);
        site.check_matches_document(document)?;
        // The same Ansible run may have just restarted the daemon.
        await_joined(globals, group, &[]).await?;
        let (status, current_roles) =
            (globals.client().status().await?, local_roles(globals, group).await?);
        let local_name: NodeName =
            status.node.as_deref().unwrap_or_default().parse().map_err(CommandError::error)?;
        let role = GroupRole {
            serves: document.servers.contains(&local_name)
                || current_roles.is_some_and(|roles| roles.service),
            has_domains: document.balancers.contains(&local_name),
            builds: document.builder.as_ref() == Some(&local_name),
        };
        // The grant records which domains or external balancer root has allowed for the group on
        // this server.
        let (grant, snippets) =
            (SiteGrant::load(group).map_err(CommandError::error)?, site.files.lines.read()?);
        self.check_removal(grant.as_ref(), role)?;
        self.check_change(globals).await?;
        let confirmation =
            self.consent.confirmation(snippets.as_ref()).accepting(&document.activation());
        let blueprint = GroupBlueprint {
            settings: SettingsView::for_provisioning(document),
            snippets,
            certificate: site.read_certificate()?,
            takes_domains: self.allow_removal
                && status.group(group).is_some_and(|view| view.version.is_some()),
            ..GroupBlueprint::default()
        };
        let has_snippets = status.group(group).is_some_and(|view| !view.settings.lines.is_empty());
        if has_snippets
            && blueprint.snippets.is_none()
            && !blueprint.snippet_targets(role).is_empty()
        {
            eprint_line(&format!(
                "warning: {group} has lines of your own, which this command writes only with --lines DIRECTORY. For servers that lack them: {}",
                suggest(Fix::doctor())
            ));
        }
        let desired_roles = RemainingRoles {
            service: role.serves,
            frontend: role.has_domains || (role.serves && !document.behind.is_empty()),
            builds: role.builds,
        };
        let has_site = baton_host::site::include_path(group, "rules").exists()
            && baton_host::site::nginx_file(group).exists();
        // Whether this server still has a site for a role that it has lost.
        let has_leftovers = current_roles.is_some_and(|roles| {
            (grant.is_some() && !desired_roles.frontend && !roles.frontend)
                || (has_site && !desired_roles.service)
        });
        let request = ProvisionRequest {
            is_config_read_only: self.keep_config,
            ..blueprint.request(group, role)
        };
        if self.dry_run {
            let mut plan = root::plan(globals, request).await?;
            plan.changes.extend(
                has_leftovers.then(|| format!("remove the site that {group} no longer has here")),
            );
            let message =
                [plan.changes.as_slice(), &["nothing was changed".to_owned()]].concat().join("\n");
            print_done(
                globals.output,
                json!({"group": group, "changed": !plan.changes.is_empty(), "changes": plan.changes}),
                &message,
            );
            return Ok(Exit::Done);
        }
        // A daemon that reloads with the group's table joins the group. A new server must not do
        // that yet: it joins when the group change that names it is submitted.
        let server = ProvisionTarget {
            name: local_name.to_string(),
            access: globals.clone(),
            needs_reload: current_roles.is_some_and(|roles| roles.service) || role.builds,
        };
        let changed =
            servers::provision(globals, vec![server], |_| request.clone(), confirmation).await?;
        if has_leftovers {
            eprint_line(&describe_kept(
                local_name.as_str(),
                &undo_local(globals, group, desired_roles).await?,
            ));
        }
        let state = if role.serves || role.has_domains || role.builds {
            "is prepared for"
        } else {
            "has no role in"
        };
        print_done(
            globals.output,
            json!({"group": group, "changed": changed || has_leftovers}),
            &format!("{local_name} {state} {group}"),
        );
        Ok(Exit::Done)
    }

    /// Rejects a file that `group apply` would reject later, before it changes this server.
    async fn check_change(&self, globals: &GlobalOptions) -> Result<(), CommandError> {
        let (client, mut after) = (globals.client(), self.document.clone());
        let DocumentView { exists, generation, document: before } =
            client.document(&after.name).await?;
        let nodes = client.nodes().await?;
        let has_joined = |name: &NodeName| nodes.iter().any(|node| node.name == name.as_str());
        // Puppet and Chef set up the servers in any order, so some may not have joined the mesh
        // yet.
        let have_all_joined =
            after.servers.union(&after.balancers).chain(&after.builder).all(has_joined);
        after.own_certificate &= !after.domains.is_empty();
        if !exists || !have_all_joined || before.differences(&after).is_empty() {
            return Ok(());
        }
        let request = DocumentRequest {
            without_key: true,
            ..DocumentRequest::preview(after.clone(), generation)
        };
        let preview = client.replace_document(&after.name, &request).await?;
        if preview.overwrites && !self.dry_run {
            preview.differences.iter().for_each(|change| eprint_line(&change.to_string()));
            return Err(outdated_file_error(generation));
        }
        Ok(())
    }

    /// With `--yes`, rejects a file that would close a domain or a port here, unless
    /// `--allow-removal` is given.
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
        let removed_domain = grant
            .domains
            .names
            .iter()
            .find(|name| role.has_domains && !self.document.domains.contains(name));
        let changed_port = grant
            .external_balancer
            .as_ref()
            .zip(self.document.external_balancer())
            .filter(|(old, new)| role.serves && old.port != new.port);
        match removed_domain
            .map(ToString::to_string)
            .or(changed_port.map(|(old, _)| format!("port {}", old.port)))
        {
            Some(removed_item) => Err(CommandError::refused(format!(
                "the file would close {removed_item} here, and --yes alone takes nothing away. If that is right, add --allow-removal"
            ))),
            None => Ok(()),
        }
    }
}
