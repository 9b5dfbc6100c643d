//! Judges readiness from outside: probes each address every 10 ms, over a new connection. Anything but a 200 within a time limit
//! counts as down.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval between two probes of an address, far shorter than the shortest restart.
const EVERY: Duration = Duration::from_millis(10);

/// Longest wait that counts toward a time limit. A wait that took longer shows that the prober itself had no processor, which
/// says nothing about the service.
const SLICE: Duration = Duration::from_millis(50);

/// Returns the body of a 200 from `path`.
///
/// # Errors
/// Any other answer, or none that is complete `within` this time, in words.
pub fn ask(address: SocketAddr, path: &str, within: Duration) -> Result<String, String> {
    let failed = |error: std::io::Error| error.to_string();
    let mut stream = TcpStream::connect_timeout(&address, within).map_err(failed)?;
    stream.set_read_timeout(Some(SLICE)).map_err(failed)?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).map_err(failed)?;
    let (mut answer, mut part, mut left) = (Vec::new(), [0; 4096], within);
    loop {
        let begun = Instant::now();
        match stream.read(&mut part) {
            Ok(0) => break,
            Ok(read) => answer.extend(part.iter().take(read)),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(failed(error)),
        }
        left = left.saturating_sub(begun.elapsed().min(SLICE));
        if left.is_zero() {
            return Err(format!("no answer within {within:?}"));
        }
    }
    body_of(&String::from_utf8_lossy(&answer))
}

fn body_of(answer: &str) -> Result<String, String> {
    let (head, body) = answer.split_once("\r\n\r\n").ok_or("no whole answer")?;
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

/// Result of one probe.
#[derive(Debug)]
pub struct Probe {
    /// Index of the address.
    pub index: usize,
    /// Start of the probe.
    pub began: Instant,
    /// Body of the answer, or why the service is not ready.
    pub answer: Result<String, String>,
}

/// Probes `/ready` with a thread for each address, until it is dropped.
pub struct Prober {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Prober {
    /// Starts to probe, with this time for each answer. Each thread tells its results to its own copy of `tell`.
    pub fn start(
        addresses: &[SocketAddr],
        within: Duration,
        tell: impl FnMut(Probe) + Clone + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let watch = |(index, address): (usize, SocketAddr)| {
            let (stop, mut tell) = (Arc::clone(&stop), tell.clone());
            std::thread::spawn(move || {
                while !stop.load(Relaxed) {
                    let began = Instant::now();
                    tell(Probe { index, began, answer: ask(address, "/ready", within) });
                    std::thread::sleep(EVERY.saturating_sub(began.elapsed()));
                }
            })
        };
        let threads = addresses.iter().copied().enumerate().map(watch).collect();
        Self { stop, threads }
    }
}

impl Drop for Prober {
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
    fn a_cut_answer_is_none() {
        assert_eq!(body_of("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nv1").unwrap(), "v1");
        assert!(body_of("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nv").is_err());
    }

    #[test]
    fn an_answer_that_only_trickles_is_too_late() {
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
        assert!(ask(([127, 0, 0, 1], port).into(), "/ready", Duration::from_millis(500)).is_err());
        trickle.join().unwrap();
    }
}
