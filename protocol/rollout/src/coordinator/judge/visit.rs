//! Blocks a rollout whose new instances cannot serve through no fault of the release: a page fails
//! on all servers, or a balancer cannot connect. Failing pages are found by visits, baton's own
//! test requests.

use super::RolloutEvaluation;
use crate::cluster::command::RolloutVerdict;
use crate::cluster::rollout::HoldReason;
use crate::fix::explain;
use crate::legacy_text::SHARED_PAGE;
use baton_base::id::NodeId;
use baton_base::limits::PAGE_BYTES_MAX;
use baton_base::text;

impl RolloutEvaluation<'_> {
    /// Whether the next step waits for a visit of the real site.
    pub(super) fn awaits_real_site(self) -> bool {
        self.reports.site_check(self.name).is_some_and(|site_check| site_check.is_awaited(self.now))
    }

    /// Whether a page fails both on a new instance and on the other servers that have repeated the
    /// visit.
    pub(super) fn has_shared_page_failure(self) -> bool {
        self.reports.visit_checks(self.name).is_some_and(|it| it.shared_failure.is_some())
    }

    /// Blocks the rollout during a shared page failure, and unblocks it afterwards.
    pub(super) fn shared_page_verdict(self) -> Option<RolloutVerdict> {
        let is_blocked_by_page = self.rollout.hold_reason() == Some(HoldReason::SharedPage);
        let Some(shared_failure) = self.reports.visit_checks(self.name)?.shared_failure.as_ref()
        else {
            return (is_blocked_by_page && self.reports.has_waited_for_reports(self.now))
                .then_some(RolloutVerdict::Unblock);
        };
        let reason = explain(format!(
            "{SHARED_PAGE}: {} on the new instance of {}, and on the one that serves on {}. Something that both depend on seems to be down, \
             and the rollout goes on when that is back. A correction can be deployed meanwhile. For the cause: ",
            text::shorten(&shared_failure.path, PAGE_BYTES_MAX),
            self.node_name(shared_failure.holder),
            self.node_name(shared_failure.reference),
        ))
        .append(self.log_hint());
        (!is_blocked_by_page).then_some(HoldReason::SharedPage.block(reason))
    }

    /// Describes a server that is ready on the release, but to which a balancer cannot connect.
    pub(super) fn connection_blocker(self) -> Option<String> {
        if self.group.is_rolling_back() {
            return None;
        }
        let has_release = |node: &NodeId| {
            self.service(*node)
                .is_some_and(|service| service.condition_on(self.rollout.release).is_some())
        };
        let mut updated_servers =
            self.group.counted_members().chain(self.new_members()).filter(has_release);
        updated_servers.find_map(|node| {
            self.reports.describe_failed_check(self.now, self.cluster, self.name, node)
        })
    }
}
