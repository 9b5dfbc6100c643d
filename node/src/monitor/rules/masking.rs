//! Decides when a problem that is not observed any more may still exist, because its data is
//! missing or a worse problem hides it.

use super::Observations;
use baton_api::problems::{Problem, ProblemKind, Severity};

impl Observations {
    /// Whether the data to check the earlier `problem` is missing, or one of the `current` problems
    /// hides it.
    pub(in crate::monitor) fn is_masked(&self, problem: &Problem, current: &[Problem]) -> bool {
        if problem.servers.iter().any(|server| self.is_absent(server)) {
            return true;
        }
        let Some(group) =
            self.status.groups.iter().find(|group| problem.group.as_ref() == Some(&group.name))
        else {
            return false;
        };
        match problem.kind {
            // A service counts as out of use while nothing is known about its balancer.
            ProblemKind::Service => {
                !group.watchers.is_empty()
                    && group.watchers.iter().all(|server| self.is_absent(server))
            }
            ProblemKind::Site if current.iter().all(|other| other.id() != problem.id()) => {
                let record = self.status.sites.get(&group.name);
                let is_critical_in_group = |other: &Problem| {
                    other.group == problem.group && other.severity == Severity::Critical
                };
                // The site is visited (gets baton's own test requests) through each balancer, and
                // one of those results is missing.
                let lacks_visit = record.is_some_and(|record| {
                    let is_unreported = |server: &String| {
                        group.watchers.contains(server)
                            && !record
                                .views
                                .iter()
                                .any(|view| view.is_inner || view.balancer == *server)
                    };
                    !record.is_off && problem.servers.iter().any(is_unreported)
                });
                lacks_visit || current.iter().any(is_critical_in_group)
            }
            _ => false,
        }
    }
}
