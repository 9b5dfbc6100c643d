//! Open-loop client: requests begin on schedule, whether or not earlier ones were answered, so that a service that
//! stalls is not asked less. The client keeps connections and sends bodies, as real clients do.
//! Only [`Load::start_with_users`] lets requests wait for earlier ones.

use std::io::{self, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::http::{Answer, Connection, exchange, is_closed, is_open};
use crate::locked;

/// Time limit for the answer to a request.
const WITHIN: Duration = Duration::from_secs(5);

/// Maximum number of requests in progress. Only a server that answers nobody reaches it; further requests fail.
const UNDER_WAY_MAX: usize = 1_000;

/// Maximum number of connections that are kept for later requests.
const KEPT_MAX: usize = 64;

/// Maximum number of failures whose messages are kept.
const FAILURES_KEPT: usize = 20;

/// Stack size of a thread that handles one request.
const STACK_BYTES: usize = 128 * 1024;

/// Results of the requests.
#[derive(Clone, Debug, Default)]
pub struct Served {
    /// Number of requests that were answered or have failed.
    pub requests: u64,
    /// Number of requests without a complete and correct answer.
    pub failed: u64,
    /// Number of requests that were sent again, because the server had closed their kept connection.
    pub repeated: u64,
    /// Messages of the first failures, each with its time since the client's start.
    pub failures: Vec<String>,
    /// Longest delay between the scheduled and the actual start of a request.
    pub latest: Duration,
}

/// Request to a service.
#[derive(Clone, Debug)]
pub struct Request {
    /// Address of the service, or of its balancer.
    pub to: SocketAddr,
    /// Path to ask for.
    pub path: String,
    /// Body of a POST; `None` for a GET.
    pub body: Option<Vec<u8>>,
    /// Whether the connection is kept for later requests. All such requests must have the same address.
    pub keep: bool,
    /// Answer that counts as a success.
    pub expects: Expected,
}

/// Answer that counts as a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// Status 200.
    Ok,
    /// Status 200, with the body of the request.
    Echo,
    /// Any status below 400. As a browser does, the client tries once more if the server has just closed a kept connection.
    Page,
    /// Like `Page`, or this status, with which the page is known to refuse the request.
    PageOr(u16),
}

impl Request {
    /// Returns a GET request over a new connection.
    pub fn get(to: SocketAddr, path: &str) -> Self {
        Self { to, path: path.to_owned(), body: None, keep: false, expects: Expected::Ok }
    }

    /// Sends the request once, and returns the status of the answer.
    ///
    /// # Errors
    /// There is no whole answer.
    pub fn status(&self) -> io::Result<u16> {
        let stream = TcpStream::connect_timeout(&self.to, WITHIN)?;
        stream.set_read_timeout(Some(WITHIN))?;
        Ok(exchange(&mut BufReader::new(stream), &self.bytes())?.status)
    }

    fn method(&self) -> &'static str {
        if self.body.is_some() { "POST" } else { "GET" }
    }

    fn bytes(&self) -> Vec<u8> {
        let connection = if self.keep { "keep-alive" } else { "close" };
        let body = self.body.as_deref().unwrap_or_default();
        let (method, path, length) = (self.method(), &self.path, body.len());
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: {connection}\r\ncontent-length: {length}\r\n\r\n"
        );
        [head.as_bytes(), body].concat()
    }

    fn check(&self, answer: &Answer) -> Result<(), String> {
        match (self.expects, answer.status) {
            (Expected::Echo, 200) if self.body.as_ref() != Some(&answer.body) => {
                Err("another body came back".to_owned())
            }
            (Expected::PageOr(known), status) if status == known => Ok(()),
            (Expected::Page | Expected::PageOr(_), ..400) | (_, 200) => Ok(()),
            (_, status) => Err(format!("status {status}")),
        }
    }
}

/// Client that sends requests at a steady rate, until it is finished or dropped.
pub struct Load(Arc<Shared>);

