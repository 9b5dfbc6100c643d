//! Prober: knows only ports, and judges readiness from outside.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::http;
use super::tally::{Seen, Tally};

/// Interval between probes of a port, far shorter than the shortest restart.
const INTERVAL: Duration = Duration::from_millis(10);

/// Time limit for an answer.
const WITHIN: Duration = Duration::from_millis(500);

/// Prober with a thread of its own, which runs until this value is dropped.
pub struct Prober {
    tally: Arc<Mutex<Tally>>,
    _running: watch::Sender<()>,
}

impl Prober {
    /// Starts to request `/ready` from each of `ports`, over a new connection each time.
    ///
    /// # Errors
    /// Fails if the thread or its event loop cannot be created.
    pub fn start(ports: Vec<u16>) -> std::io::Result<Self> {
        let tally = Arc::new(Mutex::new(Tally::new(ports.len())));
        let (running, ended) = watch::channel(());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let shared = tally.clone();
        let run = move || runtime.block_on(probe_all(ports, &shared, ended));
        std::thread::Builder::new().name("prober".into()).spawn(run)?;
        Ok(Self { tally, _running: running })
    }

    /// Gives access to the results so far.
    pub fn look<T>(&self, view: impl FnOnce(&mut Tally) -> T) -> T {
        view(&mut self.tally.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn probe_all(ports: Vec<u16>, tally: &Arc<Mutex<Tally>>, mut ended: watch::Receiver<()>) {
    let mut probes = tokio::task::JoinSet::new();
    for (n, port) in ports.into_iter().enumerate() {
        probes.spawn(probe(n, port, tally.clone()));
    }
    // The channel closes when the prober is dropped, which has the only sender.
    while ended.changed().await.is_ok() {}
}

async fn probe(n: usize, port: u16, tally: Arc<Mutex<Tally>>) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let seen = ask(port).await;
        tally.lock().unwrap_or_else(PoisonError::into_inner).note(n, seen, Instant::now());
    }
}

async fn ask(port: u16) -> Seen {
    match http::get(port, "/ready", WITHIN).await {
        Ok(answer) if answer.status == 200 => Seen::Ready(text(&answer.body)),
        Ok(answer) => Seen::Not(format!("{} {}", answer.status, text(&answer.body))),
        Err(error) => Seen::Not(error.to_string()),
    }
}

fn text(body: &[u8]) -> String {
    String::from_utf8_lossy(body).trim().chars().take(80).collect()
}
