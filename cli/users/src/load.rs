//! Open-loop load generator: requests start on schedule, whether or not earlier ones have finished,
//! so a stalled service gets the same load. Like a real client, it reuses connections and sends
//! bodies.
//!
//! Only [`LoadGenerator::start_with_users`] lets requests wait for earlier ones.

use std::io::{self, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::http::{Connection, RawResponse, exchange, is_closed, is_open};
use crate::lock;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Further requests fail. Only a server that has stopped responding reaches this limit.
const IN_FLIGHT_MAX: usize = 1_000;

const IDLE_CONNECTIONS_MAX: usize = 64;

const FAILURE_MESSAGES_MAX: usize = 20;

const REQUEST_STACK_BYTES: usize = 128 * 1024;

#[derive(Clone, Debug, Default)]
pub struct LoadStats {
    /// Number of finished requests, including the failed ones.
    pub requests: u64,
    /// Number of requests without a complete and correct response.
    pub failed: u64,
    /// Number of requests that were sent again because the server had closed their keep-alive
    /// connection.
    pub retried: u64,
    /// Messages of the first failures, each with its time since the client's start.
    pub failures: Vec<String>,
    /// Longest delay between the scheduled and the actual start of a request.
    pub max_start_delay: Duration,
}

#[derive(Clone, Debug)]
pub struct LoadRequest {
    /// Address of the service, or of its balancer.
    pub address: SocketAddr,
    pub path: String,
    /// Body of a POST; `None` for a GET.
    pub body: Option<Vec<u8>>,
    /// Whether to reuse the connection for later requests. All keep-alive requests must go to the
    /// same address.
    pub keep_alive: bool,
    pub expected: ExpectedResponse,
}

/// Response that counts as a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedResponse {
    /// Status 200.
    Ok,
    /// Status 200, with the body of the request.
    Echo,
    /// Any status below 400. Like a browser, the client retries once if the server has just closed
    /// a keep-alive connection.
    Page,
    /// Like `Page`, but also accepts this status, with which the page is known to reject the
    /// request.
    PageOr(u16),
}

impl LoadRequest {
    /// Returns a GET request over a new connection.
    pub fn get(address: SocketAddr, path: &str) -> Self {
        Self {
            address,
            path: path.to_owned(),
            body: None,
            keep_alive: false,
            expected: ExpectedResponse::Ok,
        }
    }

    /// Sends the request once and returns the response status.
    pub fn fetch_status(&self) -> io::Result<u16> {
        let stream = TcpStream::connect_timeout(&self.address, REQUEST_TIMEOUT)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        Ok(exchange(&mut BufReader::new(stream), &self.to_bytes())?.status)
    }

    fn method(&self) -> &'static str {
        if self.body.is_some() { "POST" } else { "GET" }
    }

    fn to_bytes(&self) -> Vec<u8> {
        let connection = if self.keep_alive { "keep-alive" } else { "close" };
        let body = self.body.as_deref().unwrap_or_default();
        let (method, path, length) = (self.method(), &self.path, body.len());
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: {connection}\r\ncontent-length: {length}\r\n\r\n"
        );
        [head.as_bytes(), body].concat()
    }

    fn check(&self, response: &RawResponse) -> Result<(), String> {
        match (self.expected, response.status) {
            (ExpectedResponse::Echo, 200) if self.body.as_ref() != Some(&response.body) => {
                Err("another body came back".to_owned())
            }
            (ExpectedResponse::PageOr(accepted_status), status) if status == accepted_status => {
                Ok(())
            }
            (ExpectedResponse::Page | ExpectedResponse::PageOr(_), ..400) | (_, 200) => Ok(()),
            (_, status) => Err(format!("status {status}")),
        }
    }
}

/// Client that sends requests at a steady rate, until it is finished or dropped.
pub struct LoadGenerator(Arc<Shared>);

struct Shared {
    started_at: Instant,
    make_request: Box<dyn Fn(u64) -> Result<LoadRequest, String> + Send + Sync>,
    stop: AtomicBool,
    /// Number of threads that schedule or send requests.
    active_threads: AtomicUsize,
    next_number: AtomicU64,
    requests: AtomicU64,
    retried: AtomicU64,
    max_start_delay: Mutex<Duration>,
    /// The number of failures, and the messages of the first ones.
    failures: Mutex<(u64, Vec<String>)>,
    idle_connections: Mutex<Vec<Connection>>,
}

