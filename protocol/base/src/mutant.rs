//! Mutants: deliberate bugs that the simulator must detect. They test the tests.
//!
//! Mutants exist only with the feature `mutants`, which `baton-netsim` and `baton-broken` enable.
//! In the shipped binary, [`active`] is `false` at compile time and its branches are removed.
//!
//! Terms in the descriptions:
//! - A permit is the leader's permission to disrupt a server, and its holder is that server.
//! - The cap limits how many servers of a group may be unavailable at once.
//! - A slot is one of the two places in which a server can run an instance of a service.
//! - A visit is baton's own test requests to a site.
//! - An absent server has been unreachable for so long that its group no longer counts it.

/// Deliberate bug that a run of the simulator can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A permit that was granted and not begun expires after a while.
    PermitExpires,
    /// A write is confirmed before it is synced.
    SkippedSync,
    /// A write is confirmed, and the messages that depend on it are sent, while the data is on its
    /// way to the disk.
    SendBeforePersist,
    /// A node takes its first disruptive step after the grant, without waiting for `Begin`.
    BeginWithoutEcho,
    /// A node asks to begin before its disk records the request.
    AskBeforePersist,
    /// A permit is granted although the cap is used up.
    CapIgnored,
    /// A release that no member has proved ready yet goes to as many members as the cap allows.
    FirstNotAlone,
    /// The leader commits `Begin` without checking the health reports.
    BeginWithoutEvidence,
    /// Members that do not report count as available.
    SilenceIsConsent,
    /// Only permits use up the cap; members that are down without a permit are not counted.
    CapOverLiveOnly,
    /// A node takes its first disruptive step before its disk records that step.
    StepBeforePersist,
    /// A new voter gets an id that another voter has had.
    VoterIdReused,
    /// The permit of a removed member is dropped before anybody states that the node is fenced.
    RemovedForgotten,
    /// A daemon starts again under its previous incarnation.
    OldIncarnation,
    /// A node counts as receiving traffic although no balancer is seen to send any.
    UnseenByBalancer,
    /// A service is stopped without telling the balancer and regardless of open connections.
    DrainLeftOut,
    /// A permit holder submits its proof as soon as its service runs.
    CloseUnproven,
    /// A permit holder that has taken a disruptive step claims after a restart that it never began.
    MoveForgotten,
    /// A node begins when `Begin` is echoed, however late the echo is.
    LateEcho,
    /// Health reports from a member never expire.
    OldEvidence,
    /// An operator is told that a command is done before it is committed.
    AnswerBeforeCommit,
    /// A server in maintenance does not use up the cap of its groups.
    MaintenanceUncounted,
    /// Voters get permits for maintenance regardless of the other voters.
    VotersIgnored,
    /// A daemon that restarts during maintenance puts its services back into use.
    MaintenanceForgotten,
    /// A server that is to reboot reports that it has, without waiting for its next boot.
    RebootAssumed,
    /// A task gets a second permit while the first one is open.
    TaskTwice,
    /// Servers get the release before the tasks that must run first.
    TaskSkipped,
    /// A daemon that restarts while a task runs starts the task again.
    TaskForgotten,
    /// A gate without a result counts as passed.
    GateWithoutResult,
    /// A result from before the end of the soak passes a gate.
    GateTooEarly,
    /// A run of a job that its server has begun is given to another server, too.
    JobTwice,
    /// A restarted daemon starts the run of a job that an earlier one has begun.
    JobForgotten,
    /// The next run of a job begins as soon as the server of the previous run is unreachable.
    JobBesideItself,
    /// A run of a job that did not happen leaves no record.
    JobMissedSilently,
    /// A canary gets its full weight.
    WeightIgnored,
    /// A canary gets its full weight while its daemon has just started.
    WeightForgotten,
    /// Servers become canaries although the balancer cannot give them their share of the users.
    ShareUnchecked,
    /// A stage soaks although no balancer is seen to give the canaries their weight.
    ShareUnseen,
    /// A service counts as drained while clients with a cookie still reach it.
    CookiesIgnored,
    /// A service stops as soon as its balancers send nothing, although its open connections still
    /// have time to finish.
    ConnectionsCutShort,
    /// A service stops with open connections although its release asks to fail the rollout instead.
    ConnectionsNotKept,
    /// A service stops before its hook has taken it out of use.
    StopBeforeHook,
    /// A permit closes before the hook has put the service into use.
    CloseBeforeHook,
    /// A rollout of a new release begins in a freeze window.
    FreezeIgnored,
    /// The next stage of a rollout begins in a freeze window, without an operator command.
    StageInFreeze,
    /// An instance leaves before the balancers are seen to send to the other slot.
    RetireUnseen,
    /// A new instance gets the traffic before it has been ready for `min_healthy`.
    ShiftUnproven,
    /// The balancers are not told to avoid an empty slot.
    SpareExposed,
    /// In a blue-green rollout, each server shifts as soon as its green instance is ready.
    ShiftBeforeSwitch,
    /// The leader switches to green instances without recent reports about them.
    SwitchUnproven,
    /// Blue leaves before the balancers are seen to send to all of green.
    SwitchInOneStep,
    /// A release goes into service before the other servers have its static files.
    AssetsUnshared,
    /// A publisher's signature is accepted for any release.
    SignatureUnchecked,
    /// A server fetches a portion that no publisher has signed.
    PortionByAnybody,
    /// A server takes portions beyond its quota.
    QuotaIgnored,
    /// A server makes patches of a release that it still fetches.
    PatchByAnybody,
    /// An operator command takes effect without the signature of an operator.
    OrderByAnybody,
    /// A daemon skips a log entry of a level that it does not understand.
    UnknownEntrySkipped,
    /// A node submits a command in a format that is above the mesh's level.
    NewFormTooEarly,
    /// The level rises although the daemon of a member does not understand it.
    RiseWhileBehind,
    /// A daemon applies each entry by the rules of its own level instead of the mesh's level.
    NewRulesForOldEntry,
    /// At a shutdown, a service stops before its balancer has had time to poll the agent.
    ShutdownUnseen,
    /// At a shutdown, a service stops although requests are still in flight.
    ShutdownCutsRequests,
    /// Probes on a shared socket are trusted while the other instance still responds to them.
    WarmUpIgnored,
    /// A follower never retries a rejected push.
    RefusalFinal,
    /// A follower deploys a push that the group of `--after` does not run yet.
    AfterIgnored,
    /// A follower deploys its push although another one has been deployed during its build.
    OvertakenPushDeployed,
    /// A rollout continues although requests to its release fail.
    ErrorsIgnored,
    /// The error guard blames a release although the other servers fail alike.
    SharedErrorsBlamed,
    /// Servers leave the balancer although most of them fail alike.
    SharedFailureTakesOut,
    /// The last serving server leaves the balancer for a failed probe while the others are being
    /// restarted.
    MovingServerCounted,
    /// A server leaves the balancer for a failed probe although no other server gets traffic.
    LastServerLeaves,
    /// A failure counts as shared although only the servers with the new release have it.
    ReleaseFailureShared,
    /// A service that has never become ready gets traffic during a shared failure.
    UnreadyKeptIn,
    /// Servers that are down already hold up a rollback.
    RollbackWaitsForDead,
    /// A rollback takes the last serving server out.
    LastServerTaken,
    /// A second rollback command turns the group back toward the release that it is leaving.
    RollbackReversed,
    /// Any rollout may restart the last server, without an admin's consent.
    DowntimeAssumed,
    /// A balancer whose node is unreachable holds up a rollback.
    RollbackWaitsForBalancer,
    /// A new release spreads although a balancer's node is unreachable, and no admin has declared
    /// the balancer off.
    SilentBalancerPassed,
    /// A permit takes the last serving server of a zone.
    ZoneEmptied,
    /// A deployment replaces any rollout that is under way.
    AnyRolloutReplaced,
    /// A release that refuses most requests counts as one that serves them.
    RefusalsIgnored,
    /// A holder whose machine shuts down reports that its release has failed.
    ShutdownBlamed,
    /// Failed requests outside of a rollout raise no alarm.
    AlarmLeftOut,
    /// A probe counts although another process responds to it.
    ForeignPortBelieved,
    /// A rollout ends with its last server although the group has a watch.
    WatchSkipped,
    /// A permit for one group counts in all groups of its server.
    GroupsCoupled,
    /// A server whose process must restart reports that it only switches files.
    SwitchOfProcess,
    /// A server leaves its balancers for a switch of files.
    FilesDrained,
    /// A new server runs its activation command without a permit.
    ActivationWithoutPermit,
    /// A rollout begins while a server has no room for the release.
    RoomUnchecked,
    /// A leader stays although another voter reaches more members.
    LeaderStays,
    /// A leader stays although it cannot write its state.
    StalledLeaderStays,
    /// A voter that has lost its state votes again under its old id.
    LostVoterReturns,
    /// A task for each server counts as done after the first one.
    TaskServerSkipped,
    /// A server that has missed a rollout starts the release that it has.
    StaleServes,
    /// More than a third of a group becomes absent.
    TooManyAbsent,
    /// An unreachable server becomes absent although a balancer sends traffic to it.
    AbsentWhileUsed,
    /// Servers keep new settings although their rollout was rolled back.
    FailedSettingsStay,
    /// A server that has missed a change of the settings goes on with the old ones.
    StaleSettingsStay,
    /// A member that has joined a group by itself gets its secrets.
    SecretForAnyMember,
    /// A new server starts although the group's config snippets are missing on it.
    UnequalServerStarts,
    /// A new server gets users although a page fails only there.
    BrokenNewServerServes,
    /// A slot changes its port while it gets traffic.
    PortMovedInUse,
    /// A server that was removed from the document stops its service without waiting for its turn
    /// to drain.
    LeavesUndrained,
    /// The `once` workers move away from a server that is merely unreachable.
    OnceAfterSilence,
    /// An operator who may not release a service sets its variables.
    VariablesByAnyOperator,
    /// A key that may only deploy can promote its rollout, no matter what the rollout waits for.
    KeyPassesAnything,
    /// A new instance gets traffic regardless of the result of its visit.
    VisitIgnored,
    /// A release is blamed for a page that also fails on the old release.
    SharedPageBlamed,
    /// Requests that get no response are not counted.
    HangsIgnored,
    /// Requests are evaluated only in total, and not per route.
    RoutesIgnored,
    /// A release is blamed for a route that also fails on the old release.
    SharedRouteBlamed,
    /// A rollout makes no visit to the real site.
    RealSiteIgnored,
    /// A rollout pauses with all users on a suspect release.
    NoServerReturns,
    /// A rollout turns back to a release that its task has broken.
    PreviousTrusted,
    /// An admin's rollback is neither refused nor judged after a task.
    BrokenReleaseReturns,
    /// Only a release that is clearly worse holds up a rollout.
    SuspicionIgnored,
    /// The leader puts operator commands into the log without checking their authors. No other node
    /// may obey them. So this mutant is not a bug to detect, but a malicious node that must do no
    /// harm.
    AuthorsUnchecked,
    /// A daemon corrupts each chunk that it sends. This is also a malicious node that must do no
    /// harm.
    ServesWrongBytes,
}

