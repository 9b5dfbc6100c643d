//! Last steps of a command that has named balancers or domains: each balancer takes the group, and gets its certificates.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use baton_api::context::user_name;
use baton_api::exit::CommandError;
use baton_api::settings::{BalancerSetup, DefinitionRequest};
use baton_api::view::{CertificateView, GroupView, NodeView};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName};
use baton_rollout::legacy_text;

use crate::options::shared::Shared;
use crate::provision::settings::{LOOK_EVERY, view_of};

/// Time for which the node beside a balancer may be silent. It restarts during the setup.
const SILENT_AT_MOST: Duration = Duration::from_secs(30);

/// Time for the whole setup of a balancer, which waits for its checks.
const SET_UP_WITHIN: Duration = Duration::from_secs(300);

/// Time for the first attempts at the certificates. A slow authority takes a minute.
const CERTIFIED_WITHIN: Duration = Duration::from_secs(180);

/// Sets up the `new` balancers of a group or the own nginx of its servers, and waits for the first attempt at each certificate. Returns the lines for a person.
pub async fn finish(
    shared: &Shared,
    group: &GroupName,
    new: &[NodeName],
) -> Result<Vec<String>, CommandError> {
    let mut lines = Vec::new();
    for balancer in new {
        lines.push(format!("{balancer}: {}", set_up(shared, group, balancer).await?));
    }
    let view = view_of(shared, group).await?;
    if view.settings.behind.is_some() {
        let nodes = shared.client().nodes().await?;
        let lacks_nginx = |it: &&NodeView| {
            it.groups.iter().any(|it| it == group.as_str()) && !view.watchers.contains(&it.name)
        };
        for server in nodes.iter().filter(lacks_nginx) {
            set_up(shared, group, &server.name.parse().map_err(CommandError::error)?).await?;
            lines.push(format!("{}: nginx is in front of its two slots", server.name));
        }
    }
    if view.settings.domains.names.is_empty() {
        return Ok(lines);
    }
    let view = await_readable(shared, group, view).await;
    // A balancer that was just set up has restarted its daemon, so the leader may not have heard of it yet.
    let is_awaited = |name: &&String| {
        new.iter().any(|it| it.as_str() == *name)
            || !view.front.off.contains(name) && !view.front.unread.contains_key(*name)
    };
    let awaited = Vec::from_iter(view.settings.balancers.iter().filter(is_awaited));
    // An earlier command may have ended between its order and the setup.
    for balancer in awaited
        .iter()
        .filter(|it| !view.watchers.contains(it) && new.iter().all(|new| new.as_str() != **it))
    {
        lines.push(format!(
            "{balancer}: {}",
            set_up(shared, group, &balancer.parse().map_err(CommandError::error)?).await?
        ));
    }
    if !lines.is_empty() {
        // The first balancer has looked while a challenge could still reach another one that had no site.
        let request = DefinitionRequest {
            domains: Some(view.settings.domains.clone()),
            person: user_name(),
            ..Default::default()
        };
        shared.client().define_group(&group, &request).await?;
    }
    let (until, mut certificates) =
        (Instant::now() + CERTIFIED_WITHIN, view.front.certificates.clone());
    loop {
        // The leader has applied the order before any other node, and its view is the one that a node shows.
        if let Ok(view) = view_of(shared, group).await {
            certificates = view.front.certificates;
        }
        certificates.retain(|it| awaited.contains(&&it.balancer));
        if certificates.iter().all(|it| it.is_current) || Instant::now() >= until {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    lines.extend(certificates.chunk_by(|a, b| a.domain == b.domain).flat_map(in_words));
    let unread = view.front.unread.keys().filter(|name| !awaited.contains(name));
    lines.extend(unread.map(|name| {
        format!(
            "{name}: cannot be read, so its certificates are not known. For the cause: baton status"
        )
    }));
    Ok(lines)
}

/// Returns the group once the leader can read all its balancers, or after [`SILENT_AT_MOST`]. The
/// preparation has just reloaded them, and one that is silent for a moment would be taken for dead.
async fn await_readable(shared: &Shared, group: &GroupName, mut view: GroupView) -> GroupView {
    let until = Instant::now() + SILENT_AT_MOST;
    while !view.front.unread.is_empty() && Instant::now() < until {
        tokio::time::sleep(LOOK_EVERY).await;
        view = view_of(shared, group).await.unwrap_or(view);
    }
    view
}

/// Returns those of the `named` balancers that do not have the group yet.
pub fn missing(view: &GroupView, named: &BTreeSet<NodeName>) -> BTreeSet<NodeName> {
    named
        .iter()
        .filter(|name| {
            view.watchers.iter().chain(&view.front.off).all(|known| known != name.as_str())
        })
        .cloned()
        .collect_set()
}

/// Describes the certificates of one domain.
fn in_words(all: &[CertificateView]) -> Vec<String> {
    let trouble =
        |CertificateView { balancer, domain, problem, is_current, .. }: &CertificateView| {
            match is_current {
                true => Some(format!("{balancer}: {}", problem.as_ref()?)),
                false => Some(format!(
                    "{balancer}: still waits for the certificate of {domain}. For the result: baton status"
                )),
            }
        };
    match Vec::from_iter(all.iter().filter_map(trouble)) {
        none if none.is_empty() => Vec::from_iter(
            all.first().map(|it| format!("https://{} has its certificate", it.domain)),
        ),
        lines => lines,
    }
}

/// Lets the node beside a balancer give the group to it, and returns what that node says.
async fn set_up(
    shared: &Shared,
    group: &GroupName,
    server: &NodeName,
) -> Result<String, CommandError> {
    let (began, mut heard) = (Instant::now(), Instant::now());
    let failed = |why| {
        CommandError::error(format!(
            "{group} is defined, and its balancer does not have it yet. {server}: {why}"
        ))
    };
    while began.elapsed() < SET_UP_WITHIN {
        match shared.client().set_up_balancer(&group, &server).await {
            Ok(BalancerSetup::Done { words }) => return Ok(words),
            Ok(BalancerSetup::Failed { why })
                if legacy_text::is_missing_command(&why) && began.elapsed() < SILENT_AT_MOST => {}
            Ok(BalancerSetup::Failed { why }) => return Err(failed(why)),
            Ok(BalancerSetup::Working) => heard = Instant::now(),
            Err(error) if heard.elapsed() >= SILENT_AT_MOST => return Err(failed(error.message)),
            Err(_) => {}
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Err(failed("the setup is still under way; repeat this command".to_owned()))
}
