//! The checks of a plan that need only the log and the leader's reports. The daemon adds those that
//! need facts from the servers.

use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::slot::SideBySide;
use baton_base::time::{Instant, UnixTime};
use baton_document::policy::cap::CapError;
use baton_problem::fix::Explanation;
use baton_protocol::node::Node;
use baton_rollout::group::state::Group;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::health::report::MemoryShortage;
use baton_rollout::log::command::NewRollout;
use baton_rollout::log::event::CommandRejection;
use baton_rollout::rollout::state::RolloutDirection;
use baton_traffic::balancer::reading::AgentCheckState;

use super::{PlannedRelease, RolloutPlan};
use crate::command_names::with_current_names;
use crate::fix::Fix;
use crate::problem::{Problem, ProblemKind};
use crate::wall_clock::unix_time;

/// A rollout that is planned, and the node that knows about its group.
#[derive(Clone, Copy)]
pub(super) struct PlannedChange<'a> {
    pub(super) node: &'a Node,
    pub(super) now: Instant,
    pub(super) name: &'a GroupName,
    pub(super) group: &'a Group,
    pub(super) planned: &'a PlannedRelease,
    pub(super) release: Option<ReleaseId>,
    /// Share of a canary for this release alone.
    pub(super) canary: Option<u8>,
    pub(super) plan: &'a RolloutPlan,
}

/// Returns the problem of a group whose only server would restart.
pub(super) fn single_server(kind: ProblemKind, group: &str) -> Problem {
    kind.blocker("the group has one server, so an update means downtime").with_fixes([
        Fix::second_port(group, "PORT")
            .hint("behind nginx or HAProxy, a new release can start beside the old one"),
        Fix::allow_downtime(group).hint("or, to allow the downtime"),
        Fix::manual("to allow it once, give that option to baton deploy or baton rollback"),
    ])
}

impl<'a> PlannedChange<'a> {
    pub(super) fn problems(self) -> Vec<Problem> {
        let checks = [
            Self::quorum,
            Self::conflict,
            Self::rejection,
            Self::unreachable_servers,
            Self::unreadable_balancer,
            Self::unmeasurable_gate,
            Self::canary_share,
            Self::deleted_release,
            Self::freeze,
            Self::rollback_past_task,
            Self::missing_balancer,
            Self::sticky_cookie,
        ];
        let mut problems = Vec::from_iter(checks.into_iter().filter_map(|check| check(self)));
        problems.extend(self.balancer_setup().into_iter().chain(self.memory()));
        problems
    }

    fn is_rollback(self) -> bool {
        let Self { group, release, .. } = self;
        release.is_some_and(|id| group.completed.contains(&id) && group.stable != Some(id))
    }

    fn quorum(self) -> Option<Problem> {
        let problem = ProblemKind::Quorum.blocker("no quorum: too few voters reach each other");
        self.node.leader().is_none().then(|| problem.with_fix(Fix::status().hint("to see which")))
    }

    fn conflict(self) -> Option<Problem> {
        let active = self.node.cluster().conflicting_rollout(self.group, self.release)?;
        Some(ProblemKind::Conflict.blocker(with_current_names(active.conflict())))
    }

    fn freeze(self) -> Option<Problem> {
        let is_new = self.release.is_none_or(|release| !self.group.completed.contains(&release));
        let window = self.group.freeze_at(UnixTime(unix_time().as_secs())).filter(|_| is_new)?;
        let rejection = CommandRejection::Frozen { group: self.name.clone(), window };
        Some(ProblemKind::Freeze.blocker(rejection))
    }

    fn rollback_past_task(self) -> Option<Problem> {
        self.node.cluster().rollback_problem((self.name, self.group), self.release?)
    }

