//! The health report that a node sends to the leader. On the basis of these reports, the leader
//! grants permits (permissions to take a server out of service).
//!
//! The leader requests reports in numbered rounds. A report names the last round that the node has
//! seen, which tells the leader how old the report is.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::state::CrashReport;
use crate::gate::state::GateReadings;
use crate::group::state::Group;
use crate::legacy_text::{self, describe_left_open};
use crate::worker::state::WorkerLimitsByGroup;
use baton_base::codec::{self, Field};
use baton_base::id::{
    GroupName, Incarnation, NodeId, PermitId, ReleaseId, RevisionId, RolloutId, Round, VoterId,
};
use baton_base::slot::Slot;
use baton_guard::Deployment;
use baton_guard::probes::FailureExtent;
use baton_traffic::balancer::config_warning::BalancerConfigWarning;
use baton_traffic::balancer::reading::{BalancerReading, BalancerStatus};
use baton_traffic::site::closure::ClosureReport;
use baton_traffic::visit::real_site::SiteVisitResult;
use baton_traffic::visit::{BalancerSite, VisitReport};

/// Response to the leader's request. A node also sends it unprompted when something changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// Last round in which a leader requested a report. The report's age counts from the start of
    /// that round.
    pub round: Round,
    /// Current incarnation of the node (run of its daemon).
    pub incarnation: Incarnation,
    /// Releases that are whole, verified and synced on the node's disk.
    pub staged: BTreeSet<ReleaseId>,
    /// Releases that are being fetched, with the share on disk, in thousandths.
    pub fetching: BTreeMap<ReleaseId, u16>,
    /// Errors of releases whose last transfer attempt failed.
    pub fetch_errors: BTreeMap<ReleaseId, String>,
    /// Status of the node's service in each of its groups.
    pub services: BTreeMap<GroupName, ServiceReport>,
    /// Open maintenance permit under which all services of the node are out of use, so that the
    /// work may begin.
    pub withdrawn_under: Option<PermitId>,
    /// Latest reading of the local balancer, for each group that the node watches.
    pub balancers: BTreeMap<GroupName, BalancerReading>,
    /// Readings of the gates that the node can measure.
    pub gates: GateReadings,
    /// Releases whose files the node is linking, syncing or checking. Its share in `fetching`
    /// stands still meanwhile.
    #[serde(with = "Field::<4>")]
    pub awaits_disk: BTreeSet<ReleaseId>,
    /// Warnings about the configuration of the local balancer.
    #[serde(with = "Field::<5>")]
    pub config_warnings: BTreeMap<GroupName, Vec<BalancerConfigWarning>>,
    /// The local balancer's site for each group that it reaches by HTTP.
    #[serde(with = "Field::<5>")]
    pub sites: BTreeMap<GroupName, BalancerSite>,
    /// Groups whose local site is still the one that baton 0.5 set up.
    #[serde(with = "Field::<6>")]
    pub old_sites: BTreeSet<GroupName>,
    /// Results of the visits (baton's own test requests) to real sites that the leader has recently
    /// requested.
    #[serde(with = "Field::<6>")]
    pub site_visits: BTreeMap<GroupName, SiteVisitResult>,
    /// Worker limits that this node has fully applied: no worker that they forbid still runs.
    #[serde(with = "Field::<6>")]
    pub worker_limits: WorkerLimitsByGroup,
    /// Sites that this balancer has closed, each with its maintenance.
    #[serde(with = "Field::<6>")]
    pub site_closures: BTreeMap<GroupName, ClosureReport>,
    /// Members from which nothing arrives at this node.
    #[serde(with = "Field::<7>")]
    pub unreached_members: BTreeSet<NodeId>,
    /// Why the node cannot write its state.
    #[serde(with = "Field::<8>")]
    pub write_fault: Option<WriteFault>,
    /// Voter that the log has for this node, and that the node can no longer run.
    #[serde(with = "Field::<8>")]
    pub lost_voter: Option<VoterId>,
}

/// Why a server cannot write its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum WriteFault {
    /// A write has not ended for seconds.
    #[error("its disk does not answer")]
    Hangs,
    /// The disk or the quota is full.
    #[error("its disk is full")]
    Full,
    /// Writes fail with this error.
    #[error("its disk fails: {0}")]
    Fails(String),
}

