//! Plain HTTP on a TCP port that anyone may reach.

use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;

use baton_host::connection_limit::ConnectionLimiter;

/// Open connections of one port. A flood displaces only its own ones.
const CONNECTIONS_MAX: usize = 64;

/// Bytes of a request's head.
const HEAD_BYTES_MAX: usize = 32 * 1024;

/// Pause after a connection could not be accepted, for example because there are too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Answers requests while the returned future is polled.
pub(crate) async fn serve(listener: TcpListener, router: Router) {
    let limiter = ConnectionLimiter::new(CONNECTIONS_MAX);
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // With a timer, hyper closes the connection if the next request does not come within 30 seconds.
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.clone()));
        tokio::spawn(limiter.serve(from.ip(), connection));
    }
}