    /// Finds why the log would reject the rollout now, apart from a conflict and a freeze window.
    fn rejection(self) -> Option<Problem> {
        let Self { name, group, planned, .. } = self;
        let cluster = self.node.cluster();
        let is_free = cluster.conflicting_rollout(group, self.release).is_none();
        let rejection = match (planned, &group.service, self.release.filter(|_| is_free)) {
            (PlannedRelease::New(service, _), Some(current), _)
                if is_free && service != current =>
            {
                cluster.wrong_service_error(name, current, service)
            }
            (.., Some(release)) => {
                let new_rollout = NewRollout {
                    group: name.clone(),
                    release,
                    expected_generation: group.generation,
                    direction: match planned {
                        PlannedRelease::NewOrEarlier(_) => group.direction_to(release),
                        _ => RolloutDirection::Forward,
                    },
                    person: String::new(),
                    skips_error_guard: false,
                    allow_downtime: false,
                    canary: None,
                };
                cluster.check_rollout(group, &new_rollout, UnixTime(unix_time().as_secs())).err()?
            }
            (.., None) => match group.planned_limit() {
                Err(error) => error.into(),
                Ok(_) => CommandRejection::Policy(cluster.blue_green_blocker(name, group)?),
            },
        };
        match rejection {
            CommandRejection::Frozen { .. } => None,
            _ if rejection != CapError::SingleServer.into() => {
                Some(ProblemKind::Rejected.blocker(with_current_names(rejection)))
            }
            _ if self.hotfix_advice().is_some() && !self.is_rollback() => None,
            _ => Some(single_server(ProblemKind::Rejected, name.as_str())),
        }
    }

    fn hotfix_advice(self) -> Option<Explanation> {
        let (cluster, leader) = (self.node.cluster(), self.node.coordinator());
        cluster.hotfix_advice((self.name, self.group), self.release, |node| {
            leader.is_some_and(|it| it.reports().is_silent_for_all(self.now, cluster, node))
        })
    }

    /// Names the unreachable members if they use up the cap, because then no other member gets a
    /// permit.
    fn unreachable_servers(self) -> Option<Problem> {
        let Self { now, group, .. } = self;
        if self.is_rollback() {
            return None;
        }
        if let Some(advice) = self.hotfix_advice() {
            return Some(ProblemKind::Silent.blocker(advice));
        }
        let (cluster, reports) = (self.node.cluster(), self.node.coordinator()?.reports());
        let limit = group.planned_limit().ok()? as usize;
        let silent = group
            .counted_members()
            .filter(|node| reports.fresh_report(now, cluster, *node).is_none());
        let names = Vec::from_iter(silent.map(|node| cluster.node_name(node)));
        let consequence = match group.can_switch_files {
            true => "so the rollout could not end".to_owned(),
            false => format!("and at most {limit} may be down"),
        };
        (names.len() >= limit.max(1)).then(|| {
            let names = names.join(", ");
            ProblemKind::Silent
                .blocker(format!("{names} cannot be reached, {consequence}: bring it back first"))
        })
    }

    /// Names a balancer that its node cannot read, or that cannot follow a shift to a second port.
    fn unreadable_balancer(self) -> Option<Problem> {
        let (group, status) = (self.group, self.status()?);
        let has_second_port =
            |node: &NodeId| group.members.get(node).is_some_and(|it| it.ports.has_second_port());
        let shift_blocker = || {
            let mut servers = group.counted_members().filter(has_second_port);
            servers.find_map(|node| status.traffic().update_blocker(node))
        };
        let reason = status.traffic().read_problem().or_else(shift_blocker)?;
        let blocks = group.counted_members().next().is_some() && !self.is_rollback();
        Some(Problem { blocks, ..ProblemKind::Balancer.with_message(with_current_names(reason)) })
    }

    /// Names a gate that no server can measure. The rollout would wait for it.
    fn unmeasurable_gate(self) -> Option<Problem> {
        let (cluster, reports) = (self.node.cluster(), self.node.coordinator()?.reports());
        let mut gates = self.group.document.policy.gates.iter().filter(|gate| !gate.is_approval());
        let reason = gates
            .find_map(|gate| reports.unmeasurable_reason(self.now, cluster, self.name, gate))?;
        Some(ProblemKind::Gate.blocker(with_current_names(reason)))
    }

    fn canary_share(self) -> Option<Problem> {
        let status = self.status().filter(|_| !self.plan.stages.is_empty())?;
        let blocker = match self.canary {
            Some(_) => status.traffic_share_problem()?,
            None => status.traffic_share_blocker()?,
        };
        Some(ProblemKind::Canary.blocker(self.hotfix_advice().unwrap_or(blocker)))
    }

    /// Finds a release of an earlier rollout that every server has deleted. A new rollout would wait
    /// for it forever.
    fn deleted_release(self) -> Option<Problem> {
        let (group, release, reports) =
            (self.group, self.release?, self.node.coordinator()?.reports());
        let is_earlier =
            group.stable != Some(release) && group.rollouts.iter().any(|it| it.release == release);
        let is_deleted = reports.has_waited_for_reports(self.now)
            && reports.nodes_with_release(release).next().is_none();
        (is_earlier && is_deleted).then(|| {
            ProblemKind::DeletedRelease.blocker(format!(
                "no server has {} any more: build it again, and deploy its files with another --version",
                self.node.cluster().version_of(release)
            ))
        })
    }