impl HealthReport {
    /// Reduces the readings of balancers, the largest first, until the report takes at most
    /// `bytes_max`. The leader would hang up on a larger one, and so hear nothing of this node.
    pub fn shrink_to(&mut self, bytes_max: usize) {
        while !self.balancers.is_empty() && codec::encode(self).len() > bytes_max {
            let statuses = self.balancers.values_mut().map(|reading| &mut reading.status);
            let seen = statuses.filter(|status| matches!(status, BalancerStatus::Seen(_)));
            let Some(largest) = seen.max_by_key(|status| codec::encode(status).len()) else {
                return;
            };
            match largest {
                BalancerStatus::Seen(servers) if servers.values().any(|it| it.routes.is_some()) => {
                    servers.values_mut().for_each(|server| server.routes = None);
                }
                _ => {
                    let reason = "it has too many servers and groups for one report; move some \
                                  groups to another balancer";
                    *largest = BalancerStatus::Unreadable { reason: reason.to_owned() };
                }
            }
        }
    }

    /// Whether `other` agrees in everything that matters for granting and beginning permits. A
    /// change in these fields is reported at once.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.services == other.services
            && self.staged == other.staged
            && self.incarnation == other.incarnation
            && self.balancers == other.balancers
            && self.withdrawn_under == other.withdrawn_under
            && self.gates == other.gates
            && self.site_visits == other.site_visits
            && self.worker_limits == other.worker_limits
            && self.site_closures == other.site_closures
            && self.write_fault == other.write_fault
    }
}

/// Status of one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceReport {
    /// Release that runs, or is meant to run.
    pub release: Option<ReleaseId>,
    /// Availability of the service.
    pub condition: ServiceCondition,
    /// Slot of that release.
    pub slot: Slot,
    /// Second instance, in the other slot.
    pub spare: Option<SpareReport>,
    /// Set if there is too little memory for a second instance.
    pub memory_shortage: Option<MemoryShortage>,
    /// Reason why a worker of the service does not run.
    pub worker_failure: Option<String>,
    /// Release whose static files were also made available to the service, with the result of that
    /// step.
    pub assets: Option<(ReleaseId, Result<(), String>)>,
    /// Kind of the failure, if the service is meant to run and does not pass its probe.
    #[serde(with = "Field::<4>")]
    pub failure_extent: Option<FailureExtent>,
    /// Crashes since the daemon has started.
    #[serde(with = "Field::<4>")]
    pub crashes: Option<CrashReport>,
    /// Warning that another process has the service's port.
    #[serde(with = "Field::<4>")]
    pub foreign_port: Option<String>,
    /// Notes on users' files, with the rollout in which they were made.
    #[serde(with = "Field::<4>")]
    pub notes: Option<(RolloutId, Vec<String>)>,
    /// Whether a `baton unadopt` has been interrupted.
    #[serde(with = "Field::<4>")]
    pub is_unadopt_interrupted: bool,
    #[serde(with = "Field::<4>")]
    pub files: FilesReport,
    /// Whether hooks take the server out of its balancers.
    #[serde(with = "Field::<4>")]
    pub has_hooks: bool,
    #[serde(with = "Field::<4>")]
    pub settings: SettingsReport,
    #[serde(with = "Field::<5>")]
    pub visit: VisitReport,
    /// Whether the only known balancer checks the server as a whole, and so cannot tell two slots
    /// apart.
    #[serde(with = "Field::<5>")]
    pub is_checked_as_whole: bool,
    /// Whether `worker_failure` is a recent crash.
    #[serde(with = "Field::<7>")]
    pub has_worker_crashed: bool,
    #[serde(with = "Field::<7>")]
    pub start_failure: Option<StartFailure>,
}

/// Why the first release of a group does not work on a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartFailure {
    /// The rollout, and how often it was resumed.
    pub attempt: (RolloutId, u32),
    pub kind: StartFailureKind,
    /// What baton has seen. Further lines are the service's last output.
    pub reason: String,
}

/// The way in which the first release of a group fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum StartFailureKind {
    /// The process ends again and again, or cannot be started.
    Crashes,
    /// The health check gets server errors.
    ServerErrors,
    /// The health check has not passed within its deadline.
    Deadline,
    /// The health check passes, and the front page answers with a server error.
    FrontPage,
}

/// Facts about the settings of a group on one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsReport {
    /// Revision with which the service was last started.
    pub revision: RevisionId,
    /// The first few settings that this server overrides.
    pub overrides: Vec<String>,
}

