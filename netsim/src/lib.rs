//! Deterministic simulator of a mesh. It runs the daemon's real protocol code against a virtual
//! clock, network, disk and services.
//!
//! In this crate, a seed is usually the seed of the random generator. It determines everything that
//! happens in a run: the same seed gives the same trace, byte for byte. After every event,
//! `invariants` checks the safety rules of `docs/safety.md`. A mutant is a deliberate bug in the
//! daemon, which these checks must catch.
//!
//! - `engine`: event loop and virtual time
//! - `network`, `host`: models of everything around the daemons
//! - `run`: one run from start to finish
//! - `faults`: faults that are injected into a run
//! - `invariants`: properties that must hold despite the faults
//! - `scale`: large meshes without faults
//! - `report`: traces, statistics and pictures
//!
//! Not simulated: changes of a balancer's server list, workers without `once`, suspensions of a
//! group, conversions, a second group with a process, the installation of packages, voters that lie
//! about the log or lose synced data unnoticed, one key on two machines for long, and reordered bytes in a
//! connection.

mod engine;
mod faults;
mod host;
mod invariants;
mod network;
mod report;
mod run;
mod scale;

pub use faults::plan::PlanItemId;
pub use faults::shrink::shrink;
pub use report::restarts::RestartTimes;
pub use report::tally::SimulationTally;
pub use run::guard_trial::{GuardTrial, GuardTrialOutcome};
pub use run::scenario::{Scenario, ScenarioError};
pub use run::seed::{SimulationFailure, SimulationOptions, SimulationSummary, run};
pub use scale::measurement::{LeaderObserver, ScaleOptions, ScaleResults, scale, watch};

use baton_base::mutant::Mutant;

/// Returns the options for a file in `netsim/scenarios/`, which is embedded in the binary.
macro_rules! scenario {
    ($file:literal) => {
        SimulationOptions::for_scenario(Scenario::built_in(
            $file,
            include_str!(concat!("../scenarios/", $file)),
        ))
    };
}

