//! `baton server prepare`: provisions the local server for a group, or undoes that with `--undo`.

use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::settings::SettingsView;
use baton_balancer::domains::SiteGrant;
use baton_base::id::GroupName;
use baton_document::kind::GroupKind;
use baton_provision::provisioning::external_balancer::ExternalBalancerSite;
use baton_provision::provisioning::{GroupBlueprint, GroupRole};
use serde_json::json;

use crate::options::domain::{DomainOptions, ListMerge};
use crate::options::external_balancer::ExternalBalancerOptions;
use crate::options::global::GlobalOptions;
use crate::provision::removal;
use crate::provision::root;
use crate::provision::servers::{self, ConfirmOptions, ProvisionTarget};
use crate::provision::settings::fetch_group;
use crate::terminal::output::{confirm_explicitly, eprint_line, print_done};

/// Prepare this server for a group of containers, a static site or PHP, for an outer balancer, or as the balancer for its domains.
///
/// `baton group create` and `baton server add` do the same over ssh. This command is for Ansible and cloud-init, and needs no mesh if it
/// has --kind and --port, --behind or --domain. It shows its changes, and loses no file of yours. The paths in its options are those of this server.
///
/// Example:  baton server prepare -g web --kind php --port 8000 --yes
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Group that this server is to run.
    #[arg(short, long, required_unless_present = "file")]
    group: Option<GroupName>,
    /// File of a group, as baton group apply takes it, or - for standard input. This server is prepared for the roles that it has there.
    #[arg(long, conflicts_with_all = ["group", "kind", "port", "domains", "behind", "front_port", "undo"])]
    file: Option<PathBuf>,
    /// Only show the changes for that file. With -o json, `changed` says whether there are any.
    #[arg(long, requires = "file")]
    dry_run: bool,
    /// Let that file also close a domain or a port here, or take a domain from another group.
    #[arg(long, requires = "file")]
    allow_removal: bool,
    /// Name the keys that node.toml lacks for that file, and do not add them, because another tool writes it.
    #[arg(long, requires = "file")]
    keep_config: bool,
    /// Kind of the group [default: the one that the mesh has].
    #[arg(long, ignore_case = true, value_parser = servers::kind_parser())]
    kind: Option<GroupKind>,
    /// Port at which nginx serves a site [default: the one that the mesh has].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    #[command(flatten)]
    site: DomainOptions,
    #[command(flatten)]
    outer: ExternalBalancerOptions,
    #[command(flatten)]
    consent: ConfirmOptions,
    /// Delete what baton has made here for a removed group, or for a role that this server has lost, and list what stays.
    #[arg(long, conflicts_with_all = ["kind", "port", "domains", "lines"])]
    undo: bool,
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments {
        group,
        file,
        dry_run,
        allow_removal,
        keep_config,
        kind,
        port,
        site,
        outer,
        consent,
        undo,
    }: Arguments,
) -> CommandResult {
    if !rustix::process::geteuid().is_root() {
        return Err(CommandError::refused(
            "this changes the server, and needs root: run it with sudo",
        ));
    }
    let Some(group) = group else {
        let document = crate::options::document::read(&file.unwrap_or_default())?;
        return super::prepare_from_file::PrepareFromFile {
            document,
            site,
            consent,
            allow_removal,
            keep_config,
            dry_run,
        }
        .run(globals)
        .await;
    };
    if undo {
        let warning = match globals.data_dir.join("mesh").exists() {
            true => globals
                .client()
                .status()
                .await
                .is_ok_and(|status| removal::is_unlisted_balancer(&status, &group))
                .then(|| format!("the balancer on this server still sends users to {group}")),
            false => Some(format!(
                "this server is in no mesh, so baton cannot tell whether it still serves {group}"
            )),
        };
        if let Some(warning) = warning
            && !consent.yes
            && !confirm_explicitly(&format!("{warning}. Delete its sites?"))
        {
            return Err(CommandError::refused(format!(
                "{warning}. To delete its sites, add --yes"
            )));
        }
        let kept_items = removal::undo_local(globals, &group, Default::default()).await?;
        print_done(
            globals.output,
            json!({"group": group, "kept": kept_items}),
            &removal::describe_kept("this server", &kept_items),
        );
        return Ok(Exit::Done);
    }
    // Query the mesh only if the options do not describe the group fully.
    let (mut settings, mut role) = match kind {
        Some(kind) if port.is_some() || !kind.is_site() => Default::default(),
        None if site.is_any_set() || outer.is_any_set() => Default::default(),
        _ => query_settings_and_role(globals, &group).await?,
    };
    let given_snippets = site.files.lines.read()?;
    let snippets = match given_snippets.clone() {
        None if !settings.lines.is_empty() => {
            let stored_snippets = root::stored_snippets(globals, group.clone()).await?;
            if stored_snippets.is_none() {
                eprint_line(&format!(
                    "warning: this server cannot read your own lines for {group} before it is in the group. Add --lines, or repeat this command then"
                ));
            }
            stored_snippets
        }
        snippets => snippets,
    };
    // The grant records which domains or external balancer root has allowed for the group on this
    // server.
    let (granted_domains, granted_balancer) = SiteGrant::load(&group)
        .map_err(CommandError::error)?
        .map(|it| (it.domains, it.external_balancer))
        .unwrap_or_default();
    let external_balancer = match outer.is_any_set() {
        true if site.is_any_set() => {
            return Err(CommandError::refused(
                "a server has either --domain or --behind for a group",
            ));
        }
        true => Some(outer.apply_to(granted_balancer.as_ref())?),
        false => None,
    };
    let domains = site.apply_to(&granted_domains, ListMerge::Replace)?;
    role.serves |= kind.is_some() || external_balancer.is_some();
    role.has_domains |= domains.is_some();
    (settings.port, settings.kind) = (port.or(settings.port), kind.or(settings.kind));
    (settings.domains, settings.behind) =
        (domains.unwrap_or(settings.domains), external_balancer.clone().unwrap_or(settings.behind));
    let mut request = GroupBlueprint {
        settings,
        snippets,
        certificate: site.read_certificate()?,
        ..GroupBlueprint::default()
    }
    .request(&group, role);
    request.external_site = external_balancer
        .map(|behind| ExternalBalancerSite { balancer: behind, groups: None })
        .or(request.external_site);
    if !request.needs_provisioning() {
        return Err(CommandError::refused(format!(
            "{group} has no kind, and a plain process needs no preparation. Otherwise add --kind"
        )));
    }
    let local_target = ProvisionTarget {
        name: "this server".to_owned(),
        access: globals.clone(),
        needs_reload: true,
    };
    let changed = servers::provision(
        globals,
        vec![local_target],
        |_| request.clone(),
        consent.confirmation(given_snippets.as_ref()),
    )
    .await?;
    print_done(
        globals.output,
        json!({"group": group, "changed": changed}),
        &format!(
            "this server can {} {group}",
            if request.kind.is_some()
                || request.external_site.is_some()
                || request.activation.is_some()
            {
                "run"
            } else {
                "be a balancer of"
            }
        ),
    );
    Ok(Exit::Done)
}

/// Returns the group's settings and this server's role, from the mesh. A server without a role is
/// assumed to run the service.
async fn query_settings_and_role(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<(SettingsView, GroupRole), CommandError> {
    let (settings, client) = (fetch_group(globals, group).await?.settings, globals.client());
    let local_name = client.status().await?.node.unwrap_or_default();
    let is_member = client.nodes().await?.iter().any(|node| {
        node.name == local_name && node.groups.iter().any(|name| name == group.as_str())
    });
    let has_domains = settings.balancers.contains(&local_name) && settings.has_balancer_site();
    let serves = is_member || settings.servers.contains(&local_name) || !has_domains;
    if let Some(kind) = settings.kind.filter(|_| !serves) {
        eprint_line(&format!(
            "note: this server is a balancer of {group}. If it is to run the service, too, add --kind {}",
            kind.name()
        ));
    }
    let builds = settings.builder == Some(local_name);
    Ok((settings, GroupRole { serves, has_domains, builds }))
}