struct Shared {
    begun: Instant,
    request: Box<dyn Fn(u64) -> Result<Request, String> + Send + Sync>,
    stop: AtomicBool,
    /// Threads that schedule or send requests.
    under_way: AtomicUsize,
    /// Number of the next request.
    next: AtomicU64,
    requests: AtomicU64,
    repeated: AtomicU64,
    latest: Mutex<Duration>,
    failures: Mutex<(u64, Vec<String>)>,
    kept: Mutex<Vec<Connection>>,
}

impl Load {
    /// Starts to send `per_second` requests per second. `request` returns the request with a number, or why that one fails at once.
    pub fn start(
        per_second: u32,
        request: impl Fn(u64) -> Result<Request, String> + Send + Sync + 'static,
    ) -> Self {
        let shared = Shared::new(1, request);
        let its = Arc::clone(&shared);
        std::thread::spawn(move || schedule(&its, per_second));
        Self(shared)
    }

    /// Like [`Load::start`], with at most `users` requests in progress. Further ones begin late, and the client catches up afterwards.
    pub fn start_with_users(
        users: usize,
        per_second: u32,
        request: impl Fn(u64) -> Result<Request, String> + Send + Sync + 'static,
    ) -> Self {
        let shared = Shared::new(users, request);
        // Each user has a thread. On a busy machine, a single thread that starts all requests gets too few turns.
        for _ in 0..users {
            let its = Arc::clone(&shared);
            std::thread::spawn(move || {
                while let Some(number) = its.await_next(per_second) {
                    its.send(number);
                }
                its.under_way.fetch_sub(1, Release);
            });
        }
        Self(shared)
    }

    /// Returns how many requests have ended so far.
    pub fn requests(&self) -> u64 {
        self.0.requests.load(Relaxed)
    }

    /// Returns the results so far.
    pub fn served(&self) -> Served {
        let (failed, failures) = locked(&self.0.failures).clone();
        let (repeated, latest) = (self.0.repeated.load(Relaxed), *locked(&self.0.latest));
        Served { requests: self.requests(), repeated, failed, failures, latest }
    }

    /// Starts no more requests, waits for those in progress, and returns the results.
    pub fn finish(self) -> Served {
        self.0.stop.store(true, Relaxed);
        while self.0.under_way.load(Acquire) > 0 {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.served()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.stop.store(true, Relaxed);
    }
}

/// Starts each request at its time, in a thread of its own.
fn schedule(shared: &Arc<Shared>, per_second: u32) {
    while let Some(number) = shared.await_next(per_second) {
        if let Err(why) = begin(shared, number) {
            shared.ended(Err(why));
            shared.under_way.fetch_sub(1, Release);
        }
    }
    shared.under_way.fetch_sub(1, Release);
}

fn begin(shared: &Arc<Shared>, number: u64) -> Result<(), String> {
    if shared.under_way.fetch_add(1, Relaxed) > UNDER_WAY_MAX {
        return Err("too many requests without an answer".to_owned());
    }
    let its = Arc::clone(shared);
    let started = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        its.send(number);
        its.under_way.fetch_sub(1, Release);
    });
    started.map(drop).map_err(|error| format!("no thread: {error}"))
}

