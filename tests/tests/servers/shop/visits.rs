//! Samples which server and which version respond to requests through the balancer.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::Shop;

impl Shop {
    /// Starts sampling the page `/` in the background.
    pub fn start_sampler(&self) -> ResponseSampler {
        let (frontend, (end, ended)) = (SocketAddr::from((self.0["lb1"].address, 80)), channel());
        let visits = std::thread::spawn(move || {
            let pause = || ended.recv_timeout(Duration::from_millis(50));
            let turns = (0..20_000).take_while(|_| pause() == Err(RecvTimeoutError::Timeout));
            turns.filter_map(|_| sample_response(frontend)).collect()
        });
        ResponseSampler { stop: end, samples: visits }
    }
}

/// The server and the version that responded to one request.
#[derive(Debug)]
pub struct ResponseSample {
    pub started: Instant,
    pub server: String,
    pub version: String,
}

pub struct ResponseSampler {
    stop: Sender<()>,
    samples: JoinHandle<Vec<ResponseSample>>,
}

impl ResponseSampler {
    pub fn finish(self) -> Vec<ResponseSample> {
        drop(self.stop);
        self.samples.join().unwrap()
    }
}

pub fn sample_response(frontend: SocketAddr) -> Option<ResponseSample> {
    let (began, timeout, mut response) = (Instant::now(), Duration::from_secs(1), String::new());
    let mut stream = TcpStream::connect_timeout(&frontend, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: shop\r\n\r\n").ok()?;
    stream.read_to_string(&mut response).ok()?;
    let (head, version) = response.split_once("\r\n\r\n")?;
    let head = head.to_lowercase();
    let server = head.lines().find_map(|line| line.strip_prefix("x-server: "))?;
    Some(ResponseSample { started: began, server: server.to_owned(), version: version.to_owned() })
}
