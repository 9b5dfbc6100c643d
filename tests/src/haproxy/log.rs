//! Receives HAProxy's request log over UDP, and counts the failed requests.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::net::sockopt::set_socket_recv_buffer_size;

/// Size of the receive buffer, enough for several seconds of log. Lines that the kernel drops would
/// be missing from the count.
const LOG_BUFFER_BYTES: usize = 4 << 20;

/// Time without new lines after which the log is taken to be complete.
const LOG_QUIET: Duration = Duration::from_millis(500);

/// Maximum number of log lines of failed requests that are kept.
const FAILURES_MAX: usize = 20;

#[derive(Clone, Debug, Default)]
pub struct LogSummary {
    pub requests: u64,
    /// Number of requests that the balancer or a server failed, or that ended abnormally.
    pub failed: u64,
    /// Log lines of the first failed requests.
    pub failures: Vec<String>,
    /// Number of requests to each server.
    pub by_server: BTreeMap<String, u64>,
}

impl LogSummary {
    /// Counts a line of [`LOG_FORMAT`].
    fn count_line(&mut self, line: &str) {
        let mut fields = line.split(' ');
        let (Some(status), Some(termination), Some(server)) =
            (fields.next(), fields.next(), fields.next())
        else {
            return;
        };
        let Ok(status) = status.parse::<i32>() else { return };
        self.requests += 1;
        *self.by_server.entry(server.to_owned()).or_default() += 1;
        if !(100..500).contains(&status) || termination != "--" {
            self.failed += 1;
            if self.failures.len() < FAILURES_MAX {
                self.failures.push(line.to_owned());
            }
        }
    }
}

/// Format of a log line: status, how the session ended (`--` if normally), server, and the request
/// itself (configuration manual, section 8.2.4).
pub(super) const LOG_FORMAT: &str = "%ST %ts %s %{+Q}r";

/// Log that is read while HAProxy writes it, until this value is dropped.
pub(super) struct Log {
    socket: UdpSocket,
    logged: Arc<Mutex<LogSummary>>,
}

impl Log {
    pub(super) fn open() -> Self {
        let socket = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        set_socket_recv_buffer_size(&socket, LOG_BUFFER_BYTES).unwrap();
        let summary = Arc::new(Mutex::new(LogSummary::default()));
        let (reader, taken) = (socket.try_clone().unwrap(), Arc::clone(&summary));
        std::thread::spawn(move || read(&reader, &taken));
        Self { socket, logged: summary }
    }

    /// Returns the port to which HAProxy sends the log.
    pub(super) fn port(&self) -> u16 {
        self.socket.local_addr().unwrap().port()
    }

    /// Waits until no more lines come, and returns the summary since the last call.
    pub(super) fn take(&self) -> LogSummary {
        let count = || self.logged.lock().unwrap().requests;
        let mut last = count();
        loop {
            std::thread::sleep(LOG_QUIET);
            let now = count();
            if now == last {
                return std::mem::take(&mut self.logged.lock().unwrap());
            }
            last = now;
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        // An empty datagram ends the reader.
        let _ = self.socket.local_addr().and_then(|own| self.socket.send_to(&[], own));
    }
}

fn read(log: &UdpSocket, summary: &Mutex<LogSummary>) {
    let mut buffer = [0; 2048];
    while let Ok((length @ 1.., _)) = log.recv_from(&mut buffer) {
        let line = String::from_utf8_lossy(&buffer[..length]);
        summary.lock().unwrap().count_line(line.trim_end());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_and_balancer_errors_count_as_failures() {
        let mut summary = LogSummary::default();
        summary.count_line("200 -- n1 \"GET /ready HTTP/1.1\"");
        assert_eq!((summary.requests, summary.failed), (1, 0));
        for line in [
            "503 SC n2 \"GET / HTTP/1.1\"",
            "502 SH n2 \"GET / HTTP/1.1\"",
            "-1 CR <NOSRV> \"<BADREQ>\"",
            "200 SD n2 \"GET / HTTP/1.1\"",
        ] {
            summary.count_line(line);
        }
        assert_eq!((summary.requests, summary.failed, summary.failures.len()), (5, 4, 4));
        assert_eq!(summary.by_server["n2"], 3);
    }
}
