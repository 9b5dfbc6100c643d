//! `baton lb nginx`: writes the files of a group, and gives them to the node beside nginx.

use std::path::PathBuf;

use baton_protocol::agent::listing::List;
use baton_protocol::id::GroupName;

use super::files::{Files, Places, own_upstream, servers_in};
use super::layout::Layout;
use super::probe::Lanes;
use super::program::{self, Program};
use super::syntax::{self, Directive, Texts};
use super::takeover::{self, Takeover};
use super::workers::Workers;
use crate::api::view::BalancerView;
use crate::balancer::configuration::handover::list_of;
use crate::balancer::configuration::mandate::{self, Mandate};
use crate::balancer::configuration::{self, Applied, lookup, reader};
use crate::caller::Caller;
use crate::config::{self, BalancerKind};
use crate::exit::Failed;
use crate::host::access::Access;

/// Wishes of a person.
pub struct Request {
    /// Group whose servers nginx is to have.
    pub group: GroupName,
    /// Upstream that is to be taken over.
    pub upstream: Option<String>,
    /// Whether the users of a canary get no cookie.
    pub no_cookie: bool,
}

/// Change that has not been made yet.
struct Change {
    program: Program,
    texts: Texts,
    view: BalancerView,
    mandate: Mandate,
    /// Files that differ, with their old and new texts.
    files: Vec<(PathBuf, String, String)>,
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
    let lock = mandate::lock(data_dir).map_err(unstored)?;
    let Change { program, texts, view, mandate, files, mut warnings } =
        Change::of(caller, request).await?;
    if view.balancer.is_none() && !reader::can_let_node_read(caller) {
        return Err(Failed::refused(format!(
            "only the node can drain servers in nginx. Write nginx = [\"{group}\"] under [balancer] in its configuration, restart it, and \
             repeat this command. Nothing was changed"
        )));
    }
    let workers = Workers::find(&program.pid_file(&texts));
    let workers = workers.map_err(|why| {
        Failed::refused(format!("{why}, and baton does not start it. Nothing was changed"))
    })?;
    Access::Public
        .directory(places.log.with_file_name(""))
        .map_err(|error| Failed::error(format!("{}: {error}", places.log.display())))?;
    let is_read = |texts: &Texts| {
        match texts.iter().any(|(file, _)| *file == places.http) {
        true => Ok(()),
        false => Err("nginx does not read baton's file. Add to the beginning of its block http: include /etc/nginx/conf.d/*.conf;".to_owned()),
    }
    };
    let new = Vec::from_iter(files.into_iter().map(|(path, _, new)| (path, new)));
    let texts = program
        .change(&new, is_read)
        .map_err(|why| Failed::refused(format!("{why}\nNothing was changed")))?;
    mandate.store(data_dir, group).map_err(unstored)?;
    if !new.is_empty() {
        workers.reload().await.map_err(Failed::error)?;
    }
    drop(lock);
    reader::let_node_read(caller, |text| config::edit::with_nginx(text, group)).await?;
    reader::wait_until_seen(&caller.client, &view).await?;
    reader::wait_until_reported(&caller.client, group).await?;

    let used = Layout::of(&syntax::read(&texts), group, program.default_log()).is_logged;
    let (backend, include) = (mandate.backend, format!("include {};", places.location.display()));
    let mut words = format!(
        "nginx has the servers of {group} in the upstream {backend}, and this node keeps them up to date"
    );
    if view.is_http2 {
        words += &format!("\nFor gRPC, write in a location of your site:  grpc_pass {backend};");
    } else if !used && backend == own_upstream(group) {
        words += &format!("\nAdd to a location of your site, and reload nginx:  {include}");
    } else if !used {
        warnings.push(format!("baton sees no failed requests until your site has this line instead of its proxy_pass:  {include}"));
    }
    words.extend(warnings.iter().map(|warning| format!("\nwarning: {warning}")));
    Ok(Applied { backend, changed: !new.is_empty(), used, warnings, words })
}

