//! The shim's event loop: handles requests, the child's exit, and its output.
//!
//! A *stray* is a process that remains from an earlier run of the service.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Signal, WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::child::{MainProcess, SpawnParams};
use super::containment::ProcessFamily;
use super::live_service::{LiveService, Phase, exit_from_status};
use super::message::{
    Containment, ExitReport, ProcessExit, ShimEvent, ShimRejection, ShimRequest, ShimResponse,
    ShimServiceState, ShimStatus, StartParams, TAIL_LINES_MAX,
};
use super::output::ServiceOutput;
use super::record::{ChildRecord, StartRecord};
use crate::logs;

/// How often stopping processes are polled.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long killed processes may remain before the stop is reported as failed. Only a process stuck
/// in the kernel survives SIGKILL this long.
const KILL_GRACE: Duration = Duration::from_secs(5);

/// How many times to poll while killing stray processes.
const STRAY_POLLS_MAX: u32 = 50;

/// A shim without a service and without a subscribed daemon exits after this time. The daemon
/// starts a new one when needed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limit on the stop requests that wait for the service to exit.
const STOP_WAITERS_MAX: usize = 64;

/// A request, and the channel for its response.
pub(super) type PendingRequest = (ShimRequest, oneshot::Sender<ShimResponse>);

pub(super) struct Shim {
    dir: PathBuf,
    containment: Containment,
    output: ServiceOutput,
    service: Service,
    run_number: u64,
    events: broadcast::Sender<ShimEvent>,
    /// Whether the shim exits as soon as it has no service.
    is_exiting: bool,
    /// Whether other processes keep running after the main one exits by itself.
    spares_strays: bool,
}

enum Service {
    Idle,
    Alive(Box<LiveService>),
    Exited(Box<ExitReport>),
}

impl Shim {
    /// Opens `dir`, and adopts the child of an earlier shim if there is one.
    pub fn open(
        dir: PathBuf,
        containment: Containment,
        events: broadcast::Sender<ShimEvent>,
        spares_strays: bool,
    ) -> io::Result<Self> {
        let output = ServiceOutput::open(&dir)?;
        let record = ChildRecord::read(&dir).unwrap_or_else(|error| {
            eprintln!("shim: the record cannot be read: {error}");
            None
        });
        let run_number = record.as_ref().map_or(0, ChildRecord::run_number);
        let (service, is_exiting) = (Service::Idle, false);
        let mut shim = Self {
            dir,
            containment,
            output,
            service,
            run_number,
            events,
            is_exiting,
            spares_strays,
        };
        match record {
            Some(ChildRecord::Started(start_record)) => {
                shim.take_over(MainProcess::adopt(*start_record)?)
            }
            Some(ChildRecord::Exited(exit_report)) => shim.service = Service::Exited(exit_report),
            None => {}
        }
        Ok(shim)
    }

    fn take_over(&mut self, adoption: Result<MainProcess, StartRecord>) {
        match adoption {
            Ok(child) => {
                self.containment = child.start_record.containment.clone();
                self.output.note(&format!("adopted process {}", child.pid()));
                self.service = Service::Alive(Box::new(LiveService::new(child)));
            }
            Err(start_record) => {
                // The main process is dead, so its remaining processes are useless.
                self.kill_strays(&start_record.containment);
                self.record_exit(&start_record, ProcessExit::Unknown, false);
            }
        }
    }

    fn stray_count(&self) -> u32 {
        let remaining_pids =
            self.containment.members(ProcessFamily { dir: &self.dir, main_pid: None });
        u32::try_from(remaining_pids.len()).unwrap_or(u32::MAX)
    }