impl Shared {
    fn new(
        threads: usize,
        request: impl Fn(u64) -> Result<Request, String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            begun: Instant::now(),
            request: Box::new(request),
            stop: AtomicBool::new(false),
            under_way: AtomicUsize::new(threads),
            next: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            latest: Mutex::default(),
            failures: Mutex::default(),
            kept: Mutex::default(),
        })
    }

    /// Waits until the next request is due, and returns its number; `None` once the client has stopped.
    fn await_next(&self, per_second: u32) -> Option<u64> {
        if self.stop.load(Relaxed) {
            return None;
        }
        let number = self.next.fetch_add(1, Relaxed);
        let due = self.begun + Duration::from_secs(number) / per_second;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let mut latest = locked(&self.latest);
        *latest = due.elapsed().max(*latest);
        Some(number)
    }

    fn send(&self, number: u64) {
        self.ended((self.request)(number).and_then(|request| {
            let Request { to, path, keep, .. } = &request;
            let connection = if *keep { "kept" } else { "new" };
            self.perform(&request).map_err(|why| {
                format!("{why}: {} {path} at {to}, on a {connection} connection", request.method())
            })
        }));
    }

    fn ended(&self, result: Result<(), String>) {
        self.requests.fetch_add(1, Relaxed);
        if let Err(why) = result {
            let mut failures = locked(&self.failures);
            failures.0 += 1;
            if failures.1.len() < FAILURES_KEPT {
                failures.1.push(format!("{:.1} s: {why}", self.begun.elapsed().as_secs_f32()));
            }
        }
    }

    fn perform(&self, request: &Request) -> Result<(), String> {
        let begun = Instant::now();
        let kept = if request.keep { self.take_kept() } else { None };
        let is_kept = kept.is_some();
        let mut connection = match kept {
            Some(kept) => kept,
            None => self.connect(request.to)?,
        };
        let mut answer = exchange(&mut connection, &request.bytes());
        // A server may close an idle connection at the moment at which a request is sent, and HAProxy does so at each reload
        // (configuration manual, "idle-close-on-response"). Browsers then use a new connection.
        let is_browser = matches!(request.expects, Expected::Page | Expected::PageOr(_));
        if is_kept && is_browser && answer.as_ref().is_err_and(is_closed) {
            self.repeated.fetch_add(1, Relaxed);
            connection = self.connect(request.to)?;
            answer = exchange(&mut connection, &request.bytes());
        }
        let answer = answer.map_err(|error| error.to_string())?;
        if request.keep && !answer.closes {
            let mut kept = locked(&self.kept);
            if kept.len() < KEPT_MAX {
                kept.push(connection);
            }
        }
        if begun.elapsed() > WITHIN {
            return Err(format!("no whole answer within {WITHIN:?}"));
        }
        request.check(&answer)
    }

    /// Takes a kept connection that the server has not closed. Servers may close idle connections at any time.
    fn take_kept(&self) -> Option<Connection> {
        let mut kept = locked(&self.kept);
        std::iter::from_fn(|| kept.pop()).find(|connection| is_open(connection.get_ref()))
    }

    fn connect(&self, to: SocketAddr) -> Result<Connection, String> {
        let connect = || {
            let stream = TcpStream::connect_timeout(&to, WITHIN)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(WITHIN))?;
            stream.set_write_timeout(Some(WITHIN))?;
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
    fn a_server_that_is_not_there_or_answers_wrongly_is_a_failure() {
        let nobody = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let load = Load::start(1_000, move |_| Ok(Request::get(nobody, "/")));
        while load.requests() <= FAILURES_KEPT as u64 {
            std::thread::yield_now();
        }
        let served = load.finish();
        assert_eq!((served.failed, served.failures.len()), (served.requests, FAILURES_KEPT));
        assert!(served.failures[0].contains("no connection"), "{served:?}");

        let passes = |expects, status, body: &[u8]| {
            let request =
                Request { body: Some(b"sent".to_vec()), expects, ..Request::get(nobody, "/") };
            request.check(&Answer { status, body: body.to_vec(), closes: false }).is_ok()
        };
        assert!(passes(Expected::Echo, 200, b"sent") && !passes(Expected::Echo, 200, b"other"));
        assert!(passes(Expected::Ok, 200, b"") && !passes(Expected::Ok, 404, b""));
        assert!(passes(Expected::Page, 302, b"") && !passes(Expected::Page, 404, b""));
        assert!(
            passes(Expected::PageOr(405), 405, b"") && !passes(Expected::PageOr(405), 403, b"")
        );
    }
}
