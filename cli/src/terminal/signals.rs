//! Detects that a command should stop: by a signal, or because nobody reads its output.

use std::future::{pending, ready};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use baton_api::exit::CommandError;
use baton_host::kernel::ignores_hangup;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::sleep;

/// Interval at which [`output_closed`] checks the output.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Catches Ctrl-C, SIGTERM, and SIGHUP from a lost ssh session. No signal is missed after its
/// creation, even while nothing awaits it.
#[derive(Debug)]
pub struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` under `nohup`.
    hangup: Option<unix::Signal>,
}

/// Number of [`Signals`] that exist.
static CATCHERS: AtomicUsize = AtomicUsize::new(0);

static WAS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Time in which a command that stops at Ctrl-C can print its last line.
const INTERRUPTION_GRACE: Duration = Duration::from_millis(100);

impl Drop for Signals {
    fn drop(&mut self) {
        CATCHERS.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Signals {
    pub fn catch() -> Result<Self, CommandError> {
        let catch = |kind| signal(kind).map_err(CommandError::error);
        let hangup = (!ignores_hangup()).then(|| catch(SignalKind::hangup())).transpose()?;
        let (interrupt, terminate) =
            (catch(SignalKind::interrupt())?, catch(SignalKind::terminate())?);
        CATCHERS.fetch_add(1, Ordering::Relaxed);
        Ok(Self { interrupt, terminate, hangup })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Signal {
        let Self { interrupt, terminate, hangup } = self;
        let hangup = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = interrupt.recv() => Signal::INT,
            _ = terminate.recv() => Signal::TERM,
            _ = hangup => Signal::HUP,
        }
    }

    /// Returns whether a signal is pending, and consumes it.
    pub async fn has_arrived(&mut self) -> bool {
        tokio::select! {
            biased;
            _ = self.next() => true,
            () = ready(()) => false,
        }
    }
}

/// Runs `cleanup` before SIGHUP ends this process.
pub fn before_hangup(cleanup: fn()) -> Result<(), CommandError> {
    if !ignores_hangup() {
        let mut hangup = signal(SignalKind::hangup()).map_err(CommandError::error)?;
        tokio::spawn(async move {
            hangup.recv().await;
            cleanup();
            std::process::exit(128 + Signal::HUP.as_raw());
        });
    }
    Ok(())
}

/// Runs `cleanup` before any of the [`Signals`] ends this process, even at a prompt. While the
/// command catches them itself, it decides what they mean.
pub fn before_interruption(cleanup: fn()) -> Result<(), CommandError> {
    let mut signals = Signals::catch()?;
    tokio::spawn(async move {
        loop {
            let signal = signals.next().await;
            WAS_INTERRUPTED.store(true, Ordering::Relaxed);
            sleep(INTERRUPTION_GRACE).await;
            if CATCHERS.load(Ordering::Relaxed) == 1 {
                cleanup();
                std::process::exit(128 + signal.as_raw());
            }
        }
    });
    Ok(())
}

/// Returns whether [`before_interruption`] has seen a signal.
pub fn was_interrupted() -> bool {
    WAS_INTERRUPTED.load(Ordering::Relaxed)
}

/// Waits until both standard output and standard error have lost their reader.
pub async fn output_closed() {
    loop {
        sleep(POLL_INTERVAL).await;
        let (output, errors) = (std::io::stdout(), std::io::stderr());
        let mut poll_fds = [&output as &dyn std::os::fd::AsFd, &errors]
            .map(|end| PollFd::from_borrowed_fd(end.as_fd(), PollFlags::empty()));
        let poll_result = poll(&mut poll_fds, Some(&Timespec::default()));
        let is_closed =
            |end: &PollFd<'_>| end.revents().intersects(PollFlags::ERR | PollFlags::HUP);
        if poll_result.is_ok() && poll_fds.iter().all(is_closed) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn a_signal_that_arrives_while_nobody_waits_is_not_lost() {
        let mut signals = Signals::catch().unwrap();
        assert!(!signals.has_arrived().await);
        kill_process(getpid(), Signal::TERM).unwrap();
        sleep(Duration::from_millis(100)).await;
        assert!(signals.has_arrived().await);
        assert!(!signals.has_arrived().await);
    }
}
