//! Setup of the own nginx on a server that has joined a group with an outer balancer by itself, as in auto-scaling.

use std::sync::Arc;
use std::time::Duration;

use baton_api::settings::BalancerSetup;
use baton_balancer::domains::Grant;
use baton_balancer::invitation::Invitation;
use baton_host::config::Config;

use crate::driver::NodeHandle;

/// Pause between two looks. A person's command that has prepared the server comes sooner, and tells the result.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// Gives nginx each group that the log and root's grant have with an outer balancer. The setup restarts the daemon.
pub(crate) async fn follow(node: NodeHandle, config: Arc<Config>) {
    let mut due = Vec::new();
    loop {
        let mut granted = Grant::groups();
        granted.retain(|group| config.balancer.groups().all(|(it, _)| it != group));
        let is_behind =
            |it: &_| Grant::load(it).is_ok_and(|it| it.is_some_and(|it| it.behind.is_some()));
        let invitations = Vec::from_iter(
            granted
                .into_iter()
                .filter(is_behind)
                .map(|set_up_balancer| Invitation { set_up_balancer }),
        );
        let wanted = node.look(move |this, _| {
            Vec::from_iter(
                invitations
                    .into_iter()
                    .filter(|it| it.check(this).is_ok())
                    .map(|it| it.set_up_balancer),
            )
        });
        let earlier = std::mem::replace(&mut due, wanted.await.unwrap_or_default());
        if let Some(group) = earlier.into_iter().find(|it| due.contains(it)) {
            let (invitation, config) =
                (Invitation { set_up_balancer: group.clone() }, Arc::clone(&config));
            if let Ok(BalancerSetup::Failed { why }) =
                tokio::task::spawn_blocking(move || invitation.answer(&config)).await
            {
                tracing::error!(%group, why, "nginx does not get the group");
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
