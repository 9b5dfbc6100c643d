//! Open-loop client: requests begin on schedule, whether or not earlier ones were answered, so that a service that
//! stalls is not asked less. The client keeps connections and sends bodies, as real clients do.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time limit for the answer to a request.
const WITHIN: Duration = Duration::from_secs(5);

/// Maximum number of requests in progress. Only a server that answers nobody reaches it; further requests fail.
const UNDER_WAY_MAX: usize = 1_000;

/// Maximum number of connections that are kept for later requests.
const KEPT_MAX: usize = 64;

/// Maximum size of a request's body.
const BODY_BYTES_MAX: u64 = 16 * 1024;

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

/// Client that sends requests at a steady rate until [`Client::finish`].
pub struct Client {
    shared: Arc<Shared>,
    scheduler: JoinHandle<Duration>,
}

struct Shared {
    begun: Instant,
    front: SocketAddr,
    request: fn(u64) -> Request,
    stop: AtomicBool,
    under_way: AtomicUsize,
    requests: AtomicU64,
    repeated: AtomicU64,
    failures: Mutex<(u64, Vec<String>)>,
    kept: Mutex<Vec<Connection>>,
}

type Connection = BufReader<TcpStream>;

impl Client {
    /// Starts to send `per_second` requests per second to a port of this host.
    pub fn start(front: u16, per_second: u32) -> Self {
        Self::send(([127, 0, 0, 1], front).into(), per_second, Request::of)
    }

    /// Starts to request the page `/` of any web service. Half of the requests have a new connection, and every
    /// fifth is a POST. Each status from 500 on is a failure.
    pub fn browse(front: SocketAddr, per_second: u32) -> Self {
        Self::send(front, per_second, Request::of_a_browser)
    }

    fn send(front: SocketAddr, per_second: u32, request: fn(u64) -> Request) -> Self {
        crate::alone::assert_alone();
        let shared = Arc::new(Shared {
            begun: Instant::now(),
            front,
            request,
            stop: AtomicBool::new(false),
            under_way: AtomicUsize::new(0),
            requests: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            failures: Mutex::default(),
            kept: Mutex::default(),
        });
        let its = Arc::clone(&shared);
        let scheduler = std::thread::spawn(move || schedule(&its, per_second));
        Self { shared, scheduler }
    }

    /// Returns how many requests have ended so far.
    pub fn requests(&self) -> u64 {
        self.shared.requests.load(Relaxed)
    }

    /// Starts no more requests, waits for those in progress, and returns the results.
    pub fn finish(self) -> Served {
        self.shared.stop.store(true, Relaxed);
        let latest = self.scheduler.join().unwrap();
        while self.shared.under_way.load(Relaxed) > 0 {
            std::thread::sleep(Duration::from_millis(10));
        }
        let (failed, failures) = self.shared.failures.lock().unwrap().clone();
        let (requests, repeated) =
            (self.shared.requests.load(Relaxed), self.shared.repeated.load(Relaxed));
        Served { requests, repeated, failed, failures, latest }
    }
}

/// Starts each request at its time, and returns the longest delay.
fn schedule(shared: &Arc<Shared>, per_second: u32) -> Duration {
    let mut latest = Duration::ZERO;
    for number in 0.. {
        if shared.stop.load(Relaxed) {
            break;
        }
        let due = shared.begun + Duration::from_secs(number) / per_second;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        latest = latest.max(due.elapsed());
        begin(shared, number);
    }
    latest
}

fn begin(shared: &Arc<Shared>, number: u64) {
    if shared.under_way.fetch_add(1, Relaxed) >= UNDER_WAY_MAX {
        return shared.ended(Err("too many requests without an answer".to_owned()));
    }
    let its = Arc::clone(shared);
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let started = thread.spawn(move || {
        let request = (its.request)(number);
        let result = its.perform(&request);
        its.ended(result.map_err(|why| format!("{why}: {request:?}")));
    });
    if let Err(error) = started {
        shared.ended(Err(format!("no thread: {error}")));
    }
}

/// Request to the service. Of every ten, four are POSTs, one is slow, and three have a new connection.
#[derive(Debug)]
struct Request {
    ask: Ask,
    keep: bool,
}

#[derive(Debug)]
enum Ask {
    Version,
    Slow,
    Echo { bytes: usize, seed: u64 },
    Page,
    Form,
}

