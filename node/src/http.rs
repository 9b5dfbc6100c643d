//! Plain HTTP server for a TCP port that anyone may reach, with limits on connections and on header
//! size.

use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;

use baton_host::connection_limit::ConnectionLimiter;

/// Open connections per port. A client that floods the port displaces only its own connections.
const CONNECTIONS_MAX: usize = 64;

/// Limit on the request line and the headers together.
const HEAD_BYTES_MAX: usize = 32 * 1024;

/// Delay after `accept` has failed, for example because there are too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) async fn serve(listener: TcpListener, router: Router) {
    let limiter = ConnectionLimiter::new(CONNECTIONS_MAX);
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // With a timer, hyper closes the connection if the next request does not come within 30
        // seconds.
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.clone()));
        tokio::spawn(limiter.serve(peer.ip(), connection));
    }
}