#[cfg(feature = "mutants")]
std::thread_local! {
    static ACTIVE: core::cell::Cell<Option<Mutant>> = const { core::cell::Cell::new(None) };
}

/// Makes `mutant` the only active mutant of this thread; `None` disables it.
#[cfg(feature = "mutants")]
pub fn set(mutant: Option<Mutant>) {
    ACTIVE.set(mutant);
}

#[cfg(feature = "mutants")]
static ACTIVE_IN_ALL_THREADS: std::sync::OnceLock<Mutant> = std::sync::OnceLock::new();

/// Makes `mutant` the only bug of all threads for the lifetime of this process.
#[cfg(feature = "mutants")]
pub fn set_for_all_threads(mutant: Mutant) {
    let _ = ACTIVE_IN_ALL_THREADS.set(mutant);
}

/// Returns whether `mutant` is enabled in this thread.
#[cfg(feature = "mutants")]
#[inline]
pub fn active(mutant: Mutant) -> bool {
    ACTIVE.get() == Some(mutant) || ACTIVE_IN_ALL_THREADS.get() == Some(&mutant)
}

/// Returns `false`, as this build is not for the simulator.
#[cfg(not(feature = "mutants"))]
#[inline]
pub const fn active(_mutant: Mutant) -> bool {
    false
}

/// Returns whether any mutant is enabled in this thread.
#[cfg(feature = "mutants")]
pub fn is_any_active() -> bool {
    ACTIVE.get().is_some() || ACTIVE_IN_ALL_THREADS.get().is_some()
}

/// Returns `false`, as this build is not for the simulator.
#[cfg(not(feature = "mutants"))]
#[inline]
pub const fn is_any_active() -> bool {
    false
}