impl Request {
    fn of(number: u64) -> Self {
        let bytes = usize::try_from(number * 7_919 % BODY_BYTES_MAX).unwrap();
        match number % 10 {
            0 => Self { ask: Ask::Version, keep: false },
            1 => Self { ask: Ask::Slow, keep: true },
            2 | 3 => Self { ask: Ask::Echo { bytes, seed: number }, keep: false },
            4 | 5 => Self { ask: Ask::Echo { bytes, seed: number }, keep: true },
            _ => Self { ask: Ask::Version, keep: true },
        }
    }

    fn of_a_browser(number: u64) -> Self {
        let ask = if number.is_multiple_of(5) { Ask::Form } else { Ask::Page };
        Self { ask, keep: number.is_multiple_of(2) }
    }

    fn is_of_a_browser(&self) -> bool {
        matches!(self.ask, Ask::Page | Ask::Form)
    }

    fn path(&self) -> &'static str {
        match self.ask {
            Ask::Version => "/ready",
            Ask::Slow => "/slow",
            Ask::Echo { .. } => "/echo",
            Ask::Page | Ask::Form => "/",
        }
    }

    /// Returns the body, if there is one. For `/echo`, each request has a different body.
    fn body(&self) -> Option<Vec<u8>> {
        match self.ask {
            Ask::Version | Ask::Slow | Ask::Page => None,
            Ask::Form => Some(b"item=1".to_vec()),
            Ask::Echo { bytes, seed } => {
                let words = (0..).flat_map(|n: u64| (n ^ (seed << 20)).to_le_bytes());
                Some(words.take(bytes).collect())
            }
        }
    }

    fn bytes(&self) -> Vec<u8> {
        let connection = if self.keep { "keep-alive" } else { "close" };
        let body = self.body();
        let method = if body.is_some() { "POST" } else { "GET" };
        let body = body.unwrap_or_default();
        let head = format!(
            "{method} {} HTTP/1.1\r\nhost: test\r\nconnection: {connection}\r\n\
             content-length: {}\r\n\r\n",
            self.path(),
            body.len()
        );
        [head.into_bytes(), body].concat()
    }

    fn check(&self, answer: &Answer) -> Result<(), String> {
        let echoes = matches!(self.ask, Ask::Echo { .. });
        match (&self.ask, answer.status) {
            (Ask::Page | Ask::Form, ..500) => Ok(()),
            (_, 200) if echoes && self.body().as_ref() != Some(&answer.body) => {
                Err("another body came back".to_owned())
            }
            (_, 200) => Ok(()),
            (_, status) => Err(format!("status {status}")),
        }
    }
}

struct Answer {
    status: u16,
    body: Vec<u8>,
    /// Whether the server closes the connection.
    closes: bool,
}

impl Shared {
    fn ended(&self, result: Result<(), String>) {
        self.requests.fetch_add(1, Relaxed);
        if let Err(why) = result {
            let mut failures = self.failures.lock().unwrap();
            failures.0 += 1;
            if failures.1.len() < FAILURES_KEPT {
                failures.1.push(format!("{:.1} s: {why}", self.begun.elapsed().as_secs_f32()));
            }
        }
        self.under_way.fetch_sub(1, Relaxed);
    }

    fn perform(&self, request: &Request) -> Result<(), String> {
        let kept = if request.keep { self.take_kept() } else { None };
        let is_kept = kept.is_some();
        let mut connection = match kept {
            Some(kept) => kept,
            None => self.connect()?,
        };
        let mut answer = exchange(&mut connection, request);
        // A server may close an idle connection at the moment at which a request is sent, and HAProxy does so at each reload
        // (configuration manual, "idle-close-on-response"). Browsers then use a new connection.
        if is_kept && request.is_of_a_browser() && answer.as_ref().is_err_and(is_closed) {
            self.repeated.fetch_add(1, Relaxed);
            connection = self.connect()?;
            answer = exchange(&mut connection, request);
        }
        let answer = answer.map_err(|error| error.to_string())?;
        if request.keep && !answer.closes {
            let mut kept = self.kept.lock().unwrap();
            if kept.len() < KEPT_MAX {
                kept.push(connection);
            }
        }
        request.check(&answer)
    }