/// Maximum number of overridden settings that a service reports.
pub const OVERRIDES_MAX: usize = 20;

/// Facts about the files of a service: those of its releases, and those of its users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesReport {
    /// Whether the release being rolled out, or else the installed one, has no process that serves
    /// requests.
    pub has_no_process: bool,
    /// Release being rolled out, if the server can move to it by switching files, which takes
    /// nothing out of service.
    #[serde(rename = "switches_to")]
    pub file_switch_target: Option<ReleaseId>,
    /// The first few paths of `persist`, databases first.
    #[serde(rename = "persist")]
    pub persist_paths: Vec<String>,
    /// Whether the group's directory has room for the release being rolled out, if that needs a
    /// check.
    #[serde(with = "Field::<7>")]
    pub room: Option<(ReleaseId, Result<(), String>)>,
}

/// Maximum number of notes that a service reports for one rollout. The daemon's log has all of
/// them.
pub const NOTES_MAX: usize = 6;

impl ServiceReport {
    /// Returns the deployment of the main instance.
    pub fn deployment(&self, group: &Group) -> Option<Deployment> {
        Some(group.deployment_on_server(self.release?, self.settings.revision))
    }

    /// Returns the status of a service with one instance.
    pub fn new(release: Option<ReleaseId>, condition: ServiceCondition) -> Self {
        Self {
            release,
            condition,
            slot: Slot::First,
            spare: None,
            memory_shortage: None,
            worker_failure: None,
            has_worker_crashed: false,
            start_failure: None,
            assets: None,
            failure_extent: None,
            crashes: None,
            foreign_port: None,
            notes: None,
            is_unadopt_interrupted: false,
            is_checked_as_whole: false,
            has_hooks: false,
            files: FilesReport::default(),
            settings: SettingsReport::default(),
            visit: VisitReport::default(),
        }
    }

    /// Returns the condition of the spare instance, if that runs `release`.
    pub fn spare_on(&self, release: ReleaseId) -> Option<&ServiceCondition> {
        self.spare.as_ref().filter(|spare| spare.release == release).map(|spare| &spare.condition)
    }

    /// Returns the condition of the instance that runs `release`.
    pub fn condition_on(&self, release: ReleaseId) -> Option<&ServiceCondition> {
        if self.release == Some(release) { Some(&self.condition) } else { self.spare_on(release) }
    }
}

/// Status of the instance that runs beside the one in service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareReport {
    /// Release that runs, or is meant to run.
    pub release: ReleaseId,
    /// Readiness of the instance to take over.
    pub condition: ServiceCondition,
    /// Whether the balancers may still send to the instance, because they may not have been told to
    /// stop yet.
    pub in_use: bool,
}

/// Memory of a server on which a second instance would not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryShortage {
    /// Memory of the running instance, in MiB.
    pub used_mib: u64,
    /// Memory that the server has left, in MiB.
    pub available_mib: u64,
}

/// Availability of a service. Only [`ServiceCondition::Available`] proves that it serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceCondition {
    /// Ready for `min_healthy` without a restart, and not being taken out of service.
    Available,
    /// No release is installed.
    Absent,
    /// Seen not to be ready.
    Unready {
        /// Last observed problem.
        reason: String,
    },
    /// Being taken out of service, switched or started under a permit.
    Moving {
        /// Name of the step.
        step: String,
    },
    /// The process is gone and is not restarted automatically: only a permit or an admin brings it
    /// back. The leader may grant a repair on this report.
    Dead {
        /// Last observed problem.
        reason: String,
    },
    /// Ready, but for less than `min_healthy`.
    Settling,
    /// Not probed since the process or the daemon started. This proves nothing, and justifies no
    /// repair.
    Unseen,
    /// Ready for `min_healthy` under a permit, but not every balancer is seen to send. The permit
    /// stays open until they all do.
    AwaitsBalancer,
    /// Stopped by an admin, and only an admin starts it again. Such a member gets no permit.
    SwitchedOff {
        /// How to start it again.
        reason: String,
    },
    /// Being taken out of use for maintenance, and still getting new requests after its
    /// `drain.timeout`.
    Undrained {
        /// Description of what still uses the service.
        obstacle: String,
    },
}

impl ServiceCondition {
    pub fn passes_probe(&self) -> bool {
        matches!(self, Self::Available | Self::Settling | Self::AwaitsBalancer)
    }

