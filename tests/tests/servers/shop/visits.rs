//! Users who note which server and which version have answered them.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::Shop;

impl Shop {
    /// Starts to note who answers the page `/`.
    pub fn visitor(&self) -> Visitor {
        let (front, (end, ended)) = (SocketAddr::from((self.0["lb1"].address, 80)), channel());
        let visits = std::thread::spawn(move || {
            let pause = || ended.recv_timeout(Duration::from_millis(50));
            let turns = (0..20_000).take_while(|_| pause() == Err(RecvTimeoutError::Timeout));
            turns.filter_map(|_| visit(front)).collect()
        });
        Visitor { end, visits }
    }
}

/// Page that a user has got.
#[derive(Debug)]
pub struct Visit {
    pub began: Instant,
    pub server: String,
    pub version: String,
}

pub struct Visitor {
    end: Sender<()>,
    visits: JoinHandle<Vec<Visit>>,
}

impl Visitor {
    pub fn finish(self) -> Vec<Visit> {
        drop(self.end);
        self.visits.join().unwrap()
    }
}

pub fn visit(front: SocketAddr) -> Option<Visit> {
    let (began, limit, mut answer) = (Instant::now(), Duration::from_secs(1), String::new());
    let mut stream = TcpStream::connect_timeout(&front, limit).ok()?;
    stream.set_read_timeout(Some(limit)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: shop\r\n\r\n").ok()?;
    stream.read_to_string(&mut answer).ok()?;
    let (head, version) = answer.split_once("\r\n\r\n")?;
    let head = head.to_lowercase();
    let server = head.lines().find_map(|line| line.strip_prefix("x-server: "))?;
    Some(Visit { began, server: server.to_owned(), version: version.to_owned() })
}
