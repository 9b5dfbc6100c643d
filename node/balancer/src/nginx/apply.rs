//! `baton lb nginx`: writes a group's nginx files, and hands them over to the local node, which
//! then keeps them up to date.

use std::net::SocketAddr;
use std::path::PathBuf;

use baton_agent::server_list::ServerList;
use baton_base::id::GroupName;
use baton_document::policy::RolloutStrategy;
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};

use super::binary::{self, NginxBinary};
use super::controller::test_or_regenerate;
use super::cookie::{Binding, CookieNeed};
use super::files::{
    GroupFiles, GroupPaths, first_agent_address, generated_upstream_name, parse_servers,
};
use super::group::NginxGroup;
use super::layout::{self, GroupLayout};
use super::lint::ConfigLinter;
use super::probe::UpstreamStates;
use super::site_template::FileSources;
use super::syntax::{self, ConfigFiles, Directive};
use super::takeover::{self, MemberLine, UpstreamTakeover};
use super::workers::NginxWorkers;
use crate::address_probe;
use crate::domains::{ManagedSite, SiteGrant, own_lines};
use crate::haproxy_config::handover::server_list_from_view;
use crate::haproxy_config::managed_upstream::{self, ManagedUpstream};
use crate::haproxy_config::{
    self, BalancerApplyReport, HostResolver, node_setup, resolver, resolver_with_nodes,
};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::view::{BalancerView, NodeView};
use baton_host::config::{self, BalancerKind};
use baton_host::nginx::custom_directives::CustomDirectives;

/// Options of `baton lb nginx`.
pub struct NginxRequest {
    pub group: GroupName,
    /// Existing upstream to take over.
    pub upstream: Option<String>,
    /// Whether users get no cookie.
    pub no_cookie: bool,
    /// Whether to add missing includes to the admin's own sites.
    pub edits_sites: bool,
}

/// What `--apply` would write, with the inputs from which it was computed.
struct PlannedChange {
    binary: NginxBinary,
    texts: ConfigFiles,
    view: BalancerView,
    managed: ManagedUpstream,
    /// Files that differ, with their old and new texts.
    changed_files: Vec<(PathBuf, String, String)>,
    /// Files to write, in order.
    write_steps: Vec<(PathBuf, String)>,
    warnings: Vec<String>,
}

/// Returns how [`apply`] would change the files of nginx.
pub async fn diff(context: &ClientContext, request: &NginxRequest) -> Result<String, CommandError> {
    let PlannedChange { changed_files: files, warnings, .. } =
        PlannedChange::plan(context, request).await?;
    warnings.iter().for_each(|warning| context.console.warn(&format!("warning: {warning}")));
    let lines = |(path, old, new): &(PathBuf, String, String)| {
        format!("{}:\n{}", path.display(), haproxy_config::files::diff(old, new))
    };
    Ok(if files.is_empty() {
        "no change".to_owned()
    } else {
        Vec::from_iter(files.iter().map(lines)).join("\n")
    })
}

