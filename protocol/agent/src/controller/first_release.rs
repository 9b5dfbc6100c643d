//! Decides when the first release of a group has failed. Such a release has no predecessor to go
//! back to, so the verdict only lets the waiting command end early, with the cause. The service
//! keeps running, and the rollout goes on if it recovers.

use core::time::Duration;

use super::{ControllerContext, ServiceController};
use crate::service::{InstanceProcess, ProbeFailure, ServiceEvent};
use baton_base::id::{ReleaseId, RolloutId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;
use baton_base::time::Instant;
use baton_rollout::health::report::{ServiceCondition, StartFailure, StartFailureKind};
use baton_rollout::legacy_text::STARTING;
use baton_traffic::visit::{VisitResponse, VisitResult};

/// One crash may come from a race with a database that starts, too.
const CRASHES_MAX: u32 = 2;

/// Time for which the service may answer with a server error other than 503.
const SERVER_ERROR_TIMEOUT: Duration = Duration::from_secs(10);

/// What a server has seen of one attempt at a group's first release.
#[derive(Debug)]
pub(super) struct FirstRelease {
    /// The rollout, and how often it was resumed.
    attempt: (RolloutId, u32),
    release: ReleaseId,
    deadline: Duration,
    started_at: Option<Instant>,
    crash_count: u32,
    last_crash: String,
    server_errors_since: Option<Instant>,
    front_page: Option<FailingPage>,
}

/// A front page that answers with a server error, although the health check passes.
#[derive(Debug)]
struct FailingPage {
    since: Instant,
    /// Whether the last visit began after the time that the page gets.
    is_lasting: bool,
    reason: String,
}

impl ServiceController {
    /// Begins anew with each attempt and release.
    pub(super) fn track_first_release(&mut self, context: ControllerContext<'_>) {
        let assignment = &self.assignment;
        let current =
            assignment.attempt.zip(assignment.installable_release).filter(|(_, release)| {
                assignment.is_first_release && self.journal.installed == Some(*release)
            });
        let spec = current.and_then(|(_, release)| context.release_manager.service(release));
        // An adopted service has served before baton came.
        let spec = spec
            .filter(|it| !it.run.command.is_empty() || it.is_files_only || it.container.is_some());
        let Some(((attempt, release), spec)) = current.zip(spec) else {
            self.first_release = None;
            return;
        };
        self.first_release.take_if(|it| (it.attempt, it.release) != (attempt, release));
        let first = self.first_release.get_or_insert(FirstRelease {
            attempt,
            release,
            deadline: spec.ready.deadline,
            started_at: None,
            crash_count: 0,
            last_crash: String::new(),
            server_errors_since: None,
            front_page: None,
        });
        if matches!(self.active.process, InstanceProcess::Running { release: it, .. } if it == release)
        {
            first.started_at.get_or_insert(context.now);
        }
    }

    pub(super) fn observe_first_release(&mut self, now: Instant, event: &ServiceEvent) {
        let Some(first) = self.first_release.as_mut().filter(|_| self.state.should_run()) else {
            return;
        };
        match event {
            ServiceEvent::Exited { reason }
            | ServiceEvent::Crashed { reason }
            | ServiceEvent::StartFailed { reason, .. } => {
                first.crash_count = first.crash_count.saturating_add(1);
                first.last_crash.clone_from(reason);
                first.started_at.get_or_insert(now);
            }
            ServiceEvent::Probed(Err(ProbeFailure::ServerError(_))) => {
                first.server_errors_since.get_or_insert(now);
            }
            ServiceEvent::Probed(_) => first.server_errors_since = None,
            _ => {}
        }
    }

    /// Records a visit that began at `began_at`, and returns whether its front page fails.
    pub(super) fn fails_first_front_page(
        &mut self,
        began_at: Instant,
        visit: &VisitResult,
        front_page: &str,
    ) -> bool {
        let Some(first) = &mut self.first_release else { return false };
        let page =
            visit.find(front_page).filter(|it| matches!(it.response, VisitResponse::Status(500..)));
        let since = first.front_page.as_ref().map_or(began_at, |it| it.since);
        first.front_page = page.map(|page| {
            // With 503, a service says that it needs more time.
            let timeout =
                match self.has_explicit_deadline || page.response == VisitResponse::Status(503) {
                    true => first.deadline,
                    false => SERVER_ERROR_TIMEOUT,
                };
            let reason = format!("{page}\n{}", visit.output);
            let reason = text::shorten(reason.trim_end(), REASON_BYTES_MAX);
            FailingPage { since, is_lasting: began_at >= since.after(timeout), reason }
        });
        first.front_page.is_some()
    }

    /// Returns the condition of a first release that is ready, but has not passed its visit.
    pub(super) fn first_release_condition(&self) -> Option<ServiceCondition> {
        let first = self.first_release.as_ref().filter(|_| self.is_ready_but_unvisited())?;
        Some(match &first.front_page {
            Some(FailingPage { is_lasting: true, reason, .. }) => {
                ServiceCondition::Unready { reason: reason.clone() }
            }
            Some(FailingPage { reason, .. }) => {
                ServiceCondition::Moving { step: format!("{STARTING} ({reason})") }
            }
            None => ServiceCondition::Settling,
        })
    }

    pub(super) fn start_failure(&self, now: Instant) -> Option<StartFailure> {
        let first = self.first_release.as_ref()?;
        let (process, fails_fast) = (&self.active.process, !self.has_explicit_deadline);
        let has_passed =
            |since: Option<Instant>, time| since.is_some_and(|it| now >= it.after(time));
        let is_late =
            has_passed(first.started_at, first.deadline) && self.active.ready_since().is_none();
        let has_given_up = self.active.restart_policy.is_given_up();
        let failing_page =
            first.front_page.as_ref().filter(|it| it.is_lasting && self.is_ready_but_unvisited());
        let (kind, reason) = if let Some(page) = failing_page {
            (StartFailureKind::FrontPage, page.reason.clone())
        } else if first.crash_count >= CRASHES_MAX && (fails_fast || is_late || has_given_up) {
            (StartFailureKind::Crashes, first.last_crash.clone())
        } else if fails_fast && has_passed(first.server_errors_since, SERVER_ERROR_TIMEOUT) {
            (StartFailureKind::ServerErrors, process.unready_reason())
        } else if is_late {
            (StartFailureKind::Deadline, self.active.timeout_reason())
        } else {
            return None;
        };
        let reason = text::shorten(&reason, REASON_BYTES_MAX);
        Some(StartFailure { attempt: first.attempt, kind, reason })
    }
}