    /// Kills the processes of earlier runs, and waits briefly for them to exit.
    fn kill_strays(&self, containment: &Containment) {
        let family = ProcessFamily { dir: &self.dir, main_pid: None };
        for _ in 0..STRAY_POLLS_MAX {
            if containment.members(family).is_empty() {
                return;
            }
            containment.kill_all(family);
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
        eprintln!("shim: processes of an earlier run were killed, but are still there");
    }

    /// Serves until the shim has been idle for a while, or until it has no service after a SIGTERM.
    ///
    /// When the machine shuts down, every process gets a SIGTERM. The service handles its own, and
    /// the shim stays to record how the service exited. Staying any longer would delay the
    /// shutdown.
    pub async fn run(mut self, mut requests: mpsc::Receiver<PendingRequest>) -> io::Result<()> {
        let mut child_signals = signal(SignalKind::child())?;
        let mut terminate = signal(SignalKind::terminate())?;
        while !(self.is_exiting && self.may_quit()) {
            tokio::select! {
                pending_request = requests.recv() => match pending_request {
                    Some((request, reply)) => self.handle(request, reply),
                    None => return Ok(()),
                },
                _ = terminate.recv() => self.is_exiting = true,
                () = self.wait_until_idle() => self.is_exiting = true,
                _ = child_signals.recv() => self.reap(),
                () = self.wait_for_adopted_exit() => self.on_main_process_exit(ProcessExit::Unknown),
                _ = self.output.readable() => { self.output.pump(); }
                () = self.poll_tick() => self.poll_stop(),
            }
        }
        self.containment.tear_down();
        Ok(())
    }

    /// Waits until nobody has needed the shim for [`IDLE_TIMEOUT`].
    async fn wait_until_idle(&self) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            // Spared processes would block if nobody read their output.
            let has_spared_strays = self.spares_strays && self.stray_count() > 0;
            if self.may_quit() && !has_spared_strays && self.events.receiver_count() == 0 {
                return;
            }
        }
    }

    fn handle(&mut self, request: ShimRequest, reply: oneshot::Sender<ShimResponse>) {
        let response = match request {
            ShimRequest::Start(start) => self.start(*start),
            ShimRequest::Stop { signal, grace } => return self.stop(signal, grace, reply),
            ShimRequest::Tail { lines } => self.tail(lines),
            ShimRequest::Strays => ShimResponse::Strays(self.stray_count()),
            ShimRequest::Status | ShimRequest::Subscribe => {
                ShimResponse::Status(Box::new(self.status()))
            }
        };
        // A send error means that the client disconnected.
        let _ = reply.send(response);
    }

    fn may_quit(&self) -> bool {
        !matches!(self.service, Service::Alive(_))
    }

    fn busy_rejection(&self) -> ShimRejection {
        let Service::Alive(live_service) = &self.service else { return ShimRejection::Busy };
        let (release, pid) =
            (live_service.child.start_record.start.release, live_service.child.pid());
        match live_service.phase {
            Phase::Running => ShimRejection::AlreadyRunning { release, pid },
            _ => ShimRejection::StillEnding { release, pid },
        }
    }

    fn start(&mut self, start: StartParams) -> ShimResponse {
        if let Service::Alive(live_service) = &self.service {
            let has_same_params = live_service.child.start_record.start == start;
            return match live_service.phase {
                Phase::Running if has_same_params => {
                    ShimResponse::Started { pid: live_service.child.pid() }
                }
                _ => ShimResponse::Refused(self.busy_rejection()),
            };
        }
        match self.spawn(start) {
            Ok(pid) => ShimResponse::Started { pid },
            Err(rejection) => ShimResponse::Refused(rejection),
        }
    }

    fn spawn(&mut self, start: StartParams) -> Result<u32, ShimRejection> {
        match self.stray_count() {
            0 => {}
            count => return Err(ShimRejection::Strays(count)),
        }
        self.output.drain();
        self.output.clear_last_lines();
        self.containment.recreate_cgroup();
        let run = self.run_number.saturating_add(1);
        self.output.note(&format!("starting release {} as run {run}", start.release.short()));
        let params = SpawnParams {
            dir: &self.dir,
            start,
            run_number: run,
            containment: &self.containment,
            output: &self.output,
        };
        let child = MainProcess::spawn(params)
            .map_err(|error| ShimRejection::CannotStart(error.to_string()))?;
        let pid = child.pid();
        self.run_number = run;
        self.service = Service::Alive(Box::new(LiveService::new(child)));
        Ok(pid)
    }

    fn stop(&mut self, signal_number: i32, grace: Duration, reply: oneshot::Sender<ShimResponse>) {
        if !matches!(self.service, Service::Alive(_)) {
            self.kill_strays(&self.containment);
        }
        let response = match (&mut self.service, Signal::from_named_raw(signal_number)) {
            (_, None) => ShimResponse::Refused(ShimRejection::BadSignal(signal_number)),
            (Service::Idle, _) => ShimResponse::Stopped(None),
            (Service::Exited(exit_report), _) => ShimResponse::Stopped(Some(exit_report.clone())),
            (Service::Alive(live_service), Some(signal))
                if live_service.stop_waiters.len() < STOP_WAITERS_MAX =>
            {
                live_service.stop_waiters.push(reply);
                return live_service.request_stop(signal, grace);
            }
            (Service::Alive(_), _) => ShimResponse::Refused(ShimRejection::Busy),
        };
        let _ = reply.send(response);
    }

    fn tail(&mut self, lines: u32) -> ShimResponse {
        self.output.drain();
        match logs::tail(&self.dir, lines.min(TAIL_LINES_MAX) as usize) {
            Ok(lines) => ShimResponse::Lines(lines),
            Err(error) => ShimResponse::Refused(ShimRejection::CannotRead(error.to_string())),
        }
    }

    fn status(&self) -> ShimStatus {
        let state = match &self.service {
            Service::Idle => ShimServiceState::Idle,
            Service::Exited(exit_report) => ShimServiceState::Exited(exit_report.clone()),
            Service::Alive(live_service) => match live_service.phase {
                Phase::Running => ShimServiceState::Running(live_service.child.running_service()),
                _ => ShimServiceState::Ending(live_service.child.running_service()),
            },
        };
        ShimStatus {
            shim_pid: std::process::id(),
            shim_version: env!("CARGO_PKG_VERSION").to_owned(),
            state,
            containment: self.containment.clone(),
        }
    }

    /// Reaps every child that has exited: the service's main process, and orphans that the shim
    /// inherited as their subreaper.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let Service::Alive(live_service) = &self.service else { continue };
            let is_main = u32::try_from(pid.as_raw_pid()) == Ok(live_service.child.pid());
            if is_main && !live_service.child.is_adopted {
                self.on_main_process_exit(exit_from_status(status));
            }
        }
    }

    async fn wait_for_adopted_exit(&self) {
        match &self.service {
            Service::Alive(live_service)
                if !matches!(live_service.phase, Phase::Leftovers { .. }) =>
            {
                live_service.child.wait_if_adopted().await;
            }
            _ => std::future::pending().await,
        }
    }

    fn on_main_process_exit(&mut self, exit: ProcessExit) {
        let Service::Alive(live_service) = &mut self.service else { return };
        let family = ProcessFamily { dir: &self.dir, main_pid: None };
        let kill_at = match live_service.phase {
            Phase::Running if self.spares_strays => return self.complete_stop(exit),
            // Kill at once: the leftovers of a failed service are useless, and would be in the way.
            Phase::Running => Instant::now(),
            Phase::Stopping { signal, kill_at } => {
                self.containment.signal_all(family, signal);
                kill_at
            }
            Phase::Leftovers { .. } => return,
        };
        live_service.phase = Phase::Leftovers { exit, kill_at };
        self.poll_stop();
    }

    async fn poll_tick(&self) {
        match &self.service {
            Service::Alive(live_service) if !matches!(live_service.phase, Phase::Running) => {
                sleep(EXIT_POLL_INTERVAL).await;
            }
            _ => std::future::pending().await,
        }
    }

    /// Checks whether all of the service's processes have exited, and kills them once the grace
    /// period is over.
    fn poll_stop(&mut self) {
        let Service::Alive(live_service) = &mut self.service else { return };
        let (exit, kill_at) = match live_service.phase {
            Phase::Running => return,
            Phase::Stopping { kill_at, .. } => (None, kill_at),
            Phase::Leftovers { exit: ended, kill_at } => (Some(ended), kill_at),
        };
        let main_pid = exit.is_none().then(|| live_service.child.pid());
        let family = ProcessFamily { dir: &self.dir, main_pid };
        let (remaining_pids, now) = (self.containment.members(family), Instant::now());
        if let (Some(exit), true) = (exit, remaining_pids.is_empty()) {
            return self.complete_stop(exit);
        }
        if now >= kill_at {
            live_service.child.signal(Signal::KILL);
            self.containment.kill_all(family);
        }
        if now >= kill_at + KILL_GRACE {
            let remaining_count = u32::try_from(remaining_pids.len()).unwrap_or(u32::MAX);
            live_service
                .notify_waiters(&ShimResponse::Refused(ShimRejection::Unkillable(remaining_count)));
        }
    }

    fn complete_stop(&mut self, exit: ProcessExit) {
        let Service::Alive(mut live_service) = std::mem::replace(&mut self.service, Service::Idle)
        else {
            return;
        };
        let exit_report =
            self.record_exit(&live_service.child.start_record, exit, live_service.stop_requested);
        live_service.notify_waiters(&ShimResponse::Stopped(Some(exit_report)));
    }

    /// Records the exit, and reports it to subscribers.
    fn record_exit(
        &mut self,
        start_record: &StartRecord,
        exit: ProcessExit,
        was_stop_requested: bool,
    ) -> Box<ExitReport> {
        self.output.drain();
        let exit_report = Box::new(ExitReport {
            release: start_record.start.release,
            pid: start_record.identity.pid,
            run: start_record.run,
            exit,
            was_stop_requested,
            ran_for: start_record.age(),
            last_lines: self.output.last_lines(),
        });
        self.output.note(&format!("run {} is over: {exit}", start_record.run));
        if let Err(error) = ChildRecord::Exited(exit_report.clone()).write(&self.dir) {
            eprintln!("shim: the end of run {} is not recorded: {error}", start_record.run);
        }
        self.service = Service::Exited(exit_report.clone());
        // The send fails if there are no subscribers. The next one learns of the exit from the
        // status.
        let _ = self.events.send(ShimEvent::Exited(exit_report.clone()));
        exit_report
    }
}
