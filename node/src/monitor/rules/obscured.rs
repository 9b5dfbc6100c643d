//! Problems of which a look at the mesh cannot tell whether they go on.

use super::Observations;
use baton_api::finding::{Finding, FindingKind, Severity};

impl Observations {
    /// Whether facts for an earlier `finding` are lacking, or one of the `present` findings hides it.
    pub(in crate::monitor) fn obscure(&self, finding: &Finding, present: &[Finding]) -> bool {
        if finding.servers.iter().any(|server| self.is_away(server)) {
            return true;
        }
        let Some(group) =
            self.status.groups.iter().find(|group| finding.group.as_ref() == Some(&group.name))
        else {
            return false;
        };
        match finding.kind {
            // A service counts as out of use while nothing is known of its balancer.
            FindingKind::Service => {
                !group.watchers.is_empty()
                    && group.watchers.iter().all(|server| self.is_away(server))
            }
            FindingKind::Site if present.iter().all(|other| other.id() != finding.id()) => {
                let record = self.status.sites.get(&group.name);
                let is_worse = |other: &Finding| {
                    other.group == finding.group && other.severity == Severity::Critical
                };
                let lacks_visit = record.is_some_and(|record| {
                    let is_unheard = |server: &String| {
                        group.watchers.contains(server)
                            && !record
                                .views
                                .iter()
                                .any(|view| view.is_inner || view.balancer == *server)
                    };
                    !record.is_off && finding.servers.iter().any(is_unheard)
                });
                lacks_visit || present.iter().any(is_worse)
            }
            _ => false,
        }
    }
}
