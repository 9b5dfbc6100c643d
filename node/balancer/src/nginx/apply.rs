//! `baton lb nginx`: writes the files of a group, and gives them to the node beside nginx.

use std::net::SocketAddr;
use std::path::PathBuf;

use baton_base::id::GroupName;
use baton_rollout::agent::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_rollout::agent::server_list::ServerList;

use super::contract::Sources;
use super::files::{Files, Places, agent_in, own_upstream, servers_in};
use super::group::Group;
use super::layout::{self, Layout};
use super::probe::Lanes;
use super::program::{self, Program};
use super::review::Review;
use super::steering::test_or_renew;
use super::syntax::{self, Directive, Texts};
use super::takeover::{self, Member, Takeover};
use super::workers::Workers;
use crate::configuration::handover::list_of;
use crate::configuration::mandate::{self, Mandate};
use crate::configuration::{self, Applied, Lookup, lookup, lookup_among, reader};
use crate::domains::{Grant, Site, own_lines};
use crate::reach;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::view::{BalancerView, NodeView};
use baton_files::access::Access;
use baton_host::config::{self, BalancerKind};
use baton_host::nginx::own_lines::OwnLines;

/// Wishes of a person.
pub struct Request {
    /// Group whose servers nginx is to have.
    pub group: GroupName,
    /// Upstream that is to be taken over.
    pub upstream: Option<String>,
    /// Whether the users of a canary get no cookie.
    pub no_cookie: bool,
    /// Whether a person's sites get the includes that they lack.
    pub edits_sites: bool,
}

/// Change that has not been made yet.
struct Change {
    program: Program,
    texts: Texts,
    view: BalancerView,
    mandate: Mandate,
    /// Files that differ, with their old and new texts.
    files: Vec<(PathBuf, String, String)>,
    /// Texts to write, in their order.
    steps: Vec<(PathBuf, String)>,
    warnings: Vec<String>,
}

/// Returns how [`apply`] would change the files of nginx.
pub async fn difference(caller: &Caller, request: &Request) -> Result<String, Failed> {
    let Change { files, warnings, .. } = Change::of(caller, request).await?;
    warnings.iter().for_each(|warning| caller.console.warn(&format!("warning: {warning}")));
    let lines = |(path, old, new): &(PathBuf, String, String)| {
        format!("{}:\n{}", path.display(), configuration::files::difference(old, new))
    };
    Ok(if files.is_empty() {
        "no change".to_owned()
    } else {
        Vec::from_iter(files.iter().map(lines)).join("\n")
    })
}

/// Writes the files, lets nginx load them, and lets the node steer nginx.
pub async fn apply(caller: &Caller, request: &Request) -> Result<Applied, Failed> {
    let (group, data_dir, places) = (&request.group, &caller.data_dir, Places::of(&request.group));
    let unstored = |error| Failed::error(format!("{}: {error}", data_dir.display()));
    let is_renewed = renew(caller, group).await?;
    let lock = mandate::lock(data_dir).map_err(unstored)?;
    let Change { program, texts, view, mandate, files, steps, mut warnings } =
        Change::of(caller, request).await?;
    if view.balancer.is_none() && !reader::can_let_node_read(caller) {
        return Err(Failed::refused(format!(
            "only the node can drain servers in nginx. Write nginx = [\"{group}\"] under [balancer] in its configuration, restart it, and \
             repeat this command. Nothing was changed"
        )));
    }
    let workers = Workers::find(&program.pid_file(&texts));
    let done = if is_renewed {
        "It has written its files anew, so that nginx can start"
    } else {
        "Nothing was changed"
    };
    let workers = workers
        .map_err(|why| Failed::refused(format!("{why}, and baton does not start it. {done}")))?;
    Access::Public
        .directory(places.log.with_file_name(""))
        .map_err(|error| Failed::error(format!("{}: {error}", places.log.display())))?;
    let is_read = |texts: &Texts| {
        match texts.iter().any(|(file, _)| *file == places.http) {
        true => Ok(()),
        false => Err("nginx does not read baton's file. Add to the beginning of its block http: include /etc/nginx/conf.d/*.conf;".to_owned()),
    }
    };
    let changed = is_renewed || !files.is_empty();
    let texts = program
        .change(&steps, is_read)
        .map_err(|why| Failed::refused(format!("{why}\nNothing was changed")))?;
    mandate.store(data_dir, group).map_err(unstored)?;
    if changed {
        workers.reload().await.map_err(Failed::error)?;
    }
    drop(lock);
    reader::let_node_read(caller, |text| config::edit::with_nginx(text, group)).await?;
    reader::wait_until_seen(&caller.client, &view).await?;
    reader::wait_until_reported(&caller.client, group).await?;

    let (config, default_log) = (&syntax::read(&texts), program.default_log());
    let (layout, list) = (&Layout::of(config, &places, default_log), &mandate.list);
    let has_cookie = !request.no_cookie && program.can_set_cookies();
    let lookup = &lookup_among(&caller.client.nodes().await?);
    let review = Review { config, places: &places, layout, list, lookup, default_log, has_cookie };
    let first_step = layout.upstream.as_ref().map(|upstream| review.first_step(upstream));
    let backend = mandate.backend;
    let mut words = format!(
        "nginx has the servers of {group} in the upstream {backend}, and this node keeps them up to date"
    );
    for remark in review.remarks() {
        let is_first_step = first_step.as_ref() == Some(&remark);
        let BalancerConfigWarning { effect, problem, fix } = remark;
        match effect {
            // A first step is no warning.
            ConfigImpact::Unused if view.is_http2 => {
                words +=
                    &format!("\nFor gRPC, write in a location of your site:  grpc_pass {backend};")
            }
            ConfigImpact::Unused if is_first_step => words += &format!("\nnext, {fix}"),
            _ if effect == ConfigImpact::Unused
                || effect.matters(view.has_process, view.strategy) =>
            {
                warnings.push(format!("{problem}\n    {fix}"))
            }
            _ => {}
        }
    }
    words.extend(warnings.iter().map(|warning| format!("\nwarning: {warning}")));
    Ok(Applied { backend, changed, used: layout.is_used, warnings, words })
}