/// Writes the files, reloads nginx, and makes the node control nginx.
pub async fn apply(
    context: &ClientContext,
    request: &NginxRequest,
) -> Result<BalancerApplyReport, CommandError> {
    let (group, data_dir, paths) =
        (&request.group, &context.data_dir, GroupPaths::for_group(&request.group));
    let store_error = |error| CommandError::error(format!("{}: {error}", data_dir.display()));
    let was_regenerated = regenerate_if_rejected(context, group).await?;
    let lock = managed_upstream::lock(data_dir).map_err(store_error)?;
    let PlannedChange {
        binary: nginx_binary,
        texts,
        view,
        managed: record,
        changed_files: files,
        write_steps: steps,
        mut warnings,
    } = PlannedChange::plan(context, request).await?;
    if view.balancer.is_none() && !node_setup::can_configure_node(context) {
        return Err(CommandError::refused(format!(
            "only the daemon can drain servers in nginx. Write nginx = [\"{group}\"] under [balancer] in its configuration, restart it, and \
             repeat this command. Nothing was changed"
        )));
    }
    let workers = NginxWorkers::find(&nginx_binary.pid_file(&texts));
    let outcome_text = if was_regenerated {
        "It has written its files anew, so that nginx can start"
    } else {
        "Nothing was changed"
    };
    let workers = workers.map_err(|reason| {
        CommandError::refused(format!("{reason}, and baton does not start it. {outcome_text}"))
    })?;
    super::access_log::create(&paths.log)
        .map_err(|error| CommandError::error(format!("{}: {error}", paths.log.display())))?;
    let check_file_is_loaded = |texts: &ConfigFiles| {
        match texts.iter().any(|(file, _)| *file == paths.http) {
        true => Ok(()),
        false => Err("nginx does not read baton's file. Add to the beginning of its block http: include /etc/nginx/conf.d/*.conf;".to_owned()),
    }
    };
    let changed = was_regenerated || !files.is_empty();
    let texts = nginx_binary
        .apply(&steps, check_file_is_loaded)
        .map_err(|reason| CommandError::refused(format!("{reason}\nNothing was changed")))?;
    record.store(data_dir, group).map_err(store_error)?;
    if changed {
        workers.reload().await.map_err(CommandError::error)?;
    }
    drop(lock);
    node_setup::configure_node(context, |text| config::edit::with_nginx(text, group)).await?;
    node_setup::wait_until_seen(&context.client, &view).await?;
    node_setup::wait_until_reported(&context.client, group).await?;

    let (config, default_log) = (&syntax::parse(&texts), nginx_binary.default_log());
    let (layout, list) = (&GroupLayout::from_config(config, &paths, default_log), &record.list);
    let has_cookie = !request.no_cookie;
    let lookup = &resolver_with_nodes(&context.client.nodes().await?);
    let linter =
        ConfigLinter { config, paths: &paths, layout, list, lookup, default_log, has_cookie };
    let next_step_hint =
        layout.upstream.as_ref().map(|upstream| linter.unused_upstream_hint(upstream));
    let backend = record.backend;
    let mut message = format!(
        "nginx has the servers of {group} in the upstream {backend}, and baton keeps them up to date"
    );
    for config_warning in linter.warnings() {
        let is_next_step_hint = next_step_hint.as_ref() == Some(&config_warning);
        let BalancerConfigWarning { impact: effect, problem, fix } = config_warning;
        match effect {
            // The hint to add the include is a next step, and not a warning.
            ConfigImpact::Unused if view.is_http2 => {
                message +=
                    &format!("\nFor gRPC, write in a location of your site:  grpc_pass {backend};")
            }
            ConfigImpact::Unused if is_next_step_hint => message += &format!("\nnext, {fix}"),
            _ if effect == ConfigImpact::Unused
                || effect.matters(view.has_process, view.strategy == RolloutStrategy::Canary) =>
            {
                warnings.push(format!("{problem}\n    {fix}"))
            }
            _ => {}
        }
    }
    message.extend(warnings.iter().map(|warning| format!("\nwarning: {warning}")));
    Ok(BalancerApplyReport { backend, changed, used: layout.is_used, warnings, message })
}

/// Regenerates baton's files if nginx rejects its configuration. Returns whether that was
/// necessary, and fails if it does not help.
async fn regenerate_if_rejected(
    context: &ClientContext,
    name: &GroupName,
) -> Result<bool, CommandError> {
    let binary = NginxBinary::find().map_err(CommandError::refused)?;
    if binary.test().is_ok() {
        return Ok(false);
    }
    let mut group = NginxGroup::new(name);
    group.probe_servers(&context.data_dir).await;
    test_or_regenerate(&binary, &[group], &context.data_dir)
        .map(|_| true)
        .map_err(CommandError::refused)
}