    /// Takes a kept connection that the server has not closed. Servers may close idle connections at any time.
    fn take_kept(&self) -> Option<Connection> {
        let mut kept = self.kept.lock().unwrap();
        std::iter::from_fn(|| kept.pop()).find(|connection| is_open(connection.get_ref()))
    }

    fn connect(&self) -> Result<Connection, String> {
        let connect = || {
            let stream = TcpStream::connect_timeout(&self.front, WITHIN)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(WITHIN))?;
            stream.set_write_timeout(Some(WITHIN))?;
            Ok(BufReader::new(stream))
        };
        connect().map_err(|error: io::Error| format!("no connection: {error}"))
    }
}

/// Returns whether an idle connection is still open. Its end, or any byte on it, would be readable.
fn is_open(stream: &TcpStream) -> bool {
    let peek = || {
        stream.set_nonblocking(true)?;
        let peeked = stream.peek(&mut [0]);
        stream.set_nonblocking(false)?;
        peeked
    };
    peek().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Returns whether a connection was closed before any part of an answer came.
fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn wrong(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

fn exchange(connection: &mut Connection, request: &Request) -> io::Result<Answer> {
    connection.get_mut().write_all(&request.bytes())?;
    let mut line = String::new();
    if connection.read_line(&mut line)? == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed without an answer"));
    }
    let status = line.split(' ').nth(1).and_then(|it| it.parse().ok());
    let status = status.ok_or_else(|| wrong("an answer without a status"))?;
    let (mut length, mut chunked, mut closes) = (0, false, false);
    loop {
        line.clear();
        if connection.read_line(&mut line)? == 0 {
            return Err(wrong("closed within the head"));
        }
        let head = line.trim().to_ascii_lowercase();
        match head.split_once(':').map(|(name, value)| (name, value.trim())) {
            None => break,
            Some(("content-length", value)) => {
                length = value.parse().map_err(|_| wrong("a length that is no number"))?;
            }
            Some(("transfer-encoding", value)) => chunked = value == "chunked",
            Some(("connection", value)) => closes = value == "close",
            Some(_) => {}
        }
    }
    let body = if chunked { read_chunks(connection)? } else { read(connection, length)? };
    Ok(Answer { status, body, closes })
}

fn read(connection: &mut Connection, length: usize) -> io::Result<Vec<u8>> {
    let mut body = vec![0; length];
    connection.read_exact(&mut body).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => wrong("closed within the body"),
        _ => error,
    })?;
    Ok(body)
}

/// Reads a chunked body (RFC 9112, section 7.1). The last chunk is empty.
fn read_chunks(connection: &mut Connection) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        connection.read_line(&mut line)?;
        let length = usize::from_str_radix(line.trim(), 16).map_err(|_| wrong("no chunk"))?;
        body.extend(read(connection, length)?);
        read(connection, "\r\n".len())?;
        if length == 0 {
            return Ok(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_ten_requests_four_have_bodies_and_three_close() {
        let ten: Vec<_> = (0..10).map(Request::of).collect();
        assert_eq!(ten.iter().filter(|it| it.body().is_some()).count(), 4);
        assert_eq!(ten.iter().filter(|it| !it.keep).count(), 3);
        assert_ne!(Request::of(12).body(), Request::of(22).body());
    }

    #[test]
    fn a_server_that_is_not_there_or_answers_wrongly_is_a_failure() {
        let client = Client::start(crate::ports::free_port(), 100);
        std::thread::sleep(Duration::from_millis(200));
        let served = client.finish();
        assert!(served.requests >= 10 && served.failed == served.requests, "{served:?}");
        let echo = Request::of(2);
        let answer = |status, body| Answer { status, body, closes: false };
        assert!(echo.check(&answer(200, echo.body().unwrap())).is_ok());
        assert!(echo.check(&answer(200, vec![])).is_err());
        assert!(Request::of(0).check(&answer(503, vec![])).is_err());
    }

    #[test]
    fn a_browser_posts_every_fifth_time_and_keeps_half_of_its_connections() {
        let ten: Vec<_> = (0..10).map(Request::of_a_browser).collect();
        assert_eq!(ten.iter().filter(|it| it.body().is_some()).count(), 2);
        assert_eq!(ten.iter().filter(|it| it.keep).count(), 5);
        let answer = |status| Answer { status, body: vec![], closes: false };
        assert!(ten[0].check(&answer(404)).is_ok() && ten[0].check(&answer(502)).is_err());
    }
}