/// Writes baton's files anew if nginx refuses its configuration, and accepts it then. Returns whether that was so.
async fn renew(caller: &Caller, name: &GroupName) -> Result<bool, Failed> {
    let program = Program::find().map_err(Failed::refused)?;
    if program.test().is_ok() {
        return Ok(false);
    }
    let mut group = Group::new(name);
    group.ask(&caller.data_dir).await;
    test_or_renew(&program, &[group], &caller.data_dir).map(|_| true).map_err(Failed::refused)
}

impl Change {
    async fn of(caller: &Caller, request: &Request) -> Result<Self, Failed> {
        let (group, places) = (&request.group, Places::of(&request.group));
        let (mut view, nodes) =
            (caller.client.balancer(group).await?, caller.client.nodes().await?);
        reader::check_kind(&view, BalancerKind::Nginx)?;
        let program = Program::find().map_err(Failed::refused)?;
        let texts = program.test().map_err(Failed::refused)?;
        let config = syntax::read(&texts);
        let mut layout = Layout::of(&config, &places, program.default_log());
        let text_of = |path: &PathBuf| {
            program::read(path).map(Option::unwrap_or_default).map_err(Failed::error)
        };
        let (announced, among) = (list_of(&view, &nodes), lookup_among(&nodes));
        let grant = Grant::load(group).map_err(Failed::error)?;
        let theirs = match grant.as_ref().is_some_and(|it| it.behind.is_some()) {
            true => None,
            false => {
                choose(&config, &layout, request, &announced, &among).map_err(Failed::refused)?
            }
        };
        let members =
            theirs.map(|it| takeover::members(it, &announced, &among)).unwrap_or_default();
        let on_disk = servers_in(&text_of(&places.servers)?);
        let mut lanes = Lanes::resumed(&on_disk);
        readdress(&mut view, &nodes, &members, &mut lanes).await;
        let list = list_of(&view, &nodes);
        check_list(&view, &list).map_err(Failed::refused)?;
        let earlier = Mandate::load(&caller.data_dir, group).ok().flatten();
        let is_shared =
            earlier.as_ref().is_some_and(|it| it.is_shared) || (view.watched && !view.read_here);
        let maintenance = earlier.as_ref().and_then(|mandate| mandate.maintenance);
        let site = earlier.as_ref().and_then(|it| it.site.clone());
        let site = match grant {
            Some(grant) => {
                Some(site.unwrap_or_else(|| Site::empty(&grant)).following(group, &grant))
            }
            None => site,
        };
        lanes.ask(group, &list, is_shared).await;

        let (mut backend, mut file, mut takeover) =
            (own_upstream(group), places.http.clone(), Takeover::default());
        if let Some(known) = &layout.upstream {
            backend.clone_from(known);
            (takeover.server_options, takeover.shares) =
                earlier.map(|it| (it.server_options, it.shares)).unwrap_or_default();
        } else if let Some(upstream) = theirs {
            if lanes.wanted().values().all(|(_, weight)| weight.is_none()) {
                return Err(Failed::refused(format!(
                    "no server of {group} says that its service is ready, so the upstream {} would serve nobody. Adopt or deploy the \
                     service first. Nothing was changed",
                    upstream.word(1)
                )));
            }
            takeover = takeover::of(&texts, upstream, &members, &places.servers);
            (backend, file) = (upstream.word(1).to_owned(), upstream.file.to_owned());
            layout.method = layout::method(upstream).map(|it| it.word(0).to_owned());
        }
        let Takeover { files: mut theirs, server_options, shares, warnings } = takeover;
        let own = Files {
            group,
            upstream: &backend,
            server_options: &server_options,
            shares: &shares,
            is_closed: maintenance.is_some(),
            has_cookie: !request.no_cookie && program.can_set_cookies(),
            layout: &layout,
            servers: &lanes.for_disk(&on_disk),
            site: site.as_ref(),
            health: super::Health { agent: agent_in(&list), is_withdrawn: false },
            own: &OwnLines::read(&own_lines(group)),
            sources: &Sources::new(),
        };
        if request.edits_sites {
            let next = overlaid(texts.clone(), [own.all(), theirs.clone()].concat());
            let (config, default_log) = (&syntax::read(&next), program.default_log());
            let (layout, has_cookie) = (&Layout::of(config, &places, default_log), own.has_cookie);
            let review = Review {
                config,
                places: &places,
                layout,
                list: &list,
                lookup: &among,
                default_log,
                has_cookie,
            };
            theirs = overlaid(theirs, super::includes::edited(&next, &review.missing_includes()));
        }
        let mut files = Vec::new();
        for (path, new) in own.all().into_iter().chain(theirs.iter().cloned()) {
            let old = text_of(&path)?;
            files.extend((old != new).then_some((path, old, new)));
        }
        let steps = [own.steps(&text_of(&places.http)?), theirs].concat();
        let mut ports = Vec::from_iter(list.values().map(|entry| entry.ports));
        ports.dedup();
        let mandate = Mandate {
            balancer: BalancerKind::Nginx,
            server_options,
            shares,
            is_shared,
            site,
            file,
            backend,
            further: Vec::new(),
            no_cookie: request.no_cookie,
            reload: String::new(),
            ports,
            list,
            untried: None,
            maintenance,
            untried_ports: Default::default(),
            problems: Vec::new(),
        };
        Ok(Self { program, texts, view, mandate, files, steps, warnings })
    }
}