impl PlannedChange {
    async fn plan(context: &ClientContext, request: &NginxRequest) -> Result<Self, CommandError> {
        let (group, paths) = (&request.group, GroupPaths::for_group(&request.group));
        let (mut view, nodes) =
            (context.client.balancer(group).await?, context.client.nodes().await?);
        node_setup::check_kind(&view, BalancerKind::Nginx)?;
        let binary = NginxBinary::find().map_err(CommandError::refused)?;
        let texts = binary.test().map_err(CommandError::refused)?;
        let config = syntax::parse(&texts);
        let mut layout = GroupLayout::from_config(&config, &paths, binary.default_log());
        let text_of = |path: &PathBuf| {
            binary::read(path).map(Option::unwrap_or_default).map_err(CommandError::error)
        };
        let (announced_servers, node_resolver) =
            (server_list_from_view(&view, &nodes), resolver_with_nodes(&nodes));
        let grant = SiteGrant::load(group).map_err(CommandError::error)?;
        let custom_upstream = match grant.as_ref().is_some_and(|it| it.external_balancer.is_some())
        {
            true => None,
            false => choose_upstream(&config, &layout, request, &announced_servers, &node_resolver)
                .map_err(CommandError::refused)?,
        };
        let members = custom_upstream
            .map(|upstream| takeover::members(upstream, &announced_servers, &node_resolver))
            .unwrap_or_default();
        let on_disk = parse_servers(&text_of(&paths.servers)?);
        let mut states = UpstreamStates::from_servers(&on_disk);
        choose_addresses(&mut view, &nodes, &members, &mut states).await;
        let list = server_list_from_view(&view, &nodes);
        check_list(&view, &list).map_err(CommandError::refused)?;
        let old_record = ManagedUpstream::load(&context.data_dir, group).ok().flatten();
        let is_shared =
            old_record.as_ref().is_some_and(|it| it.is_shared) || (view.watched && !view.read_here);
        let has_affinity = old_record.as_ref().is_some_and(|managed| managed.has_affinity);
        let maintenance = old_record.as_ref().and_then(|managed| managed.maintenance);
        let site = old_record.as_ref().and_then(|it| it.site.clone());
        let site = match grant {
            Some(grant) => {
                Some(site.unwrap_or_else(|| ManagedSite::empty(&grant)).with_grant(group, &grant))
            }
            None => site,
        };
        states.probe_all(group, &list, is_shared).await;

        let (mut backend, mut file, mut takeover) =
            (generated_upstream_name(group), paths.http.clone(), UpstreamTakeover::default());
        if let Some(upstream_name) = &layout.upstream {
            backend.clone_from(upstream_name);
            (takeover.server_options, takeover.hash_weights) =
                old_record.map(|it| (it.server_options, it.hash_weights)).unwrap_or_default();
        } else if let Some(upstream) = custom_upstream {
            if states.desired().values().all(|(_, weight)| weight.is_none()) {
                return Err(CommandError::refused(format!(
                    "no server of {group} says that its service is ready, so the upstream {} would serve nobody. Adopt or deploy the \
                     service first. Nothing was changed",
                    upstream.word(1)
                )));
            }
            takeover = takeover::plan(&texts, upstream, &members, &paths.servers);
            (backend, file) = (upstream.word(1).to_owned(), upstream.file.to_owned());
            layout.method = layout::balancing_method(upstream).map(|it| it.word(0).to_owned());
        }
        let UpstreamTakeover {
            files: mut custom_files,
            server_options,
            hash_weights: shares,
            warnings,
        } = takeover;
        let cookie_need = match request.no_cookie {
            true => CookieNeed::None,
            false => CookieNeed::None.next(has_affinity, &states.serving()),
        };
        let generated = GroupFiles {
            group,
            upstream: &backend,
            server_options: &server_options,
            hash_weights: &shares,
            in_maintenance: maintenance.is_some(),
            binding: Binding::choose(cookie_need, &layout, binary.has_userid()),
            layout: &layout,
            servers: &states.for_disk(&on_disk),
            site: site.as_ref(),
            health: super::HealthSource { agent: first_agent_address(&list), is_drained: false },
            snippets: &CustomDirectives::read(&own_lines(group)),
            file_sources: &FileSources::new(),
        };
        if request.edits_sites {
            let new_texts =
                overlay(texts.clone(), [generated.render_all(), custom_files.clone()].concat());
            let (config, default_log) = (&syntax::parse(&new_texts), binary.default_log());
            let (layout, has_cookie) =
                (&GroupLayout::from_config(config, &paths, default_log), !request.no_cookie);
            let linter = ConfigLinter {
                config,
                paths: &paths,
                layout,
                list: &list,
                lookup: &node_resolver,
                default_log,
                has_cookie,
            };
            custom_files = overlay(
                custom_files,
                super::includes::apply_edits(&new_texts, &linter.missing_includes()),
            );
        }
        let mut files = Vec::new();
        for (path, new) in generated.render_all().into_iter().chain(custom_files.iter().cloned()) {
            let old = text_of(&path)?;
            files.extend((old != new).then_some((path, old, new)));
        }
        let steps = [generated.write_steps(&text_of(&paths.http)?), custom_files].concat();
        let mut ports = Vec::from_iter(list.values().map(|entry| entry.ports));
        ports.dedup();
        let managed = ManagedUpstream {
            balancer: BalancerKind::Nginx,
            server_options,
            hash_weights: shares,
            is_shared,
            has_affinity,
            site,
            file,
            backend,
            extra_backends: Vec::new(),
            no_cookie: request.no_cookie,
            reload: String::new(),
            ports,
            list,
            unverified_edit: None,
            maintenance,
            unverified_ports: Default::default(),
            problems: Vec::new(),
        };
        Ok(Self {
            binary,
            texts,
            view,
            managed,
            changed_files: files,
            write_steps: steps,
            warnings,
        })
    }
}

