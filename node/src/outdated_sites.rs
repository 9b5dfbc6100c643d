//! Finds the sites of files in this machine's nginx that lack baton's rules. Only root can rewrite
//! them, so `baton status` on any server says how.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_host::config::Config;
use baton_host::site::{self, SiteEdition};
use baton_protocol::node::Input;
use baton_traffic::balancer::local::BalancerEvent;

use crate::driver::NodeHandle;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Reports the groups with such a site until none is left. baton never creates one.
pub(crate) async fn report(node: NodeHandle, config: Arc<Config>) {
    let mut reported_groups = BTreeSet::new();
    loop {
        let sites = config.groups.iter().filter(|(group, settings)| {
            settings.site.is_some()
                && site::nginx_file(group).exists()
                && SiteEdition::detect(group) == SiteEdition::First
        });
        let groups = sites.map(|(group, _)| group.clone()).collect_set();
        for group in &groups ^ &reported_groups {
            let event = BalancerEvent::LacksRules(groups.contains(&group));
            node.feed(Input::Balancer(group, event)).await;
        }
        if groups.is_empty() {
            return;
        }
        reported_groups = groups;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
