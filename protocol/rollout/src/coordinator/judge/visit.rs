//! Rollouts whose new instances cannot be served, through no fault of the release: a page fails everywhere, or a balancer is locked out.

use super::RolloutEvaluation;
use crate::fleet::command::Verdict;
use crate::fleet::rollout::HoldReason;
use crate::released_text::SHARED_PAGE;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::limits::PAGE_BYTES_MAX;
use baton_base::text;

impl RolloutEvaluation<'_> {
    /// Whether the next step waits for a visit of the real site.
    pub(super) fn awaits_real_site(self) -> bool {
        self.evidence.site_trial(self.name).is_some_and(|trial| trial.is_awaited(self.now))
    }

    /// Whether a page fails on a new instance, and on those with which it is compared.
    pub(super) fn shares_page(self) -> bool {
        self.evidence.doubts(self.name).is_some_and(|it| it.shared.is_some())
    }

    /// Blocks the rollout while that is so, and unblocks it afterwards.
    pub(super) fn shared_page(self) -> Option<Verdict> {
        let says_so = self.rollout.hold() == Some(HoldReason::SharedPage);
        let Some(shared) = self.evidence.doubts(self.name)?.shared.as_ref() else {
            return (says_so && self.evidence.has_listened(self.now)).then_some(Verdict::Unblock);
        };
        let reason = format!(
            "{SHARED_PAGE}: {} on the new instance of {}, and on the one that serves on {}. Something that both depend on seems to be down, \
             and the rollout goes on when that is back. A correction can be deployed meanwhile. For the cause: {}",
            text::shorten(&shared.path, PAGE_BYTES_MAX),
            self.called(shared.holder),
            self.called(shared.witness),
            self.log()
        );
        (!says_so).then_some(HoldReason::SharedPage.block(reason))
    }

    /// Names a server with the release whose service is ready, and to which a balancer cannot connect.
    pub(super) fn out_of_reach(self) -> Option<String> {
        if self.fleet.level() < Level::FIFTH || self.group.is_going_back() {
            return None;
        }
        let has_release = |node: &NodeId| {
            self.service(*node).is_some_and(|it| it.condition_on(self.rollout.release).is_some())
        };
        let mut updated = self.group.counted().chain(self.newcomers()).filter(has_release);
        updated.find_map(|node| self.evidence.out_of_reach(self.now, self.fleet, self.name, node))
    }
}