/// Returns the files after these changes.
fn overlay(mut texts: ConfigFiles, changes: ConfigFiles) -> ConfigFiles {
    for (file, text) in changes {
        match texts.iter_mut().find(|(path, _)| *path == file) {
            Some((_, old)) => *old = text,
            None => texts.push((file, text)),
        }
    }
    texts
}

/// Gives each server an address that this machine can reach. The address in the admin's upstream is
/// kept if it works.
async fn choose_addresses(
    view: &mut BalancerView,
    nodes: &[NodeView],
    members: &[MemberLine<'_>],
    states: &mut UpstreamStates,
) {
    let (lookup, is_in_balancer) = (resolver(), address_probe::hosts_in_use(view));
    let address_of = |member: &MemberLine<'_>| {
        let (host, port) = takeover::split_address(member.line.word(1))?;
        Some((member.name.clone(), SocketAddr::new(*lookup(host).first()?, port)))
    };
    let addresses = Vec::from_iter(members.iter().filter_map(address_of));
    let is_in_use = |name: &str, host: &str| {
        let mut candidates = addresses.iter().filter(|(server, _)| server.name.as_str() == name);
        is_in_balancer(name, host)
            || candidates
                .any(|(_, at)| lookup(host.trim_matches(['[', ']'])).first() == Some(&at.ip()))
    };
    address_probe::choose_addresses(view, nodes, is_in_use).await;
    addresses.into_iter().for_each(|(name, at)| states.insert_at(name, at));
}

/// Rejects a group with a server that nginx could not reach, or that could not be drained.
fn check_list(view: &BalancerView, list: &ServerList) -> Result<(), String> {
    let group = &view.group;
    if list.is_empty() {
        return Err(format!("{group} has no server with an address"));
    }
    list.iter().try_for_each(|(name, entry)| match (entry.ip, entry.ports.service, entry.ports.agent_check) {
        (None, ..) => Err(format!("the address {} of {name} cannot be resolved here", entry.host)),
        (_, None, _) => Err(format!(
            "{name} does not say where its service answers: give it a variable `port` with a number in its config ([groups.{group}], \
             vars = {{ port = \"8080\" }})"
        )),
        (.., None) => Err(format!("{name} has agent_check = \"off\", so baton cannot learn that it drains. Remove that line")),
        _ => Ok(()),
    })
}

/// Returns the upstream that is to be taken over, if there is one.
fn choose_upstream<'a>(
    config: &'a Directive<'a>,
    layout: &GroupLayout,
    request: &NginxRequest,
    list: &ServerList,
    lookup: HostResolver<'_>,
) -> Result<Option<&'a Directive<'a>>, String> {
    if let Some(upstream_name) = &layout.upstream {
        return match request.upstream.as_ref().is_some_and(|it| it != upstream_name) {
            true => Err(format!(
                "the upstream {upstream_name} has the servers of {} already",
                request.group
            )),
            false => Ok(None),
        };
    }
    let mut upstreams = config.children_named("http").flat_map(|it| it.children_named("upstream"));
    if let Some(name) = &request.upstream {
        return upstreams
            .find(|it| it.word(1) == name)
            .map(Some)
            .ok_or_else(|| format!("nginx has no upstream {name}"));
    }
    match Vec::from_iter(upstreams.filter(|upstream| {
        takeover::is_unmanaged(upstream) && !takeover::members(upstream, list, lookup).is_empty()
    }))[..]
    {
        [] => Ok(None),
        [upstream] => Ok(Some(upstream)),
        [first, second, ..] => Err(format!(
            "the upstreams {} and {} both have servers of {}. Name one with --upstream, and let all sites of the group use it",
            first.word(1),
            second.word(1),
            request.group
        )),
    }
}
