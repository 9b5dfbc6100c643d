//! The simulator must notice each deliberate mistake.

use baton_base::mutant::Mutant;
use baton_netsim::{MUTANTS, SimulationOptions, options_for, run};

/// Returns the number of seeds within which a mutant must be caught: about twice as many as it
/// needs.
fn seeds_to_catch(mutant: Mutant) -> u64 {
    match mutant {
        Mutant::BeginWithoutEcho
        | Mutant::CapIgnored
        | Mutant::SkippedSync
        | Mutant::SendBeforePersist
        | Mutant::StepBeforePersist
        | Mutant::AnswerBeforeCommit
        | Mutant::CloseUnproven
        | Mutant::MoveForgotten
        | Mutant::WarmUpIgnored
        | Mutant::RefusalFinal
        | Mutant::AfterIgnored
        | Mutant::OvertakenPushDeployed
        | Mutant::OldIncarnation => 2,
        Mutant::SilenceIsConsent
        | Mutant::AskBeforePersist
        | Mutant::CapOverLiveOnly
        | Mutant::UnseenByBalancer
        | Mutant::FirstNotAlone
        | Mutant::OldEvidence
        | Mutant::RetireUnseen
        | Mutant::ShiftUnproven
        | Mutant::SpareExposed
        | Mutant::ShiftBeforeSwitch
        | Mutant::SwitchInOneStep
        | Mutant::AssetsUnshared
        | Mutant::UnknownEntrySkipped
        | Mutant::NewFormTooEarly
        | Mutant::RiseWhileBehind
        | Mutant::NewRulesForOldEntry
        | Mutant::ShutdownUnseen
        | Mutant::ShutdownCutsRequests
        | Mutant::JobTwice
        | Mutant::JobForgotten
        | Mutant::JobBesideItself
        | Mutant::JobMissedSilently
        | Mutant::ConnectionsNotKept
        | Mutant::VisitIgnored
        | Mutant::SharedPageBlamed
        | Mutant::RoutesIgnored
        | Mutant::SharedRouteBlamed
        | Mutant::RealSiteIgnored
        | Mutant::NoServerReturns
        | Mutant::PreviousTrusted
        | Mutant::BrokenReleaseReturns
        | Mutant::HangsIgnored
        | Mutant::SuspicionIgnored
        | Mutant::ErrorsIgnored
        | Mutant::RefusalsIgnored
        | Mutant::ShutdownBlamed
        | Mutant::SharedErrorsBlamed
        | Mutant::SharedFailureTakesOut
        | Mutant::ReleaseFailureShared
        | Mutant::UnreadyKeptIn
        | Mutant::RollbackWaitsForDead
        | Mutant::LastServerTaken
        | Mutant::RollbackReversed
        | Mutant::KeyPassesAnything
        | Mutant::DowntimeAssumed
        | Mutant::RollbackWaitsForBalancer
        | Mutant::SilentBalancerPassed
        | Mutant::ZoneEmptied
        | Mutant::AnyRolloutReplaced
        | Mutant::AlarmLeftOut
        | Mutant::WatchSkipped
        | Mutant::MovingServerCounted
        | Mutant::LastServerLeaves
        | Mutant::GroupsCoupled
        | Mutant::SwitchOfProcess
        | Mutant::FilesDrained
        | Mutant::ActivationWithoutPermit
        | Mutant::RoomUnchecked
        | Mutant::LeaderStays
        | Mutant::StalledLeaderStays
        | Mutant::LostVoterReturns
        | Mutant::TaskServerSkipped
        | Mutant::ForeignPortBelieved
        | Mutant::StaleServes
        | Mutant::TooManyAbsent
        | Mutant::AbsentWhileUsed
        | Mutant::FailedSettingsStay
        | Mutant::StaleSettingsStay
        | Mutant::SecretForAnyMember
        | Mutant::UnequalServerStarts
        | Mutant::BrokenNewServerServes
        | Mutant::PortMovedInUse
        | Mutant::LeavesUndrained
        | Mutant::OnceAfterSilence
        | Mutant::VariablesByAnyOperator
        | Mutant::PortionByAnybody
        | Mutant::QuotaIgnored
        | Mutant::PatchByAnybody
        | Mutant::VoterIdReused => 10,
        // A third of all seeds catch the first one, and by chance none of the first thirteen.
        Mutant::PermitExpires
        | Mutant::BeginWithoutEvidence
        | Mutant::RemovedForgotten
        | Mutant::MaintenanceUncounted
        | Mutant::VotersIgnored
        | Mutant::MaintenanceForgotten
        | Mutant::RebootAssumed
        | Mutant::TaskTwice
        | Mutant::TaskSkipped
        | Mutant::TaskForgotten
        | Mutant::OrderByAnybody
        | Mutant::WeightIgnored
        | Mutant::ShareUnchecked
        | Mutant::ShareUnseen
        | Mutant::CookiesIgnored
        | Mutant::ConnectionsCutShort
        | Mutant::StopBeforeHook
        | Mutant::CloseBeforeHook
        | Mutant::FreezeIgnored
        | Mutant::SignatureUnchecked
        | Mutant::GateWithoutResult
        | Mutant::SwitchUnproven
        | Mutant::GateTooEarly => 40,
        Mutant::LateEcho => 80,
        Mutant::StageInFreeze | Mutant::WeightForgotten => 200,
        // Not in `MUTANTS`: the simulator sends no requests that a missing drain could fail.
        Mutant::DrainLeftOut => 0,
        // Lying leaders use this mutant in all other runs, where it must do no harm.
        Mutant::AuthorsUnchecked => 0,
        // Makes real daemons lie. The simulator has its own liars.
        Mutant::ServesWrongBytes => 0,
    }
}

/// Runs a quarter of the mutants that few seeds catch. The others take minutes, and `netsim mutants`
/// runs them all.
fn assert_quarter_is_caught(quarter: usize) {
    let is_quick =
        |mutant: &Mutant| seeds_to_catch(*mutant) <= if cfg!(debug_assertions) { 2 } else { 10 };
    let is_caught = |mutant: Mutant| {
        let unmutated = options_for(mutant);
        let options = SimulationOptions { mutant: Some(mutant), ..unmutated.clone() };
        // A seed that also fails without the mutant has found a different bug.
        (1..=seeds_to_catch(mutant))
            .any(|seed| run(seed, &options).is_err() && run(seed, &unmutated).is_ok())
    };
    let mutants = MUTANTS.into_iter().filter(is_quick).skip(quarter).step_by(4);
    let missed = Vec::from_iter(mutants.filter(|it| !is_caught(*it)));
    assert!(missed.is_empty(), "not caught within their seeds: {missed:?}");
}

#[test]
fn first_quarter_of_the_quick_mutants_is_caught() {
    assert_quarter_is_caught(0);
}

#[test]
fn second_quarter_of_the_quick_mutants_is_caught() {
    assert_quarter_is_caught(1);
}

#[test]
fn third_quarter_of_the_quick_mutants_is_caught() {
    assert_quarter_is_caught(2);
}

#[test]
fn fourth_quarter_of_the_quick_mutants_is_caught() {
    assert_quarter_is_caught(3);
}
