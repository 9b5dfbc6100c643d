//! `baton server prepare`: the preparation for a group, on the server itself.

use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::settings::SettingsView;
use baton_balancer::domains::SiteGrant;
use baton_base::id::GroupName;
use baton_provision::provisioning::external_balancer::ExternalBalancerSite;
use baton_provision::provisioning::{GroupBlueprint, GroupRole};
use baton_rollout::cluster::settings::definition::GroupKind;
use serde_json::json;

use crate::options::behind::BehindOptions;
use crate::options::domain::{DomainOptions, Merge};
use crate::options::shared::Shared;
use crate::provision::preparation::{self, Server, Yes};
use crate::provision::removal;
use crate::provision::settings::view_of;
use crate::ssh::mesh::{Mesh, Step};
use crate::terminal::output::{done, is_affirmed, tell_line};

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
    #[arg(long, ignore_case = true, value_parser = preparation::kinds())]
    kind: Option<GroupKind>,
    /// Port at which nginx serves a site [default: the one that the mesh has].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    #[command(flatten)]
    site: DomainOptions,
    #[command(flatten)]
    outer: BehindOptions,
    #[command(flatten)]
    consent: Yes,
    /// Delete what baton has made here for a removed group, or for a role that this server has lost, and list what stays.
    #[arg(long, conflicts_with_all = ["kind", "port", "domains", "lines"])]
    undo: bool,
}

pub async fn run(
    shared: &Shared,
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
        return super::roles::ForDocument {
            document,
            site,
            consent,
            allow_removal,
            keep_config,
            dry_run,
        }
        .run(shared)
        .await;
    };
    if undo {
        let doubt = match shared.data_dir.join("mesh").exists() {
            true => shared
                .client()
                .status()
                .await
                .is_ok_and(|status| removal::balances_unnamed(&status, &group))
                .then(|| format!("the balancer on this server still sends users to {group}")),
            false => Some(format!(
                "this server is in no mesh, so baton cannot tell whether it still serves {group}"
            )),
        };
        if let Some(doubt) = doubt
            && !consent.yes
            && !is_affirmed(&format!("{doubt}. Delete its sites?"))
        {
            return Err(CommandError::refused(format!("{doubt}. To delete its sites, add --yes")));
        }
        let kept = removal::undo_here(shared, &group, Default::default()).await?;
        done(
            shared.output,
            json!({"group": group, "kept": kept}),
            &removal::in_words("this server", &kept),
        );
        return Ok(Exit::Done);
    }
    let (mut known, mut role) = match kind {
        Some(kind) if port.is_some() || !kind.is_site() => Default::default(),
        None if site.are_given() || outer.are_given() => Default::default(),
        _ => from_mesh(shared, &group).await?,
    };
    let own = site.files.lines.read()?;
    let lines = match own.clone() {
        None if !known.lines.is_empty() => {
            let stored: Option<_> =
                Mesh::Here(shared.clone()).take(Step::StoredLines(group.clone())).await?;
            if stored.is_none() {
                tell_line(&format!(
                    "warning: this server cannot read the own lines of {group} before it is in the group. Add --lines, or repeat this command then"
                ));
            }
            stored
        }
        own => own,
    };
    let (granted, behind) = SiteGrant::load(&group)
        .map_err(CommandError::error)?
        .map(|it| (it.domains, it.behind))
        .unwrap_or_default();
    let outer = match outer.are_given() {
        true if site.are_given() => {
            return Err(CommandError::refused(
                "a server has either --domain or --behind for a group",
            ));
        }
        true => Some(outer.applied_to(behind.as_ref())?),
        false => None,
    };
    let domains = site.applied_to(&granted, Merge::Replace)?;
    role.serves |= kind.is_some() || outer.is_some();
    role.has_domains |= domains.is_some();
    (known.port, known.kind) = (port.or(known.port), kind.or(known.kind));
    (known.domains, known.behind) =
        (domains.unwrap_or(known.domains), outer.clone().unwrap_or(known.behind));
    let mut request = GroupBlueprint {
        settings: known,
        snippets: lines,
        certificate: site.bundle()?,
        ..GroupBlueprint::default()
    }
    .request(&group, role);
    request.outer =
        outer.map(|behind| ExternalBalancerSite { behind, groups: None }).or(request.outer);
    if !request.needs_provisioning() {
        return Err(CommandError::refused(format!(
            "{group} has no kind, and a plain process needs no preparation. Otherwise add --kind"
        )));
    }
    let here = Server {
        name: "this server".to_owned(),
        access: Mesh::Here(shared.clone()),
        reloads: true,
    };
    let changed = preparation::prepare(
        shared,
        vec![here],
        |_| request.clone(),
        consent.agreement(own.as_ref()),
    )
    .await?;
    done(
        shared.output,
        json!({"group": group, "changed": changed}),
        &format!(
            "this server can {} {group}",
            if request.kind.is_some() || request.outer.is_some() {
                "run"
            } else {
                "be a balancer of"
            }
        ),
    );
    Ok(Exit::Done)
}

/// Returns the group's definition, and the role of this server. One that has none yet is to run the service.
async fn from_mesh(
    shared: &Shared,
    group: &GroupName,
) -> Result<(SettingsView, GroupRole), CommandError> {
    let (settings, client) = (view_of(shared, group).await?.settings, shared.client());
    let own = client.status().await?.node.unwrap_or_default();
    let is_member = client
        .nodes()
        .await?
        .iter()
        .any(|node| node.name == own && node.groups.iter().any(|name| name == group.as_str()));
    let has_domains = settings.balancers.contains(&own) && settings.has_balancer_site();
    let serves = is_member || settings.servers.contains(&own) || !has_domains;
    if let Some(kind) = settings.kind.filter(|_| !serves) {
        tell_line(&format!(
            "note: this server is a balancer of {group}. If it is to run the service, too, add --kind {}",
            kind.name()
        ));
    }
    let builds = settings.builder == Some(own);
    Ok((settings, GroupRole { serves, has_domains, builds }))
}
