//! Submits a group change to the mesh, and waits for it to take effect.

use std::collections::BTreeSet;

use baton_api::context::user_name;
use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::request::AdminRequest;
use baton_api::settings::{SettingsRequest, SettingsView};
use baton_api::shell::suggest;
use baton_api::view::ServiceState;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_document::GroupDocument;
use baton_document::kind::GroupKind;
use baton_operations::preview::ChangePreview;
use baton_provision::document::{self, retry_conflicts};

use super::change::{ChangeProposal, ChangeSource, GroupChange, check_frontend};
use super::consent::join_names;
use super::restarts;
use crate::options::external_balancer::setup_instructions;
use crate::options::global::GlobalOptions;
use crate::provision::settings::{await_joined, await_serving, fetch_group};
use crate::provision::{balancers, proxy_trust};
use crate::terminal::output::{OutputFormat, eprint_line};

/// The result of a change that the mesh has applied.
pub struct AppliedChange {
    pub proposal: ChangeProposal,
    /// Settings before the change, or `None` if the group is new.
    pub previous_settings: Option<SettingsView>,
    /// Number of servers in service before the change.
    pub serving_before: Option<usize>,
    /// Messages to print for the admin.
    pub lines: Vec<String>,
}

impl GroupChange {
    /// Replaces the group's document, and waits until its servers and balancers have followed.
    pub async fn submit(&self, globals: &GlobalOptions) -> Result<AppliedChange, CommandError> {
        let (group, options, client) = (&self.group, &self.options, globals.client());
        let (view, proposal) = retry_conflicts(|| async {
            let (view, document) =
                tokio::join!(fetch_group(globals, group), client.document(group));
            let (view, DocumentView { document: before, generation, .. }) = (view.ok(), document?);
            let after = self.apply_to(&before)?;
            check_frontend(view.as_ref(), &before, &after)?;
            self.check_unchanged(&before, &after)?;
            Ok((view, self.replace_document(globals, before, after, generation).await?))
        })
        .await?;
        let (ChangeProposal { before, after, preview, .. }, mut messages) = (&proposal, Vec::new());
        if options.is_balancer_none() {
            client.forget_balancers(group, &AdminRequest { person: user_name() }).await?;
        }
        let layout = |document: &GroupDocument| {
            (document.port, document.second_port, document.persist.clone())
        };
        let daemons_reload = !preview.creates && layout(before) != layout(after);
        if daemons_reload {
            restarts::await_reloads(globals, group, &preview.silent).await?;
        }
        // No server may be drained before its replacements serve, even if this command repeats an
        // interrupted one.
        let must_await = |name: &&NodeName| {
            let state = view.as_ref().and_then(|view| view.states.get(name.as_str()));
            !before.servers.contains(name)
                || options.servers.contains(name)
                || (!preview.leaves.is_empty()
                    && preview.differences.is_empty()
                    && state != Some(&ServiceState::Quarantined))
        };
        let awaited_servers = Vec::from_iter(after.servers.iter().filter(must_await).cloned());
        if daemons_reload
            || !awaited_servers.is_empty()
            || matches!(self.source, ChangeSource::Create)
        {
            await_joined(globals, group, &awaited_servers).await?;
        }
        if matches!(self.source, ChangeSource::Create) && !options.vars().is_empty() {
            // `group create` never restarts a running service.
            client
                .change_settings(
                    group,
                    &SettingsRequest {
                        vars: options.vars(),
                        no_restart: true,
                        person: user_name(),
                        ..Default::default()
                    },
                )
                .await?;
        }
        let missing_balancers = view.as_ref().map_or_else(
            || after.balancers.clone(),
            |view| balancers::missing(view, &after.balancers),
        );
        let mut balancers_to_set_up = if self.is_file() {
            &missing_balancers | &(&after.balancers - &before.balancers)
        } else {
            // An earlier command may have added a balancer that had no nginx at the time.
            let is_new_site = after.site.default_server && !before.site.default_server;
            missing_balancers
                .into_iter()
                .filter(|_| is_new_site)
                .chain(options.balancers())
                .collect_set()
        };
        // A daemon would rewrite the site by itself, but only after this command has ended.
        if before.site.cdn != after.site.cdn
            && (after.site.default_server || !after.domains.is_empty())
        {
            balancers_to_set_up.extend(
                after.balancers.iter().filter(|name| !preview.silent.contains(*name)).cloned(),
            );
        }
        let balancers_to_set_up = Vec::from_iter(balancers_to_set_up);
        let has_frontend_change = !balancers_to_set_up.is_empty()
            || options.site.is_any_set()
            || before.served_domains() != after.served_domains()
            || before.site.default_server != after.site.default_server;
        if has_frontend_change && self.is_file() && preview.differences.is_empty() {
            // An unchanged file was not submitted, and so has started no check of the certificates.
            document::check_certificates(&globals.client(), group).await?;
        }
        if has_frontend_change
            || (!after.behind.is_empty() && (self.is_file() || options.affects_servers()))
        {
            messages = balancers::finish_setup(globals, group, &balancers_to_set_up).await?;
        }
        if !awaited_servers.is_empty() {
            messages.insert(0, await_serving(globals, group, &awaited_servers).await?);
        }
        if self.is_file() || options.affects_ports_or_paths() || options.affects_servers() {
            messages.extend(restarts::restart_servers(globals, &proposal).await?);
        }
        if !balancers_to_set_up.is_empty() {
            let restart_message = proxy_trust::restart_if_needed(
                globals,
                group,
                !after.balancers.is_subset(&before.balancers),
            )
            .await?;
            // The JSON result does not include these messages, so print them separately.
            restart_message
                .iter()
                .filter(|_| globals.output != OutputFormat::Text)
                .for_each(|line| eprint_line(line));
            messages.extend(restart_message);
        }
        messages.extend(
            self.hints(&proposal, view.as_ref().is_some_and(|view| view.version.is_some())),
        );
        Ok(AppliedChange {
            proposal,
            serving_before: view.as_ref().and_then(|view| view.serving),
            previous_settings: view.map(|view| view.settings),
            lines: messages,
        })
    }

