//! `baton group create`: defines a group in the mesh, so that no server needs a line for it.

use std::collections::BTreeMap;

use baton_api::caller::person;
use baton_api::exit::{Exit, Failed, Outcome};
use baton_api::request::ByPerson;
use baton_api::settings::{DefinitionRequest, SettingsRequest, SettingsView};
use baton_api::view::GroupView;
use baton_protocol::behind::Behind;
use baton_protocol::fleet::settings::definition::{Builder, Definition, GroupKind, Layout};
use baton_protocol::fleet::settings::lines::Lines;
use baton_protocol::id::{GroupName, NodeName};
use baton_protocol::level::Level;
use baton_provision::preparation::{Blueprint, Role};
use serde_json::json;

use super::builder;
use crate::laptop::relay::{self, Relay};
use crate::options::behind::{BehindOptions, next_step};
use crate::options::domain::{DomainOptions, Merge};
use crate::options::shared::Shared;
use crate::options::value::parse_item;
use crate::provision::balancers;
use crate::provision::lines::{self, LineSource};
use crate::provision::preparation::{self, Consent, Server};
use crate::provision::settings::{await_joined, await_serving, view_of, warn_of_effects};
use crate::ssh::destination;
use crate::ssh::mesh::Mesh;
use crate::terminal::output::{Format, done, tell_line};

/// Define a group for all its servers at once. Repeat the command to add to it.
///
/// A plain process needs nothing on its servers. For any other --kind, for --behind, and for the balancers of a --domain, the command logs in to them,
/// shows what it will install and write, and asks once. A value in a server's node.toml overrides that of the group.
///
/// Examples:
///
///   baton group create web --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example
///
///   baton group create web --servers web1,web2 --port 8000 --behind 10.0.0.0/24
///
///   baton group create wiki --kind php --servers web1,web2 --port 8001 --persist data --balancer lb1
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Name of the group.
    group: GroupName,
    /// Servers of the mesh that run the service, separated by commas.
    #[arg(long, alias = "server", value_name = "SERVER", value_delimiter = ',', value_parser = parse_item::<NodeName>)]
    servers: Vec<NodeName>,
    /// Server of the mesh whose nginx or HAProxy sends users to the group; separate several by commas. With none, the group does without a balancer that it has lost.
    #[arg(long = "balancer", value_name = "SERVER", value_delimiter = ',', value_parser = parse_item::<NodeName>)]
    balancers: Vec<NodeName>,
    /// Programs that run the releases, unless they are plain processes: nginx for a static site, nginx and PHP-FPM, or an engine for images.
    #[arg(long, ignore_case = true, value_parser = preparation::kinds())]
    kind: Option<GroupKind>,
    /// Server that builds the releases, so that those with users need not: one of the mesh, USER@HOST of a new one, or none. It gets the variables of builds, and a key that deploys to this group.
    #[arg(long, value_name = "SERVER", value_parser = destination)]
    builder: Option<String>,
    #[command(flatten)]
    site: DomainOptions,
    #[command(flatten)]
    outer: BehindOptions,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    options: Options,
}

/// Options of `create` and `set` that stand for keys of node.toml.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Port of the service, which baton.toml has as ${port}. It cannot change once the group is in service.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Port on which a new release starts beside the old one.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    second_port: Option<u16>,
    /// Further paths in the service's directory that outlast a release, and that it may write to, such as uploads. In a container, they lie in the image's WORKDIR, unless they begin with a slash.
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    persist: Vec<String>,
    /// Say that each server is meant to have its own files in the paths of --persist; `--separate-files=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    separate_files: Option<bool>,
    /// Further SQLite files or directories in the container whose data a deployment may discard, such as /app/cache.db; none revokes all.
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    disposable: Vec<String>,
    /// Value of the placeholder ${NAME} in baton.toml; may be given more than once. For secrets: baton env.
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = parse_var)]
    vars: Vec<(String, String)>,
}

