//! Final steps of a command that adds balancers or domains to a group: configures each balancer for
//! the group, and waits for its certificates.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::settings::BalancerSetup;
use baton_api::shell::suggest;
use baton_api::view::{CertificateView, GroupView, NodeView};
use baton_api::wait::{Unmet, observe_until, wait_until};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName};
use baton_rollout::legacy_text;
use tokio::sync::Mutex;

use crate::options::global::GlobalOptions;
use crate::provision::settings::fetch_group;

/// How long the node on a balancer may be unreachable. It restarts during the setup.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for the whole setup of a balancer, which includes waiting for its checks.
const SETUP_TIMEOUT: Duration = Duration::from_secs(300);

/// Timeout for the first attempt to get each certificate. A slow certificate authority takes a
/// minute.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(180);

/// Sets up `new_balancers`, and the nginx on each of the group's servers if the group is
/// behind an external balancer. Then waits for the first attempt to get each certificate. Returns
/// the lines to print.
pub async fn finish_setup(
    globals: &GlobalOptions,
    group: &GroupName,
    new_balancers: &[NodeName],
) -> Result<Vec<String>, CommandError> {
    let mut lines = Vec::new();
    for balancer in new_balancers {
        lines.push(format!("{balancer}: {}", set_up(globals, group, balancer).await?));
    }
    let view = fetch_group(globals, group).await?;
    if view.settings.behind.is_some() {
        let nodes = globals.client().nodes().await?;
        // A watcher is a server that reports on a balancer of the group.
        let lacks_nginx = |node: &&NodeView| {
            node.groups.iter().any(|it| it == group.as_str()) && !view.watchers.contains(&node.name)
        };
        for server in nodes.iter().filter(lacks_nginx) {
            set_up(globals, group, &server.name.parse().map_err(CommandError::error)?).await?;
            lines.push(format!("{}: nginx is in front of its two slots", server.name));
        }
    }
    if view.settings.domains.names.is_empty() {
        return Ok(lines);
    }
    // Provisioning has just reloaded the balancers, and one that is briefly unreadable would be
    // mistaken for dead.
    let is_readable =
        |view: &Result<GroupView, _>| view.as_ref().is_ok_and(|it| it.front.unread.is_empty());
    let view =
        observe_until(UNREACHABLE_TIMEOUT, || fetch_group(globals, group), is_readable).await?;
    // A balancer that was just set up has restarted its daemon, so the leader may not have heard of
    // it yet.
    let is_awaited = |name: &&String| {
        new_balancers.iter().any(|it| it.as_str() == *name)
            || !view.front.off.contains(name) && !view.front.unread.contains_key(*name)
    };
    let awaited_balancers = Vec::from_iter(view.settings.balancers.iter().filter(is_awaited));
    // An earlier command may have been interrupted after it added a balancer, and before it set the
    // balancer up.
    for balancer in awaited_balancers.iter().filter(|balancer_name| {
        !view.watchers.contains(balancer_name)
            && new_balancers.iter().all(|new| new.as_str() != **balancer_name)
    }) {
        lines.push(format!(
            "{balancer}: {}",
            set_up(globals, group, &balancer.parse().map_err(CommandError::error)?).await?
        ));
    }
    if !lines.is_empty() {
        // During the first balancer's attempt, a challenge could still reach a balancer that had no
        // site. So ask for a new attempt.
        baton_provision::document::check_certificates(&globals.client(), group).await?;
    }
    // This view is not stale: a node shows the leader's view, and the leader applies a command
    // before any other node.
    let observe = || async {
        let mut certificates = fetch_group(globals, group).await?.front.certificates;
        certificates.retain(|certificate| awaited_balancers.contains(&&certificate.balancer));
        Ok::<_, CommandError>(certificates)
    };
    let certificates = observe_until(CERTIFICATE_TIMEOUT, observe, |result| {
        result.as_ref().is_ok_and(|certificates| certificates.iter().all(|it| it.is_current))
    })
    .await?;
    lines
        .extend(certificates.chunk_by(|a, b| a.domain == b.domain).flat_map(describe_certificates));
    let unreadable_balancers =
        view.front.unread.keys().filter(|name| !awaited_balancers.contains(name));
    lines.extend(unreadable_balancers.map(|name| {
        format!(
            "{name}: cannot be read, so its certificates are not known. For the cause: {}",
            suggest(Fix::status())
        )
    }));
    Ok(lines)
}

/// Returns the balancers in `balancers` that are not yet configured for the group.
pub fn missing(view: &GroupView, balancers: &BTreeSet<NodeName>) -> BTreeSet<NodeName> {
    balancers
        .iter()
        .filter(|name| {
            view.watchers
                .iter()
                .chain(&view.front.off)
                .all(|configured_name| configured_name != name.as_str())
        })
        .cloned()
        .collect_set()
}

/// Describes the certificates of one domain, on all balancers.
fn describe_certificates(certificates: &[CertificateView]) -> Vec<String> {
    let describe_problem =
        |CertificateView { balancer, domain, problem, is_current, .. }: &CertificateView| {
            match is_current {
                true => Some(format!("{balancer}: {}", problem.as_ref()?)),
                false => Some(format!(
                    "{balancer}: still waits for the certificate of {domain}. For the result: {}",
                    suggest(Fix::status())
                )),
            }
        };
    match Vec::from_iter(certificates.iter().filter_map(describe_problem)) {
        problems if problems.is_empty() => Vec::from_iter(
            certificates
                .first()
                .map(|certificate| format!("https://{} has its certificate", certificate.domain)),
        ),
        problems => problems,
    }
}

/// Has the node on a balancer configure that balancer for the group, and returns the node's
/// message.
async fn set_up(
    globals: &GlobalOptions,
    group: &GroupName,
    server: &NodeName,
) -> Result<String, CommandError> {
    let (started, last_response) = (Instant::now(), Mutex::new(Instant::now()));
    let setup_error = |reason: String| {
        CommandError::error(format!(
            "{group} is defined, and its balancer does not have it yet. {server}: {reason}\nTo finish, repeat this command"
        ))
    };
    let check = || async {
        let mut last_response = last_response.lock().await;
        match globals.client().set_up_balancer(&group, &server).await {
            Ok(BalancerSetup::Done { words }) => return Ok(words),
            Ok(BalancerSetup::Failed { why })
                if legacy_text::is_missing_command(&why)
                    && started.elapsed() < UNREACHABLE_TIMEOUT => {}
            Ok(BalancerSetup::Failed { why }) => return Err(Unmet::Failed(why)),
            Ok(BalancerSetup::Working) => *last_response = Instant::now(),
            Err(error) if last_response.elapsed() >= UNREACHABLE_TIMEOUT => {
                return Err(Unmet::Failed(error.message));
            }
            Err(_) => {}
        }
        Err(Unmet::NotYet("the setup is still under way".to_owned()))
    };
    wait_until(SETUP_TIMEOUT, check).await.map_err(setup_error)
}
