//! Loop that renews the survey, or copies the leader's.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::LogIndex;
use baton_mesh::membership::FULL_MESH_MAX;

use super::sites::Visits;
use super::{Survey, news};
use crate::monitor::health::Dials;
use crate::monitor::query::{Query, SurveyQuery};
use crate::monitor::{Monitor, overview};
use baton_api::finding::{Finding, FindingKind};
use baton_api::view::{self, Status};
use baton_host::clock;
use baton_host::store::write_atomically;

/// Pause between two rounds: while the mesh changes, and otherwise.
const TICK: Duration = Duration::from_secs(2);
const ROUND_EVERY: Duration = Duration::from_secs(10);

/// Pause between two self-checks of a mesh without problems, and between two in which each server connects to all others.
const CHECK_EVERY: Duration = Duration::from_secs(30);
const DIAL_EVERY: Duration = Duration::from_secs(300);

/// Times of the last work.
#[derive(Default)]
struct Rounds {
    began_at: Option<Instant>,
    checked_at: Option<Instant>,
    dialed_at: Option<Instant>,
    /// Log index and number of connections at the last round.
    state: (LogIndex, usize),
    has_problems: bool,
    visits: Visits,
}

pub(super) fn is_due(last: Option<Instant>, every: Duration) -> bool {
    last.is_none_or(|at| at.elapsed() >= every)
}

/// Runs until the node ends.
pub(in crate::monitor) async fn run(monitor: Monitor) {
    let (mut rounds, mut stored) = (Rounds::default(), monitor.board.survey.borrow().durable());
    loop {
        tokio::time::sleep(TICK).await;
        let role = monitor.node.look(|this, _| {
            let (cluster, own) = (this.cluster(), this.id());
            let is_near = cluster.is_voter(own) || cluster.members().len() <= FULL_MESH_MAX;
            (this.is_leader(), is_near, (cluster.applied(), this.connected().count()))
        });
        let Some((leads, is_near, state)) = role.await else { return };
        let is_wanted = leads && monitor.board.is_survey_wanted.swap(false, Ordering::Relaxed);
        let is_early =
            is_wanted || (leads && (state != rounds.state || rounds.visits.lack_answers()));
        // Thousands of nodes must not ask the leader in vain.
        if !(is_near || monitor.events.has_listener())
            || !(is_early || is_due(rounds.began_at, ROUND_EVERY))
        {
            continue;
        }
        if is_wanted {
            rounds.visits.hurry();
            rounds.dialed_at.take_if(|at| at.elapsed() >= ROUND_EVERY);
        }
        if is_wanted || state.1 != rounds.state.1 {
            rounds.checked_at = None;
        }
        (rounds.began_at, rounds.state) = (Some(Instant::now()), state);
        let survey = match monitor.node.ask_leader::<Survey>(&SurveyQuery::LastSurvey).await {
            Some(survey) => survey,
            None if is_near => match rounds.renew(&monitor, leads).await {
                Some(survey) => survey,
                None => continue,
            },
            None => continue,
        };
        let mut unknown = survey.news_since(&monitor.board.survey.borrow());
        unknown.retain(|event| !monitor.events.has(&event.key));
        let durable = survey.durable();
        monitor.board.survey.send_replace(survey);
        if !unknown.is_empty() {
            monitor.events.append(None, unknown).await;
        }
        if durable != stored {
            stored.clone_from(&durable);
            let file = Survey::file(&monitor.node.data_dir);
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || write_atomically(&file, &durable)).await
            {
                tracing::warn!(%error, "cannot store the problems; after a restart, some may be announced again");
            }
        }
    }
}

async fn status(monitor: &Monitor) -> Option<Status> {
    let own = monitor.node.look(view::status).await.filter(|status| status.node.is_some())?;
    overview::complete(monitor, own, None).await.ok()
}

impl Rounds {
    /// Renews the facts that are due. Only a node that `leads` knows enough to announce a change.
    async fn renew(&mut self, monitor: &Monitor, leads: bool) -> Option<Survey> {
        let mut survey = monitor.board.survey.borrow().clone();
        survey.is_established |= leads;
        let before = status(monitor).await?;
        let has_changed = self.visits.follow(&before);
        let every = if self.has_problems { ROUND_EVERY / 2 } else { CHECK_EVERY };
        if has_changed || is_due(self.checked_at, every) {
            self.checked_at = Some(Instant::now());
            let question =
                Query::Survey(SurveyQuery::SelfCheck(self.dials(&survey, &before))).encode();
            survey.health = monitor.self_checks(&question).await;
            if leads {
                survey.followers.renew(&monitor.node, &before, &survey.health).await;
                let names = monitor.node.look(|this, _| {
                    Vec::from_iter(
                        this.cluster().members().values().map(|member| member.name.to_string()),
                    )
                });
                names.await.into_iter().for_each(|names| survey.remember_setups(&names));
            }
        }
        self.visits.renew(&monitor.node, &before, &mut survey).await;
        let seen = survey.beside(status(monitor).await?);
        let present = seen.judge(|_| true);
        self.has_problems = present.iter().any(|finding| finding.kind != FindingKind::Voters);
        let found = present.iter().map(|finding| (finding.id(), finding.clone())).collect_map();
        let is_obscured = |finding: &Finding| !leads || seen.obscure(finding, &present);
        let changes = survey.tracker.observe(clock::wall(), found, is_obscured);
        news::add(&mut survey.news, changes, clock::wall());
        Some(survey)
    }

    fn dials(&mut self, Survey { health, .. }: &Survey, status: &Status) -> Dials {
        if is_due(self.dialed_at, DIAL_EVERY) {
            self.dialed_at = Some(Instant::now());
            return Dials::All;
        }
        let unreachable =
            health.nodes.iter().flat_map(|node| &node.unreachable).map(|failed| &failed.node);
        Dials::Only(
            unreachable
                .chain(&health.silent)
                .chain(status.silent.iter().flatten())
                .cloned()
                .collect_set(),
        )
    }
}
