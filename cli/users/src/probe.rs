//! Checks readiness from outside: probes each address every 10 ms over a new connection. Anything
//! but a timely 200 counts as down.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Far shorter than the shortest restart, so that no downtime falls between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// One read counts at most this much toward the timeout. If it takes longer, the prober itself was
/// starved of CPU, which says nothing about the service.
const READ_SLICE: Duration = Duration::from_millis(50);

/// Requests `path` and returns the body of a 200 response. Any other status, or no complete
/// response in time, is an error.
pub fn fetch_body(address: SocketAddr, path: &str, timeout: Duration) -> Result<String, String> {
    let error_text = |error: std::io::Error| error.to_string();
    let mut stream = TcpStream::connect_timeout(&address, timeout).map_err(error_text)?;
    stream.set_read_timeout(Some(READ_SLICE)).map_err(error_text)?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).map_err(error_text)?;
    let (mut response, mut buffer, mut time_left) = (Vec::new(), [0; 4096], timeout);
    loop {
        let read_started = Instant::now();
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(byte_count) => response.extend(buffer.iter().take(byte_count)),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error_text(error)),
        }
        time_left = time_left.saturating_sub(read_started.elapsed().min(READ_SLICE));
        if time_left.is_zero() {
            return Err(format!("no answer within {timeout:?}"));
        }
    }
    parse_body(&String::from_utf8_lossy(&response))
}

fn parse_body(response: &str) -> Result<String, String> {
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no whole answer")?;
    let length = |line: &str| {
        line.to_lowercase().strip_prefix("content-length:")?.trim().parse::<usize>().ok()
    };
    if head.lines().find_map(length).is_some_and(|length| body.len() < length) {
        return Err("no whole answer".to_owned());
    }
    match head.split(' ').nth(1).unwrap_or_default() {
        "200" => Ok(body.to_owned()),
        status => Err(format!("{status} {:.80}", body.trim())),
    }
}

#[derive(Debug)]
pub struct ProbeSample {
    /// Index into the probed addresses.
    pub index: usize,
    pub started_at: Instant,
    /// Response body, or the reason why the service is not ready.
    pub result: Result<String, String>,
}

/// Probes `/ready` with a thread for each address, until it is dropped.
pub struct ReadinessProber {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl ReadinessProber {
    /// Starts probing, with a timeout for each response. Each thread passes its results to its own
    /// clone of the callback.
    pub fn start(
        addresses: &[SocketAddr],
        timeout: Duration,
        report: impl FnMut(ProbeSample) + Clone + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let spawn_prober = |(index, address): (usize, SocketAddr)| {
            let (stop, mut report) = (Arc::clone(&stop), report.clone());
            std::thread::spawn(move || {
                while !stop.load(Relaxed) {
                    let probe_start = Instant::now();
                    report(ProbeSample {
                        index,
                        started_at: probe_start,
                        result: fetch_body(address, "/ready", timeout),
                    });
                    std::thread::sleep(PROBE_INTERVAL.saturating_sub(probe_start.elapsed()));
                }
            })
        };
        let threads = addresses.iter().copied().enumerate().map(spawn_prober).collect();
        Self { stop, threads }
    }
}

impl Drop for ReadinessProber {
    /// Waits for the probes in progress, so that no result comes later.
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_response_is_an_error() {
        assert_eq!(parse_body("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nv1").unwrap(), "v1");
        assert!(parse_body("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nv").is_err());
    }

    #[test]
    fn trickling_response_times_out() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let trickle = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for byte in b"HTTP/1.1 200 OK\r\n\r\nv1" {
                if stream.write_all(&[*byte]).is_err() {
                    return;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        assert!(
            fetch_body(([127, 0, 0, 1], port).into(), "/ready", Duration::from_millis(500))
                .is_err()
        );
        trickle.join().unwrap();
    }
}