impl LoadGenerator {
    /// Starts to send `per_second` requests per second. `request` builds the request for a sequence
    /// number; an error counts as a failed request.
    pub fn start(
        per_second: u32,
        request: impl Fn(u64) -> Result<LoadRequest, String> + Send + Sync + 'static,
    ) -> Self {
        let shared = Shared::new(1, request);
        let thread_shared = Arc::clone(&shared);
        std::thread::spawn(move || schedule(&thread_shared, per_second));
        Self(shared)
    }

    /// Like [`LoadGenerator::start`], with at most `users` requests in progress. Further ones begin
    /// late, and the client catches up afterwards.
    pub fn start_with_users(
        users: usize,
        per_second: u32,
        request: impl Fn(u64) -> Result<LoadRequest, String> + Send + Sync + 'static,
    ) -> Self {
        let shared = Shared::new(users, request);
        // Each user has a thread. On a busy machine, a single thread that starts all requests would
        // get too little CPU time.
        for _ in 0..users {
            let thread_shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                while let Some(number) = thread_shared.await_next(per_second) {
                    thread_shared.send(number);
                }
                thread_shared.active_threads.fetch_sub(1, Release);
            });
        }
        Self(shared)
    }

    /// Returns how many requests have finished so far.
    pub fn requests(&self) -> u64 {
        self.0.requests.load(Relaxed)
    }

    pub fn stats(&self) -> LoadStats {
        let (failed, failures) = lock(&self.0.failures).clone();
        let (retry_count, max_delay) =
            (self.0.retried.load(Relaxed), *lock(&self.0.max_start_delay));
        LoadStats {
            requests: self.requests(),
            retried: retry_count,
            failed,
            failures,
            max_start_delay: max_delay,
        }
    }

    /// Starts no more requests, waits for those in progress, and returns the results.
    pub fn finish(self) -> LoadStats {
        self.0.stop.store(true, Relaxed);
        while self.0.active_threads.load(Acquire) > 0 {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.stats()
    }
}

impl Drop for LoadGenerator {
    fn drop(&mut self) {
        self.0.stop.store(true, Relaxed);
    }
}

/// Starts each request on schedule, each in its own thread.
fn schedule(shared: &Arc<Shared>, per_second: u32) {
    while let Some(number) = shared.await_next(per_second) {
        if let Err(reason) = spawn_request(shared, number) {
            shared.record_result(Err(reason));
            shared.active_threads.fetch_sub(1, Release);
        }
    }
    shared.active_threads.fetch_sub(1, Release);
}

fn spawn_request(shared: &Arc<Shared>, number: u64) -> Result<(), String> {
    if shared.active_threads.fetch_add(1, Relaxed) > IN_FLIGHT_MAX {
        return Err("too many requests without an answer".to_owned());
    }
    let thread_shared = Arc::clone(shared);
    let spawn_result =
        std::thread::Builder::new().stack_size(REQUEST_STACK_BYTES).spawn(move || {
            thread_shared.send(number);
            thread_shared.active_threads.fetch_sub(1, Release);
        });
    spawn_result.map(drop).map_err(|error| format!("no thread: {error}"))
}

