//! Finds nginx sites that baton 0.5 set up on this machine, so that `baton status` on any server
//! can say how to update them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use baton_balancer::domains::SiteGrant;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_host::config::Config;
use baton_host::site::SiteEdition;
use baton_protocol::node::Input;

use crate::driver::NodeHandle;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Reports the groups with a legacy site until none is left. This version never creates such a
/// site, so polling can then stop.
pub(crate) async fn report(node: NodeHandle, config: Arc<Config>) {
    let mut reported_groups = BTreeSet::new();
    loop {
        let legacy_groups = groups_with_legacy_site(&config);
        if legacy_groups != reported_groups {
            node.feed(Input::LegacySites(legacy_groups.clone())).await;
        }
        if legacy_groups.is_empty() {
            return;
        }
        reported_groups = legacy_groups;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn groups_with_legacy_site(config: &Config) -> BTreeSet<GroupName> {
    let is_legacy = |grant: SiteGrant| {
        grant.edition == SiteEdition::First
            && (grant.external_balancer.is_some() || !grant.domains.names.is_empty())
    };
    let balanced_groups = config.balancer.groups().map(|(group, _)| group);
    let proxied_groups = balanced_groups
        .filter(|group| SiteGrant::load(group).ok().flatten().is_some_and(is_legacy));
    let static_site_groups = config.groups.iter().filter(|(group, settings)| {
        settings.site.is_some()
            && baton_host::site::nginx_file(group).exists()
            && SiteEdition::detect(group) == SiteEdition::First
    });
    proxied_groups.chain(static_site_groups.map(|(group, _)| group)).cloned().collect_set()
}