    fn missing_balancer(self) -> Option<Problem> {
        let Self { name, group, .. } = self;
        let cluster = self.node.cluster();
        let has_hooks =
            |node| self.status().and_then(|it| it.service(node)).is_some_and(|it| it.has_hooks);
        // A server with a shared socket is never drained.
        let needs_none = group.has_activation()
            || self.plan.is_files
            || group.stable.is_some_and(|release| cluster.is_plain(release))
            || group.members.iter().all(|(node, member)| {
                member.ports.side_by_side == Some(SideBySide::Socket) || has_hooks(*node)
            });
        (!group.is_watched() && !needs_none).then(|| {
            let problem = format!(
                "baton is not connected to a balancer of {name}: requests that reach a server during its restart fail, \
                 unless hooks or a balancer_delay keep them away"
            );
            ProblemKind::NoBalancer.with_message(problem).with_fixes([
                Fix::apply_haproxy(name).hint(format!("if HAProxy sends to {name}, run on its server")),
                Fix::apply_nginx(name).hint("if nginx does"),
                Fix::create_group(name).option("--behind", "ITS_ADDRESS").hint(format!(
                    "any other balancer can check the health path, /{name} on port 7401, or"
                )),
            ])
        })
    }

    /// Finds why a balancer would not notice a drain. Only the leader knows whether the agent-checks
    /// work.
    fn balancer_setup(self) -> Vec<Problem> {
        let (name, group, cluster) = (self.name, self.group, self.node.cluster());
        let Some(status) =
            self.status().filter(|it| group.is_watched() && it.traffic().read_problem().is_none())
        else {
            return Vec::new();
        };
        let agent_check_problem = |node: &NodeId| {
            let state = status.traffic().to(*node)?.agent_check;
            let entry = status
                .all_balancer_entries()
                .find(|it| it.id.node == *node && it.server.agent_check == state);
            let server = cluster.node_name(*node)
                + &entry.map(|it| it.server.address_suffix()).unwrap_or_default();
            let (text, fix) = match state {
                AgentCheckState::Works => return None,
                AgentCheckState::Unreachable => (
                    format!("the balancer cannot connect to the agent-check of {server}"),
                    Fix::doctor().hint("for the cause"),
                ),
                AgentCheckState::Missing => (
                    format!(
                        "the balancer has no agent-check for {server}, and would go on sending to it"
                    ),
                    Fix::apply_haproxy(name).hint("on its machine"),
                ),
            };
            Some(ProblemKind::Balancer.with_message(text).with_fix(fix))
        };
        let config_problems = status.config_warnings().map(|(node, it)| {
            let text = format!("{}\n    {}", it.problem, it.fix);
            ProblemKind::Balancer.with_message(text).on_server(&cluster.node_name(node))
        });
        group.members.keys().filter_map(agent_check_problem).chain(config_problems).collect()
    }

    fn status(self) -> Option<GroupStatus<'a>> {
        // `group` may be a copy in which dead servers are absent.
        Some(GroupStatus { group: self.group, ..self.node.group_status(self.now, self.name)? })
    }

    fn memory(self) -> Vec<Problem> {
        let cluster = self.node.cluster();
        let shortage = |node: NodeId| {
            let service = self.status()?.service(node)?;
            let MemoryShortage { used_mib, available_mib } = service.memory_shortage?;
            let server =
                Some(cluster.node_name(node)).filter(|it| self.plan.restarts.contains(it))?;
            Some(ProblemKind::Memory.with_message(format!(
                "{server} may lack memory for a second instance: the service uses up to {used_mib} MiB, and {available_mib} MiB are available"
            )))
        };
        self.group.counted_members().filter_map(shortage).collect()
    }

    /// Finds a balancer whose own sticky cookie sends a canary more than its share of the users.
    fn sticky_cookie(self) -> Option<Problem> {
        self.group.share_of_users(0).filter(|_| !self.plan.stages.is_empty())?;
        let status = self.status()?;
        let balancer = status.traffic().sticky_balancer()?;
        let text = format!(
            "HAProxy on {balancer} binds users to servers with `cookie`, so earlier users of a canary's server return to it, beyond its share"
        );
        let fix = Fix::apply_haproxy(self.name)
            .hint("to let baton bind them, remove that option, and then");
        Some(ProblemKind::Canary.with_message(text).with_fix(fix.on(balancer)))
    }
}