/// Returns the files after these changes.
fn overlaid(mut texts: Texts, changes: Texts) -> Texts {
    for (file, text) in changes {
        match texts.iter_mut().find(|(known, _)| *known == file) {
            Some((_, old)) => *old = text,
            None => texts.push((file, text)),
        }
    }
    texts
}

/// Gives each server the address at which this machine reaches it. The one in a person's upstream stays if it works.
async fn readdress(
    view: &mut BalancerView,
    nodes: &[NodeView],
    members: &[Member<'_>],
    lanes: &mut Lanes,
) {
    let (lookup, listed) = (lookup(), reach::in_view(view));
    let place = |member: &Member<'_>| {
        let (host, port) = takeover::parts(member.line.word(1))?;
        Some((member.name.clone(), SocketAddr::new(*lookup(host).first()?, port)))
    };
    let places = Vec::from_iter(members.iter().filter_map(place));
    let has = |name: &str, host: &str| {
        let mut own = places.iter().filter(|(server, _)| server.name.as_str() == name);
        listed(name, host)
            || own.any(|(_, at)| lookup(host.trim_matches(['[', ']'])).first() == Some(&at.ip()))
    };
    reach::readdress(view, nodes, has).await;
    places.into_iter().for_each(|(name, at)| lanes.begin_at(name, at));
}

/// Refuses a group with a server that nginx could not reach, or that could not be drained.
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
        (.., None) => Err(format!("{name} has agent_check = \"off\", so this node cannot learn that it drains. Remove that line")),
        _ => Ok(()),
    })
}

/// Returns the upstream that is to be taken over, if there is one.
fn choose<'a>(
    config: &'a Directive<'a>,
    layout: &Layout,
    request: &Request,
    list: &ServerList,
    lookup: Lookup<'_>,
) -> Result<Option<&'a Directive<'a>>, String> {
    if let Some(known) = &layout.upstream {
        return match request.upstream.as_ref().is_some_and(|it| it != known) {
            true => {
                Err(format!("the upstream {known} has the servers of {} already", request.group))
            }
            false => Ok(None),
        };
    }
    let mut upstreams = config.all("http").flat_map(|it| it.all("upstream"));
    if let Some(name) = &request.upstream {
        return upstreams
            .find(|it| it.word(1) == name)
            .map(Some)
            .ok_or_else(|| format!("nginx has no upstream {name}"));
    }
    match Vec::from_iter(
        upstreams
            .filter(|it| takeover::is_free(it) && !takeover::members(it, list, lookup).is_empty()),
    )[..]
    {
        [] => Ok(None),
        [only] => Ok(Some(only)),
        [first, second, ..] => Err(format!(
            "the upstreams {} and {} both have servers of {}. Name one with --upstream, and let all sites of the group use it",
            first.word(1),
            second.word(1),
            request.group
        )),
    }
}