/// Returns the mesh or scenario that is most likely to catch `mutant`. Bugs that involve voters
/// show up soonest in small meshes, where most members vote.
pub fn options_for(mutant: Mutant) -> SimulationOptions {
    let (hosts, two_slots) = match mutant {
        Mutant::VoterIdReused => (7, false),
        Mutant::VotersIgnored => (5, false),
        Mutant::RetireUnseen
        | Mutant::ShiftUnproven
        | Mutant::SpareExposed
        | Mutant::ShiftBeforeSwitch
        | Mutant::SwitchUnproven
        | Mutant::AssetsUnshared => (10, true),
        Mutant::UnknownEntrySkipped
        | Mutant::NewFormTooEarly
        | Mutant::RiseWhileBehind
        | Mutant::NewRulesForOldEntry => {
            return SimulationOptions { hosts: 5, upgrades: true, ..SimulationOptions::default() };
        }
        Mutant::ShutdownUnseen | Mutant::ShutdownCutsRequests => {
            return scenario!("shutdowns.toml");
        }
        Mutant::LeaderStays => {
            return SimulationOptions {
                hosts: 5,
                topologies: true,
                ..SimulationOptions::default()
            };
        }
        Mutant::StalledLeaderStays => return scenario!("leader-disk-hangs.toml"),
        Mutant::LostVoterReturns => return scenario!("damaged-states.toml"),
        Mutant::MoveForgotten => return scenario!("holder-crashes-when-ready.toml"),
        Mutant::SwitchInOneStep => return scenario!("slow-green.toml"),
        Mutant::WarmUpIgnored => return scenario!("shared-socket.toml"),
        Mutant::RefusalFinal | Mutant::AfterIgnored => return scenario!("follower-waits.toml"),
        Mutant::OvertakenPushDeployed => return scenario!("slow-follower.toml"),
        Mutant::JobTwice
        | Mutant::JobForgotten
        | Mutant::JobBesideItself
        | Mutant::JobMissedSilently => {
            return scenario!("job-under-faults.toml");
        }
        Mutant::ConnectionsNotKept => return scenario!("connections-kept.toml"),
        Mutant::ForeignPortBelieved => return scenario!("port-taken.toml"),
        Mutant::WatchSkipped => return scenario!("release-crashes-under-watch.toml"),
        Mutant::RefusalsIgnored => return scenario!("site-vanishes.toml"),
        Mutant::ShutdownBlamed => return scenario!("holders-shut-down.toml"),
        Mutant::BrokenNewServerServes => return scenario!("broken-new-server.toml"),
        Mutant::VisitIgnored => return scenario!("front-page-fails.toml"),
        Mutant::SharedPageBlamed => return scenario!("front-page-fails-everywhere.toml"),
        Mutant::RoutesIgnored => return scenario!("one-route-fails.toml"),
        Mutant::SharedRouteBlamed => return scenario!("one-route-fails-everywhere.toml"),
        Mutant::RealSiteIgnored => return scenario!("real-site-fails.toml"),
        Mutant::NoServerReturns => return scenario!("one-route-fails-late.toml"),
        Mutant::PreviousTrusted => return scenario!("migration-breaks-old-release.toml"),
        Mutant::BrokenReleaseReturns => return scenario!("rollback-past-a-migration.toml"),
        Mutant::HangsIgnored => return scenario!("pages-hang.toml"),
        Mutant::SuspicionIgnored => return scenario!("quiet-site.toml"),
        Mutant::ErrorsIgnored => return scenario!("release-errs.toml"),
        Mutant::SharedErrorsBlamed | Mutant::AlarmLeftOut => {
            return scenario!("errors-everywhere.toml");
        }
        Mutant::SharedFailureTakesOut | Mutant::UnreadyKeptIn => {
            return scenario!("database-down.toml");
        }
        Mutant::ReleaseFailureShared => return scenario!("release-hangs.toml"),
        Mutant::RollbackWaitsForDead => return scenario!("rollback-past-the-dead.toml"),
        Mutant::MovingServerCounted => return scenario!("database-down-with-two-servers.toml"),
        Mutant::LastServerLeaves => return scenario!("slow-last-server.toml"),
        Mutant::RollbackReversed => return scenario!("rollback-twice.toml"),
        Mutant::KeyPassesAnything => return scenario!("impatient-key.toml"),
        Mutant::DowntimeAssumed => return scenario!("hotfix.toml"),
        Mutant::LastServerTaken => return scenario!("rollback-of-the-last.toml"),
        Mutant::RollbackWaitsForBalancer => return scenario!("rollback-past-a-balancer.toml"),
        Mutant::SilentBalancerPassed => return scenario!("balancer-off.toml"),
        Mutant::ZoneEmptied => return scenario!("last-of-a-zone.toml"),
        Mutant::GroupsCoupled
        | Mutant::SwitchOfProcess
        | Mutant::FilesDrained
        | Mutant::ActivationWithoutPermit
        | Mutant::RoomUnchecked
        | Mutant::TaskServerSkipped => {
            return SimulationOptions { hosts: 5, site: true, ..SimulationOptions::default() };
        }
        Mutant::FailedSettingsStay
        | Mutant::SecretForAnyMember
        | Mutant::UnequalServerStarts
        | Mutant::VariablesByAnyOperator => {
            return SimulationOptions { hosts: 5, settings: true, ..SimulationOptions::default() };
        }
        Mutant::PortMovedInUse | Mutant::LeavesUndrained => {
            return SimulationOptions { hosts: 5, documents: true, ..SimulationOptions::default() };
        }
        Mutant::OnceAfterSilence => {
            return SimulationOptions { hosts: 5, once: true, ..SimulationOptions::default() };
        }
        Mutant::PortionByAnybody | Mutant::QuotaIgnored => {
            return SimulationOptions { hosts: 5, portions: true, ..SimulationOptions::default() };
        }
        Mutant::StaleSettingsStay => return scenario!("missed-secret.toml"),
        Mutant::StaleServes => return scenario!("rollback-past-the-dead.toml"),
        Mutant::TooManyAbsent | Mutant::AbsentWhileUsed => return scenario!("absent-servers.toml"),
        Mutant::AnyRolloutReplaced | Mutant::PatchByAnybody => (6, false),
        Mutant::OldEvidence => return scenario!("frozen-server.toml"),
        _ => (20, false),
    };
    SimulationOptions { hosts, two_slots, ..SimulationOptions::default() }
}

