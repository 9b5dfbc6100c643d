//! Servers that come and go while nobody is there.

mod addresses;
mod boot;
mod day;
mod disks;
mod list;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use baton_tests::lab::Lab;

use crate::shop::{Shop, within};

const PAGE: &str = include_str!("../../../../docs/guide/scaling.md");

const TWO: [&str; 3] = ["web1", "web2", "lb1"];

impl Shop {
    /// Boots new machines with the package, and runs the user data of the page on each, as cloud-init does.
    fn grow(&mut self, names: &[&str], token: &str) {
        let script = PAGE.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
        self.0.add(names.iter().copied()).unwrap();
        for server in names.iter().map(|name| &self.0[name]) {
            Lab::install_baton_on(server);
            server.put_file("/root/user-data", script.replace("TOKEN", token.trim()));
            server.output("chmod +x user-data && systemd-run --wait --pipe /root/user-data");
        }
    }

    /// Waits until HAProxy sends to these servers, and to no others.
    #[track_caller]
    fn await_in_balancer(&self, names: &[&str]) {
        within(120, &format!("HAProxy sends to {names:?}"), || {
            let mut used = self.in_balancer();
            used.sort();
            used == names
        });
    }

    /// Waits until `baton status` has these words.
    #[track_caller]
    fn await_status(&self, server: &str, words: &str) {
        within(120, words, || self.0[server].shell("baton status 2>&1").stdout.contains(words));
    }

    /// Starts to note who answers the page `/`.
    fn visitor(&self) -> Visitor {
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
struct Visit {
    began: Instant,
    server: String,
    version: String,
}

struct Visitor {
    end: Sender<()>,
    visits: JoinHandle<Vec<Visit>>,
}

impl Visitor {
    fn finish(self) -> Vec<Visit> {
        drop(self.end);
        self.visits.join().unwrap()
    }
}

fn visit(front: SocketAddr) -> Option<Visit> {
    let (began, limit, mut answer) = (Instant::now(), Duration::from_secs(1), String::new());
    let mut stream = TcpStream::connect_timeout(&front, limit).ok()?;
    stream.set_read_timeout(Some(limit)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: shop\r\n\r\n").ok()?;
    stream.read_to_string(&mut answer).ok()?;
    let (head, version) = answer.split_once("\r\n\r\n")?;
    let server = head.lines().find_map(|line| line.strip_prefix("x-server: "))?;
    Some(Visit { began, server: server.to_owned(), version: version.to_owned() })
}