impl Shared {
    fn new(
        threads: usize,
        request: impl Fn(u64) -> Result<LoadRequest, String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            started_at: Instant::now(),
            make_request: Box::new(request),
            stop: AtomicBool::new(false),
            active_threads: AtomicUsize::new(threads),
            next_number: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            retried: AtomicU64::new(0),
            max_start_delay: Mutex::default(),
            failures: Mutex::default(),
            idle_connections: Mutex::default(),
        })
    }

    /// Waits until the next request is due, and returns its number; `None` once the client has
    /// stopped.
    fn await_next(&self, per_second: u32) -> Option<u64> {
        if self.stop.load(Relaxed) {
            return None;
        }
        let number = self.next_number.fetch_add(1, Relaxed);
        let due = self.started_at + Duration::from_secs(number) / per_second;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let mut max_delay = lock(&self.max_start_delay);
        *max_delay = due.elapsed().max(*max_delay);
        Some(number)
    }

    fn send(&self, number: u64) {
        self.record_result((self.make_request)(number).and_then(|request| {
            let LoadRequest { address: target, path, keep_alive: is_keep_alive, .. } = &request;
            let connection = if *is_keep_alive { "kept" } else { "new" };
            self.perform(&request).map_err(|reason| {
                format!(
                    "{reason}: {} {path} at {target}, on a {connection} connection",
                    request.method()
                )
            })
        }));
    }

    fn record_result(&self, result: Result<(), String>) {
        self.requests.fetch_add(1, Relaxed);
        if let Err(reason) = result {
            let mut failures = lock(&self.failures);
            failures.0 += 1;
            if failures.1.len() < FAILURE_MESSAGES_MAX {
                failures
                    .1
                    .push(format!("{:.1} s: {reason}", self.started_at.elapsed().as_secs_f32()));
            }
        }
    }

    fn perform(&self, request: &LoadRequest) -> Result<(), String> {
        let started_at = Instant::now();
        let idle_connection = if request.keep_alive { self.take_idle_connection() } else { None };
        let is_reused = idle_connection.is_some();
        let mut connection = match idle_connection {
            Some(reused_connection) => reused_connection,
            None => self.connect(request.address)?,
        };
        let mut response = exchange(&mut connection, &request.to_bytes());
        // A server may close an idle connection at the moment at which a request is sent, and
        // HAProxy does so at each reload (configuration manual, "idle-close-on-response"). Browsers
        // then use a new connection.
        let is_browser =
            matches!(request.expected, ExpectedResponse::Page | ExpectedResponse::PageOr(_));
        if is_reused && is_browser && response.as_ref().is_err_and(is_closed) {
            self.retried.fetch_add(1, Relaxed);
            connection = self.connect(request.address)?;
            response = exchange(&mut connection, &request.to_bytes());
        }
        let response = response.map_err(|error| error.to_string())?;
        if request.keep_alive && !response.closes_connection {
            let mut pool = lock(&self.idle_connections);
            if pool.len() < IDLE_CONNECTIONS_MAX {
                pool.push(connection);
            }
        }
        if started_at.elapsed() > REQUEST_TIMEOUT {
            return Err(format!("no whole answer within {REQUEST_TIMEOUT:?}"));
        }
        request.check(&response)
    }

    /// Takes an idle connection that is still open. Servers may close idle connections at any time.
    fn take_idle_connection(&self) -> Option<Connection> {
        let mut pool = lock(&self.idle_connections);
        std::iter::from_fn(|| pool.pop()).find(|connection| is_open(connection.get_ref()))
    }

    fn connect(&self, address: SocketAddr) -> Result<Connection, String> {
        let connect = || {
            let stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
            stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
            Ok(BufReader::new(stream))
        };
        connect().map_err(|error: io::Error| format!("no connection: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn refused_connection_or_unexpected_response_counts_as_failure() {
        let closed_address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let load = LoadGenerator::start(1_000, move |_| Ok(LoadRequest::get(closed_address, "/")));
        while load.requests() <= FAILURE_MESSAGES_MAX as u64 {
            std::thread::yield_now();
        }
        let stats = load.finish();
        assert_eq!((stats.failed, stats.failures.len()), (stats.requests, FAILURE_MESSAGES_MAX));
        assert!(stats.failures[0].contains("no connection"), "{stats:?}");

        let passes = |expects, status, body: &[u8]| {
            let request = LoadRequest {
                body: Some(b"sent".to_vec()),
                expected: expects,
                ..LoadRequest::get(closed_address, "/")
            };
            request
                .check(&RawResponse { status, body: body.to_vec(), closes_connection: false })
                .is_ok()
        };
        assert!(
            passes(ExpectedResponse::Echo, 200, b"sent")
                && !passes(ExpectedResponse::Echo, 200, b"other")
        );
        assert!(passes(ExpectedResponse::Ok, 200, b"") && !passes(ExpectedResponse::Ok, 404, b""));
        assert!(
            passes(ExpectedResponse::Page, 302, b"") && !passes(ExpectedResponse::Page, 404, b"")
        );
        assert!(
            passes(ExpectedResponse::PageOr(405), 405, b"")
                && !passes(ExpectedResponse::PageOr(405), 403, b"")
        );
    }
}