    /// Refuses to overwrite what another admin has changed since this command showed its effect.
    fn check_unchanged(
        &self,
        before: &GroupDocument,
        after: &GroupDocument,
    ) -> Result<(), CommandError> {
        let Some(key) =
            self.seen.as_ref().and_then(|it| before.overwritten_keys(it, after).pop_first())
        else {
            return Ok(());
        };
        let message = format!(
            "someone has changed {key} of {} meanwhile, and the group keeps that value: {}",
            self.group,
            suggest(Fix::audit())
        );
        Err(CommandError { exit: Exit::Conflict, message })
    }

    async fn replace_document(
        &self,
        globals: &GlobalOptions,
        before: GroupDocument,
        after: GroupDocument,
        generation: u64,
    ) -> Result<ChangeProposal, CommandError> {
        let (client, group) = (globals.client(), &self.group);
        let service = match &self.source {
            ChangeSource::Set { service, .. } => service.clone(),
            ChangeSource::Create | ChangeSource::File(_) => None,
        };
        let request = |dry_run| DocumentRequest {
            dry_run,
            service: service.clone(),
            ..DocumentRequest::preview(after.clone(), generation)
        };
        // Preview first: a file may change nothing, and a site can move to a new port only on
        // servers that are provisioned for it.
        let moves_site = after.kind.is_some_and(GroupKind::is_site) && before.port != after.port;
        let mut warnings = Vec::new();
        if self.is_file() || moves_site {
            let mut preview = client.replace_document(group, &request(true)).await?;
            self.reword_warnings(&mut preview);
            if !preview.creates && preview.differences.is_empty() {
                return Ok(ChangeProposal { before, after, generation, preview });
            }
            let unprovisioned: BTreeSet<NodeName> = &preview.restarts - &preview.prepared;
            if moves_site && !unprovisioned.is_empty() {
                return Err(CommandError::refused(format!(
                    "the site of {group} is not prepared for the new port on {}. Run there: {}. If you have changed the site's file, add that `listen` yourself",
                    join_names(&unprovisioned),
                    suggest(Fix::prepare(group).option("--port", after.port.unwrap_or_default()))
                )));
            }
            warnings = preview.warnings;
        }
        let preview = client.replace_document(group, &request(false)).await?;
        let preview = ChangePreview { warnings, ..preview };
        Ok(ChangeProposal { before, after, generation, preview })
    }

