//! The web service that tests deploy. It runs as `testd PORT [--in-lab]` in the release's
//! directory, where the file `MODE` selects a way to misbehave. On SIGTERM, it finishes open
//! requests.
//!
//! - `/ready` returns the contents of `VERSION`, or 503 in the mode `unready`.
//! - `/pid` returns the process id.
//! - `/` returns 200. It returns 500 in the mode `errors`, and no response in the mode `mute`.
//! - `/flap` makes the service unready for eight of every sixteen seconds from then on.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use axum::Router;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::routing::{get, post};
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::net::TcpSocket;
use tokio::signal::unix::{SignalKind, signal};

/// Time that `/slow` takes: long for a request, short for a drain.
const SLOW_RESPONSE_DELAY: Duration = Duration::from_millis(200);

/// Without this delay, a whole restart can fit between two probes.
const START_DELAY: Duration = Duration::from_millis(200);

/// Long enough for balancers to notice that the service is down.
const SLOW_START_DELAY: Duration = Duration::from_secs(1);

static IS_FLAPPING: AtomicBool = AtomicBool::new(false);

/// Returns whether the service is in the unready phase of flapping. The port shifts the phase, so
/// that services do not all flap at once.
fn is_in_flap(port: u16) -> bool {
    IS_FLAPPING.load(Relaxed)
        && (UNIX_EPOCH.elapsed().unwrap().as_secs() + u64::from(port / 2)) % 16 < 8
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let port: u16 = std::env::args().nth(1).unwrap().parse().unwrap();
    let read = |name| std::fs::read_to_string(name).unwrap_or_default().trim().to_owned();
    let (version, mode) = (read("VERSION"), read("MODE"));
    if mode == "crash" {
        eprintln!("KeyError: DB_URL");
        std::process::exit(1);
    }
    tokio::time::sleep(if mode == "slow" { SLOW_START_DELAY } else { START_DELAY }).await;
    let ready = match mode.as_str() {
        "unready" => (StatusCode::SERVICE_UNAVAILABLE, "no database".to_owned()),
        _ => (StatusCode::OK, version),
    };
    let page = match mode.as_str() {
        "errors" => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::OK,
    };
    let is_mute = mode == "mute";
    let slow = async || tokio::time::sleep(SLOW_RESPONSE_DELAY).await;
    let app = Router::new()
        .route(
            "/",
            get(async move || {
                // The connection is closed without an answer.
                assert!(!is_mute, "this release answers nobody");
                page
            }),
        )
        .route(
            "/ready",
            get(async move || {
                if is_in_flap(port) {
                    (StatusCode::SERVICE_UNAVAILABLE, String::new())
                } else {
                    ready
                }
            }),
        )
        .route("/flap", get(async || IS_FLAPPING.store(true, Relaxed)))
        .route("/pid", get(async || std::process::id().to_string()))
        .route("/slow", get(slow))
        .route("/echo", post(async |body: Bytes| body));
    let mut sigterm = signal(SignalKind::terminate()).unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    // Outside a lab, the service is reachable on every loopback address, and on no other.
    if std::env::args().nth(2).as_deref() != Some("--in-lab") {
        socket.bind_device(Some(b"lo")).unwrap();
    }
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into()).unwrap();
    let listener = socket.listen(1024).unwrap();
    if mode == "leak" {
        exhaust_descriptors();
    }
    let end = async move { sigterm.recv().await.unwrap_or_default() };
    axum::serve(listener, app).with_graceful_shutdown(end).await.unwrap();
}

/// Opens files until no descriptor is left, so that the service accepts no more connections.
fn exhaust_descriptors() {
    let few = Rlimit { current: Some(256), maximum: Some(256) };
    setrlimit(Resource::Nofile, few).unwrap();
    let open = || std::fs::File::open("/dev/null").map(std::mem::forget);
    while open().is_ok() {}
}