impl Change {
    async fn of(caller: &Caller, request: &Request) -> Result<Self, Failed> {
        let (group, places) = (&request.group, Places::of(&request.group));
        let view = caller.client.balancer(group).await?;
        reader::check_kind(&view, BalancerKind::Nginx)?;
        let list = list_of(&view, &caller.client.nodes().await?);
        check_list(&view, &list).map_err(Failed::refused)?;
        let program = Program::find().map_err(Failed::refused)?;
        let texts = program.test().map_err(Failed::refused)?;
        let config = syntax::read(&texts);
        let layout = Layout::of(&config, group, program.default_log());
        let text_of = |path: &PathBuf| {
            program::read(path).map(Option::unwrap_or_default).map_err(Failed::error)
        };
        let mut lanes = Lanes::resumed(&servers_in(&text_of(&places.servers)?));
        lanes.ask(group, &list).await;

        let (mut backend, mut file, mut takeover) =
            (own_upstream(group), places.http.clone(), Takeover::default());
        if let Some(known) = &layout.upstream {
            if request.upstream.as_ref().is_some_and(|it| it != known) {
                return Err(Failed::refused(format!(
                    "the upstream {known} has the servers of {group} already"
                )));
            }
            let earlier = Mandate::load(&caller.data_dir, group).ok().flatten();
            (backend, takeover.server_options) =
                (known.clone(), earlier.map(|it| it.server_options).unwrap_or_default());
        } else if let Some(upstream) = choose(&config, request, &list).map_err(Failed::refused)? {
            if lanes.wanted().values().all(|(_, weight)| weight.is_none()) {
                return Err(Failed::refused(format!(
                    "no server of {group} says that its service is ready, so the upstream {} would serve nobody. Adopt or deploy the \
                     service first. Nothing was changed",
                    upstream.word(1)
                )));
            }
            takeover = takeover::of(
                &texts,
                upstream,
                &takeover::members(upstream, &list, &lookup()),
                &places.servers,
            );
            (backend, file) = (upstream.word(1).to_owned(), upstream.file.to_owned());
        }
        let Takeover { files: theirs, server_options, warnings } = takeover;
        let (has_cookie, servers) =
            (!request.no_cookie && program.can_set_cookies(), &lanes.wanted());
        let own = Files {
            group,
            upstream: &backend,
            server_options: &server_options,
            has_cookie,
            layout: &layout,
            servers,
        };
        let mut files = Vec::new();
        for (path, new) in own.all(&text_of(&places.http)?).into_iter().chain(theirs) {
            let old = text_of(&path)?;
            files.extend((old != new).then_some((path, old, new)));
        }
        let mut ports = Vec::from_iter(list.values().map(|entry| entry.ports));
        ports.dedup();
        let mandate = Mandate {
            balancer: BalancerKind::Nginx,
            server_options,
            file,
            backend,
            further: Vec::new(),
            no_cookie: request.no_cookie,
            reload: String::new(),
            ports,
            list,
            untried: None,
            problems: Vec::new(),
        };
        Ok(Self { program, texts, view, mandate, files, warnings })
    }
}

/// Refuses a group with a server that nginx could not reach, or that could not be drained.
fn check_list(view: &BalancerView, list: &List) -> Result<(), String> {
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
    request: &Request,
    list: &List,
) -> Result<Option<&'a Directive<'a>>, String> {
    let (mut upstreams, lookup) = (config.all("http").flat_map(|it| it.all("upstream")), lookup());
    if let Some(name) = &request.upstream {
        return upstreams
            .find(|it| it.word(1) == name)
            .map(Some)
            .ok_or_else(|| format!("nginx has no upstream {name}"));
    }
    // Groups may share their servers and ports, as sites behind one web server do.
    let is_free =
        |it: &&Directive<'_>| !it.all("include").any(|it| it.word(1).ends_with(".servers"));
    match Vec::from_iter(
        upstreams.filter(is_free).filter(|it| !takeover::members(it, list, &lookup).is_empty()),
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