    /// Returns the hints to print after the change. Warnings are printed at once.
    fn hints(
        &self,
        ChangeProposal { before, after, preview, .. }: &ChangeProposal,
        is_in_service: bool,
    ) -> Vec<String> {
        let group = &self.group;
        let mut hints = Vec::from_iter(
            preview
                .data
                .iter()
                .map(|(server, paths)| format!("data stays on {server}: {}", paths.join(", "))),
        );
        hints.extend(preview.leaves.intersection(&preview.adopted).map(|server| {
            format!(
                "the adopted unit on {server} runs on, without users. Stop and disable it there"
            )
        }));
        if matches!(self.source, ChangeSource::Set { .. })
            && !self.options.servers.is_empty()
            && !preview.joined.is_empty()
        {
            eprint_line(&format!(
                "warning: a token or node.toml keeps {} in {group}. To take such a server out, add it to --servers once, and then leave it out",
                join_names(&preview.joined)
            ));
        }
        let former_builder = before.builder.as_ref().filter(|_| before.builder != after.builder);
        hints.extend(former_builder.map(|name| {
            format!(
                "{name} keeps its key, which deploys to {group}. To revoke it: {}, and {}",
                suggest(Fix::list_keys()),
                suggest(Fix::remove_key("NAME"))
            )
        }));
        if self.options.builder.is_some() || before.builder != after.builder {
            hints.push(after.builder.as_ref().map_or_else(
                || format!("the servers of {group} build its releases"),
                |name| format!("{name} builds for {group}"),
            ));
        }
        if let Some(external_balancer) = after.external_balancer().filter(|_| {
            self.options.external_balancer.is_any_set()
                || before.external_balancer() != after.external_balancer()
        }) {
            let when = if is_in_service && before.behind.is_empty() {
                "before the next deployment, which closes the present port"
            } else {
                "now"
            };
            hints.push(format!("{when}: {}", setup_instructions(&external_balancer)));
        }
        if matches!(self.source, ChangeSource::Create)
            && self.options.is_balancer_none()
            && !before.balancers.is_empty()
        {
            hints.push(format!(
                "{group} keeps {}. To take a balancer out, name the others: {}",
                join_names(&before.balancers),
                suggest(Fix::set_group(group).option("--balancer", "SERVER"))
            ));
        }
        let has_site = after.has_balancer_site()
            || !after.behind.is_empty()
            || after.kind.is_some_and(GroupKind::is_site);
        if after.site.default_server && !before.site.default_server {
            hints.push(format!(
                "{} serves {group} by HTTP at port 80. For HTTPS: {}",
                join_names(&after.balancers),
                suggest(Fix::set_group(group).option("--domain", "DOMAIN"))
            ));
        }
        if before.site.provisioned() != after.site.provisioned()
            && after.site.provisioned() != Default::default()
            && (!has_site || (!after.has_balancer_site() && !after.balancers.is_empty()))
        {
            eprint_line(&format!(
                "warning: the site's settings reach only an nginx whose site baton writes, and {group} has neither --domain nor --behind. Set them in your own balancer"
            ));
        }
        hints
    }
}