fn parse_var(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

impl Options {
    /// Refuses a first `--second-port` behind a balancer that would send users to the idle slot.
    pub async fn check_second_port(
        &self,
        shared: &Shared,
        group: &GroupName,
    ) -> Result<(), Failed> {
        let is_harmful =
            |it: GroupView| it.settings.second_port.is_none() && it.front.checks_whole_servers;
        match self.second_port.is_some() && view_of(shared, group).await.is_ok_and(is_harmful) {
            true => Err(Failed::refused(format!(
                "the balancer of {group} checks whole servers, as Caddy does, and would send users to the idle slot. For two slots, let each server \
                 have its own nginx: baton group create {group} --behind ADDRESS_OF_THE_BALANCER. If it can check another path for each port, let it ask \
                 for /{group}:2 first"
            ))),
            false => Ok(()),
        }
    }

    /// Returns whether anything but `vars` is given.
    pub fn has_layout(&self) -> bool {
        self.port.is_some()
            || self.second_port.is_some()
            || !self.persist.is_empty()
            || self.separate_files.is_some()
            || !self.disposable.is_empty()
    }

    pub fn definition(&self) -> DefinitionRequest {
        let clean =
            |path: &String| path.trim().trim_start_matches("./").trim_end_matches('/').to_owned();
        let (port, second_port, persist) =
            (self.port, self.second_port, self.persist.iter().map(clean).collect());
        DefinitionRequest {
            port,
            second_port,
            persist,
            separate_files: self.separate_files,
            disposable: (!self.disposable.is_empty()).then(|| {
                let paths = self.disposable.iter().map(|path| path.trim().to_owned());
                paths.filter(|path| !path.eq_ignore_ascii_case(builder::NONE)).collect()
            }),
            person: person(),
            ..Default::default()
        }
    }

    pub fn vars(&self) -> BTreeMap<String, Option<String>> {
        self.vars.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect()
    }
}

impl Arguments {
    /// Returns the outer balancer that the group is to have, and gives the group a second port for it.
    fn behind(&mut self, before: &SettingsView) -> Result<Option<Behind>, Failed> {
        let Some(behind) = self.outer.applied_to(before.behind.as_ref())? else {
            return match before.behind {
                Some(_) => Err(Failed::refused(
                    "a group keeps its own nginx. For another kind of balancer, create another group",
                )),
                None => Ok(None),
            };
        };
        let port = self.options.port.or(before.port);
        if before.second_port.is_none() && self.options.second_port.is_none() {
            self.options.second_port = port.and_then(|it| it.checked_add(1));
        }
        let layout = Layout {
            port,
            second_port: self.options.second_port.or(before.second_port),
            kind: self.kind.or(before.kind),
            ..Layout::default()
        };
        let domains = self.site.applied_to(&before.domains, Merge::Add)?;
        if !self.balancers.is_empty() || !before.balancers.is_empty() {
            return Err(Failed::refused(
                "a group has either --balancer, which baton steers, or --behind",
            ));
        }
        let definition =
            Definition { layout, domains, behind: Some(behind), ..Definition::default() };
        definition.check_behind().map_err(Failed::refused)?;
        Ok(definition.behind)
    }

    /// Reads the files of `--lines`, on the machine at which the command was typed.
    async fn checked_lines(
        &mut self,
        shared: &Shared,
        mesh: &Mesh,
    ) -> Result<Option<Lines>, Failed> {
        let Some(lines) =
            (!relay::is_relayed()).then(|| self.site.lines.read()).transpose()?.flatten()
        else {
            return Ok(None);
        };
        let status = mesh.status().await?;
        let before =
            status.group(&self.group).map(|view| view.settings.clone()).unwrap_or_default();
        let (behind, domains) =
            (self.behind(&before)?, self.site.applied_to(&before.domains, Merge::Add)?);
        let settings = SettingsView {
            kind: self.kind.or(before.kind),
            behind,
            domains: domains.unwrap_or(before.domains),
            ..before
        };
        let source = LineSource { shared, mesh, status: &status, group: &self.group };
        source
            .check(&Blueprint { settings, ..Blueprint::default() }, &lines)
            .await
            .map(|()| Some(lines))
    }

    /// Refuses a balancer for a group that it could send nothing to.
    fn check_balancers(&self, exists: bool) -> Result<(), Failed> {
        match self.balancers.is_empty()
            || exists
            || self.options.port.is_some() && !self.servers.is_empty()
        {
            true => Ok(()),
            false => Err(Failed::refused(
                "a balancer needs servers and their port: add --servers and --port",
            )),
        }
    }
}

/// Prepares the servers of a group that has a kind. With `--kind`, these are all its servers, and otherwise those that it names.
/// Also prepares the balancers of a group with domains. Returns the name of a new builder.
async fn prepare(
    shared: &Shared,
    mesh: &Mesh,
    (arguments, lines): (&mut Arguments, Option<&Lines>),
) -> Result<Option<String>, Failed> {
    let status = mesh.status().await?;
    let before = status.group(&arguments.group).map(|it| it.settings.clone()).unwrap_or_default();
    let (behind, group) = (arguments.behind(&before)?, &arguments.group);
    let ports = before.behind.as_ref().zip(behind.as_ref()).map(|(old, new)| (old.port, new.port));
    if let Some((old, _)) = ports.filter(|(old, new)| {
        old != new && status.group(group).is_some_and(|it| it.version.is_some())
    }) {
        return Err(Failed::refused(format!(
            "{group} is in service, and all its servers would close port {old} at once. Create another group with the new port"
        )));
    }
    if let Some(watcher) = status
        .group(group)
        .and_then(|it| it.watchers.first())
        .filter(|_| behind.is_some() && before.behind.is_none())
    {
        return Err(Failed::refused(format!(
            "{group} has its balancer on {watcher}, and needs no --behind"
        )));
    }
    arguments.check_balancers(status.group(group).is_some())?;
    let fronted = arguments
        .site
        .balancers((shared, mesh), &status, (group, &arguments.balancers), Merge::Add)
        .await?;
    let (front, balancers) = fronted.unzip();
    let balancers = balancers.unwrap_or_default();
    let (kind, host) = (arguments.kind.or(before.kind), arguments.builder.as_deref());
    if kind.is_none() && host.is_none() && front.is_none() && behind.is_none() {
        return Ok(None);
    }
    let serves = |name: &String| {
        before.servers.contains(name) || arguments.servers.iter().any(|it| it.as_str() == name)
    };
    if let Some(port @ (80 | 443)) = arguments.options.port.or(before.port)
        && let Some(both) = balancers.iter().find(|it| serves(&it.name))
    {
        return Err(Failed::refused(format!(
            "nginx on {} needs port {port} for the domain. Give the service another one, such as --port 8000",
            both.name
        )));
    }
    // The mesh would refuse these, but only after the servers have been changed.
    if status.level.as_ref().is_none_or(|it| Level(it.mesh) < Level::FIFTH) {
        let option = if kind.is_some() {
            "--kind"
        } else if behind.is_some() {
            "--behind"
        } else {
            "--builder"
        };
        return Err(Failed::refused(format!(
            "{option} needs the features of baton 0.5 (level 5). Once all servers have that version: baton level raise"
        )));
    }
    let added = arguments.options.definition();
    let (port, second_port) =
        (added.port.or(before.port), added.second_port.or(before.second_port));
    let layout = Layout { port, second_port, persist: added.persist, kind, separate_files: None };
    layout.check().map_err(Failed::refused)?;
    let present = mesh
        .nodes()
        .await?
        .into_iter()
        .filter(|it| it.groups.iter().any(|it| it == group.as_str()));
    let present = Vec::from_iter(present.filter_map(|it| it.name.parse::<NodeName>().ok()));
    if kind.is_some() && before.port.is_some_and(|it| Some(it) != port) && !present.is_empty() {
        return Err(Failed::refused(format!(
            "the servers of {group} are prepared for their port. Create another group with the new one"
        )));
    }
    let mut names = arguments.servers.clone();
    names.extend(
        present.into_iter().filter(|_| arguments.kind.is_some() || arguments.outer.are_given()),
    );
    if lines.is_some() && (behind.is_some() || kind.is_some_and(GroupKind::is_site)) {
        names.extend(preparation::present_members(mesh, &status, group).await?);
    }
    names.sort();
    names.dedup();
    names.retain(|_| kind.is_some() || behind.is_some());
    let mut servers = preparation::members(shared, mesh, group, &names).await?;
    let host = host.or(before.builder.as_deref().filter(|_| arguments.kind.is_some()));
    let (mut builder, newcomer) = match host.filter(|it| *it != builder::NONE) {
        Some(host) => builder::enter(shared, mesh, group, host).await?,
        None => (None, None),
    };
    let of_front = Vec::from_iter(balancers.iter().map(|it| it.name.clone()));
    let add = |servers: &mut Vec<Server>, new: Server| {
        if servers.iter().all(|known| known.name != new.name) {
            servers.push(new);
        }
    };
    builder.iter().cloned().chain(balancers).for_each(|server| add(&mut servers, server));
    let groups = Some(status.groups.iter().filter_map(|it| it.name.parse().ok()).collect());
    let (domains, certificate) = front
        .map_or_else(|| (before.domains.clone(), None), |front| (front.domains, front.certificate));
    let settings = SettingsView { port, kind, behind, domains, ..before.clone() };
    let mut blueprint =
        Blueprint { settings, certificate, groups, lines: lines.cloned(), like: None };
    let mut agreement = arguments.consent.given.agreement(lines);
    let prepared =
        Role { serves: !names.is_empty(), has_domains: !of_front.is_empty(), builds: false };
    if lines.is_none() && !blueprint.line_parts(prepared).is_empty() {
        let source = LineSource { shared, mesh, status: &status, group };
        let serves = arguments.servers.iter().any(|name| !before.servers.contains(name.as_str()));
        let has_domains = of_front.iter().any(|name| !before.balancers.contains(name));
        let parts = blueprint.line_parts(Role { serves, has_domains, builds: false });
        let grows = status.group(group).is_some() && !parts.is_empty();
        blueprint.lines = if grows {
            source.for_newcomers(&parts, &agreement).await?
        } else {
            source.stored().await?
        };
    }
    let request = |server: &Server, builder: Option<&Server>| {
        let serves = names.iter().any(|name| name.as_str() == server.name);
        let builds = builder.is_some_and(|builder| builder.name == server.name);
        blueprint
            .request(group, Role { serves, builds, has_domains: of_front.contains(&server.name) })
    };
    if let Some(newcomer) = newcomer {
        let of_builder = [blueprint.request(group, Role { builds: true, ..Role::default() })];
        let members =
            servers.iter().map(|server| (server.clone(), request(server, None))).collect();
        agreement.ask_first(members, (&newcomer, &of_builder), None).await?;
        let joined = builder::admit(shared, mesh, newcomer).await?;
        add(&mut servers, joined.clone());
        builder = Some(joined);
    }
    preparation::prepare(shared, servers, |server| request(server, builder.as_ref()), agreement)
        .await?;
    let Some(builder) = builder.filter(|_| arguments.builder.is_some()) else { return Ok(None) };
    builder::authorize(shared, mesh, group, &builder).await?;
    Ok(Some(builder.name))
}

/// Prepares the servers, defines the group, and waits for its servers and its balancers.
pub async fn run(shared: &Shared, mut arguments: Arguments) -> Outcome {
    let does_without = arguments.balancers.iter().any(|it| it.as_str() == builder::NONE);
    arguments.balancers.retain(|it| it.as_str() != builder::NONE);
    let mesh = Mesh::of(shared)?;
    let (group, mut lines) =
        (arguments.group.clone(), arguments.checked_lines(shared, &mesh).await?);
    let name = match arguments.consent.prepares() {
        true => prepare(shared, &mesh, (&mut arguments, lines.as_ref())).await?,
        false => None,
    };
    // A new server is compared with the lines of the mesh. A new group can have them only once it exists.
    let mut store = async || match lines.is_some() && mesh.status().await?.group(&group).is_some() {
        true => lines::store(&mesh, &group, lines.take().unwrap_or_default()).await,
        false => Ok(()),
    };
    store().await?;
    let builder = name.or_else(|| arguments.builder.clone());
    let outcome = define(shared, &mesh, arguments, builder, does_without).await;
    let stored = store().await;
    outcome.and_then(|exit| stored.map(|()| exit))
}

async fn define(
    shared: &Shared,
    mesh: &Mesh,
    mut arguments: Arguments,
    builder: Option<String>,
    does_without: bool,
) -> Outcome {
    if let Mesh::There(server) = mesh {
        return Relay::typed()?.with_option("--builder", builder.as_deref()).run(server).await;
    }
    let before = view_of(shared, &arguments.group).await.ok().map(|it| it.settings);
    arguments.check_balancers(before.is_some())?;
    let behind = arguments.behind(&before.clone().unwrap_or_default())?;
    if behind.is_none() && arguments.balancers.is_empty() {
        arguments.options.check_second_port(shared, &arguments.group).await?;
    }
    let Arguments { group, servers, balancers, kind, site, outer, options, .. } = arguments;
    let builder = match builder.as_deref() {
        Some(builder::NONE) => Some(Builder::Any),
        Some(name) => Some(Builder::Server(name.parse().map_err(Failed::refused)?)),
        None => None,
    };
    let client = shared.client();
    if does_without {
        client.forget_balancers(&group, &ByPerson { person: person() }).await?;
    }
    let request = DefinitionRequest {
        servers: servers.clone(),
        balancers: balancers.clone(),
        builder: builder.clone(),
        kind,
        behind: behind.clone().filter(|_| outer.are_given()),
        domains: site.applied_to(&before.clone().unwrap_or_default().domains, Merge::Add)?,
        ..options.definition()
    };
    client.define_group(&group, &request).await?;
    if before.is_some() && (!options.persist.is_empty() || outer.are_given()) {
        // Servers that are in the group already start again, and only then know the new paths and ports.
        tokio::time::sleep(super::RELOADED_AFTER).await;
    }
    await_joined(shared, &group, &servers).await?;
    if !options.vars.is_empty() {
        // The command creates, and restarts no service that runs.
        let request = SettingsRequest {
            vars: options.vars(),
            no_restart: true,
            person: person(),
            ..Default::default()
        };
        client.change_settings(&group, &request).await?;
    }
    let mut lines = Vec::new();
    if !balancers.is_empty() || site.are_given() || behind.is_some() {
        lines = balancers::finish(shared, &group, &balancers).await?;
    }
    if !servers.is_empty() {
        lines.insert(0, await_serving(shared, &group, &servers).await?);
    }
    if !balancers.is_empty() {
        let is_new = |balancer: &NodeName| {
            before.as_ref().is_none_or(|before| !before.balancers.contains(balancer.as_str()))
        };
        let restart =
            crate::provision::proxies::apply(shared, &group, balancers.iter().any(is_new)).await?;
        // JSON has none of the lines.
        restart.iter().filter(|_| shared.output != Format::Text).for_each(|line| tell_line(line));
        lines.extend(restart);
    }
    let view = view_of(shared, &group).await?;
    let former = before
        .as_ref()
        .and_then(|it| it.builder.as_ref())
        .filter(|it| view.settings.builder.as_ref() != Some(it));
    lines.extend(former.map(|it| format!("{it} keeps its key, which deploys to {group}. To revoke it: baton key list, and baton key remove")));
    lines.extend(builder.map(|it| match it {
        Builder::Server(name) => format!("{name} builds for {group}"),
        Builder::Any => format!("the servers of {group} build its releases"),
    }));
    if let Some(behind) = behind.filter(|_| outer.are_given()) {
        let when = if view.version.is_some() && before.as_ref().is_none_or(|it| it.behind.is_none())
        {
            "before the next deployment, which closes the present port"
        } else {
            "now"
        };
        lines.push(format!("{when}: {}", next_step(&behind)));
    }
    warn_of_effects(shared, &group).await;
    if view.members == 0 {
        lines.push(format!(
            "{group} has no server yet. To add one: baton server add HOST -g {group}"
        ));
    } else if view.version.is_none() {
        lines.push(format!("next: baton env import -g {group} <FILE, if the service has secrets. Then, in its directory: baton deploy -g {group}"));
    } else if !view.settings.pending.is_empty() || !options.persist.is_empty() {
        lines.push(format!("new vars and paths of persist hold from the next deployment on, or now: baton restart -g {group}"));
    } else if lines.is_empty() {
        lines.push(format!("{group} is defined"));
    }
    let changed = before.as_ref() != Some(&view.settings);
    done(
        shared.output,
        json!({"group": group, "changed": changed, "settings": view.settings, "certificates": view.front.certificates}),
        &lines.join("\n"),
    );
    Ok(Exit::Done)
}