    /// Returns a `Moving` condition after a drain that left `left_open` connections open. The
    /// number is part of the text, because every released daemon must be able to read the report.
    pub fn moving(step: &str, left_open: u32) -> Self {
        let step = match left_open {
            0 => step.to_owned(),
            count => format!("{step}; {}", describe_left_open(count)),
        };
        Self::Moving { step }
    }

    /// Returns the number that was given to [`ServiceCondition::moving`], unless it is 0.
    pub fn left_open(&self) -> Option<u32> {
        let Self::Moving { step } = self else { return None };
        legacy_text::parse_step(step).left_open
    }

    /// Whether the service is proven to serve.
    pub fn is_available(&self) -> bool {
        matches!(self, Self::Available)
    }

    /// Whether nothing is wrong with the service, and only time keeps it from being available.
    pub fn is_starting(&self) -> bool {
        match self {
            Self::Moving { step } => legacy_text::parse_step(step).is_starting,
            other => matches!(other, Self::Settling | Self::Unseen),
        }
    }

    /// Returns what keeps the service from getting ready, if it has been seen to fail.
    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Unready { reason } | Self::Dead { reason } | Self::SwitchedOff { reason } => {
                Some(reason)
            }
            Self::Moving { step } => legacy_text::parse_step(step).cause,
            _ => None,
        }
    }

    /// Returns text that completes the sentence "The service is".
    pub fn describe(&self) -> String {
        match self {
            Self::Absent => "without an installed release".to_owned(),
            Self::Available | Self::AwaitsBalancer => "ready".to_owned(),
            Self::Settling => "ready, but not yet for as long as min_healthy".to_owned(),
            Self::Unready { reason } => format!("not ready: {reason}"),
            Self::Unseen => "not probed yet".to_owned(),
            Self::Moving { step } => step.clone(),
            Self::Dead { reason } => format!("dead: {reason}"),
            Self::SwitchedOff { reason } => reason.clone(),
            Self::Undrained { obstacle } => format!("not drained in time: {obstacle}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::level::Level;
    use baton_traffic::balancer::reading::BackendServer;

    #[test]
    fn oversized_report_loses_routes_first_and_then_its_largest_reading() {
        let reading = |servers: usize| {
            let server = BackendServer { routes: Some(Vec::new()), ..BackendServer::up() };
            let servers =
                (0..servers).map(|it| (format!("n{it}").parse().unwrap(), server.clone()));
            BalancerReading {
                round: Round::default(),
                status: BalancerStatus::Seen(servers.collect()),
            }
        };
        let [small, large] = ["small", "large"].map(|name| name.parse::<GroupName>().unwrap());
        let balancers = [(small.clone(), reading(2)), (large.clone(), reading(100))].into();
        let mut report = HealthReport { balancers, ..HealthReport::default() };
        report.shrink_to(codec::encode(&report).len() - 1);
        let BalancerStatus::Seen(servers) = &report.balancers[&large].status else { panic!() };
        assert!(servers.len() == 100 && servers.values().all(|it| it.routes.is_none()));
        report.shrink_to(500);
        assert!(matches!(report.balancers[&large].status, BalancerStatus::Unreadable { .. }));
        assert_eq!(report.balancers[&small], reading(2));
    }

    #[test]
    fn encodings_of_level_8_are_frozen() {
        let with_fault =
            |fault| HealthReport { write_fault: Some(fault), ..HealthReport::default() };
        let values = [
            ("Hangs", with_fault(WriteFault::Hangs)),
            ("Full", with_fault(WriteFault::Full)),
            ("Fails", with_fault(WriteFault::Fails("no".to_owned()))),
            ("LostVoter", HealthReport { lost_voter: Some(VoterId(9)), ..HealthReport::default() }),
        ]
        .map(|(name, report)| (name, codec::encode(&report)));
        let rules =
            baton_spec::site::SiteRules { open: vec!["a".to_owned()], ..Default::default() };
        let mut values =
            Vec::from_iter(values.into_iter().chain([("Open", codec::encode(&rules))]));
        values.extend(crate::tests::TestCluster::retention_encodings());
        assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level::EIGHTH));
        crate::golden::assert_matches(
            "eighth.txt",
            include_str!("../../../golden/eighth.txt"),
            &values,
        );
    }
}
