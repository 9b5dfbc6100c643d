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

/// Adds a group to nginx if both the Raft log and the `SiteGrant` (root's permission) say that it
/// has an external balancer. The setup restarts the daemon.
pub(crate) async fn run(node: NodeHandle, config: Arc<Config>) {
    let mut due_groups = Vec::new();
    loop {
        let mut granted_groups = SiteGrant::groups();
        granted_groups.retain(|group| config.balancer.groups().all(|(it, _)| it != group));
        let has_external_balancer = |group: &_| {
            SiteGrant::load(group)
                .is_ok_and(|grant| grant.is_some_and(|it| it.external_balancer.is_some()))
        };
        let requests = Vec::from_iter(
            granted_groups
                .into_iter()
                .filter(has_external_balancer)
                .map(|set_up_balancer| BalancerSetupRequest { set_up_balancer }),
        );
        let permitted_groups = node.inspect(move |state, _| {
            Vec::from_iter(
                requests
                    .into_iter()
                    .filter(|it| it.check(state).is_ok())
                    .map(|it| it.set_up_balancer),
            )
        });
        let previously_due =
            std::mem::replace(&mut due_groups, permitted_groups.await.unwrap_or_default());
        // Act only on a group that was already due at the previous poll.
        if let Some(group) = previously_due.into_iter().find(|it| due_groups.contains(it)) {
            let (request, config) =
                (BalancerSetupRequest { set_up_balancer: group.clone() }, Arc::clone(&config));
            if let Ok(BalancerSetup::Failed { why }) =
                tokio::task::spawn_blocking(move || request.respond(&config)).await
            {
                tracing::error!(%group, why, "nginx does not get the group");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
