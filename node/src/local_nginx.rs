//! Sets up the local nginx on a server that has joined a group with an external balancer on its
//! own, as in auto-scaling.

use std::sync::Arc;
use std::time::Duration;

use baton_api::settings::BalancerSetup;
use baton_balancer::domains::SiteGrant;
use baton_balancer::remote_setup::BalancerSetupRequest;
use baton_host::config::Config;

use crate::driver::NodeHandle;

/// Long enough that an admin's command that provisions the server does the setup first, and can
/// print the result.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Adds a group to nginx if both the log and root's grant say that it has an external balancer. The
/// setup restarts the daemon.
pub(crate) async fn run(node: NodeHandle, config: Arc<Config>) {
    let mut due = Vec::new();
    loop {
        let mut granted = SiteGrant::groups();
        granted.retain(|group| config.balancer.groups().all(|(it, _)| it != group));
        let has_external_balancer = |group: &_| {
            SiteGrant::load(group).is_ok_and(|grant| grant.is_some_and(|it| it.behind.is_some()))
        };
        let invitations = Vec::from_iter(
            granted
                .into_iter()
                .filter(has_external_balancer)
                .map(|set_up_balancer| BalancerSetupRequest { set_up_balancer }),
        );
        let desired = node.inspect(move |state, _| {
            Vec::from_iter(
                invitations
                    .into_iter()
                    .filter(|it| it.check(state).is_ok())
                    .map(|it| it.set_up_balancer),
            )
        });
        let earlier = std::mem::replace(&mut due, desired.await.unwrap_or_default());
        if let Some(group) = earlier.into_iter().find(|it| due.contains(it)) {
            let (invitation, config) =
                (BalancerSetupRequest { set_up_balancer: group.clone() }, Arc::clone(&config));
            if let Ok(BalancerSetup::Failed { why }) =
                tokio::task::spawn_blocking(move || invitation.respond(&config)).await
            {
                tracing::error!(%group, why, "nginx does not get the group");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