/// Deliberate bugs that the simulator must catch.
pub const MUTANTS: [Mutant; 118] = [
    Mutant::PermitExpires,
    Mutant::SkippedSync,
    Mutant::SendBeforePersist,
    Mutant::BeginWithoutEcho,
    Mutant::LateEcho,
    Mutant::AskBeforePersist,
    Mutant::BeginWithoutEvidence,
    Mutant::SilenceIsConsent,
    Mutant::CapIgnored,
    Mutant::CapOverLiveOnly,
    Mutant::FirstNotAlone,
    Mutant::StepBeforePersist,
    Mutant::VoterIdReused,
    Mutant::RemovedForgotten,
    Mutant::OldIncarnation,
    Mutant::UnseenByBalancer,
    Mutant::AnswerBeforeCommit,
    Mutant::CloseUnproven,
    Mutant::MoveForgotten,
    Mutant::OldEvidence,
    Mutant::MaintenanceUncounted,
    Mutant::VotersIgnored,
    Mutant::MaintenanceForgotten,
    Mutant::RebootAssumed,
    Mutant::TaskTwice,
    Mutant::TaskSkipped,
    Mutant::TaskForgotten,
    Mutant::OrderByAnybody,
    Mutant::SignatureUnchecked,
    Mutant::PortionByAnybody,
    Mutant::QuotaIgnored,
    Mutant::PatchByAnybody,
    Mutant::GateWithoutResult,
    Mutant::GateTooEarly,
    Mutant::WeightIgnored,
    Mutant::WeightForgotten,
    Mutant::ShareUnchecked,
    Mutant::ShareUnseen,
    Mutant::CookiesIgnored,
    Mutant::ConnectionsCutShort,
    Mutant::StopBeforeHook,
    Mutant::CloseBeforeHook,
    Mutant::FreezeIgnored,
    Mutant::StageInFreeze,
    Mutant::RetireUnseen,
    Mutant::ShiftUnproven,
    Mutant::SpareExposed,
    Mutant::ShiftBeforeSwitch,
    Mutant::SwitchUnproven,
    Mutant::SwitchInOneStep,
    Mutant::AssetsUnshared,
    Mutant::UnknownEntrySkipped,
    Mutant::NewFormTooEarly,
    Mutant::RiseWhileBehind,
    Mutant::NewRulesForOldEntry,
    Mutant::ShutdownUnseen,
    Mutant::ShutdownCutsRequests,
    Mutant::WarmUpIgnored,
    Mutant::RefusalFinal,
    Mutant::AfterIgnored,
    Mutant::OvertakenPushDeployed,
    Mutant::JobTwice,
    Mutant::JobForgotten,
    Mutant::JobBesideItself,
    Mutant::JobMissedSilently,
    Mutant::ConnectionsNotKept,
    Mutant::ErrorsIgnored,
    Mutant::SharedErrorsBlamed,
    Mutant::SharedFailureTakesOut,
    Mutant::ReleaseFailureShared,
    Mutant::UnreadyKeptIn,
    Mutant::RollbackWaitsForDead,
    Mutant::LastServerTaken,
    Mutant::RollbackReversed,
    Mutant::KeyPassesAnything,
    Mutant::DowntimeAssumed,
    Mutant::RollbackWaitsForBalancer,
    Mutant::SilentBalancerPassed,
    Mutant::ZoneEmptied,
    Mutant::AnyRolloutReplaced,
    Mutant::AlarmLeftOut,
    Mutant::ForeignPortBelieved,
    Mutant::RefusalsIgnored,
    Mutant::ShutdownBlamed,
    Mutant::WatchSkipped,
    Mutant::MovingServerCounted,
    Mutant::LastServerLeaves,
    Mutant::GroupsCoupled,
    Mutant::SwitchOfProcess,
    Mutant::FilesDrained,
    Mutant::ActivationWithoutPermit,
    Mutant::RoomUnchecked,
    Mutant::LeaderStays,
    Mutant::StalledLeaderStays,
    Mutant::LostVoterReturns,
    Mutant::TaskServerSkipped,
    Mutant::StaleServes,
    Mutant::TooManyAbsent,
    Mutant::AbsentWhileUsed,
    Mutant::FailedSettingsStay,
    Mutant::StaleSettingsStay,
    Mutant::SecretForAnyMember,
    Mutant::UnequalServerStarts,
    Mutant::BrokenNewServerServes,
    Mutant::PortMovedInUse,
    Mutant::LeavesUndrained,
    Mutant::OnceAfterSilence,
    Mutant::VariablesByAnyOperator,
    Mutant::VisitIgnored,
    Mutant::SharedPageBlamed,
    Mutant::RoutesIgnored,
    Mutant::SharedRouteBlamed,
    Mutant::RealSiteIgnored,
    Mutant::NoServerReturns,
    Mutant::PreviousTrusted,
    Mutant::BrokenReleaseReturns,
    Mutant::HangsIgnored,
    Mutant::SuspicionIgnored,
];
