//! Simulated visitors who keep cookies and record which version served them.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two visits during an action, and the time after which the visits end in any case.
const VISIT_INTERVAL: Duration = Duration::from_millis(3);
const VISITS_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default)]
pub struct User {
    cookie: String,
    /// Versions that have served the user, in order and without consecutive duplicates.
    pub versions: Vec<String>,
}

impl User {
    /// Sends one request to a port of this host, and returns the version that answers. Panics if
    /// the request fails.
    pub fn visit(&mut self, frontend: u16) -> String {
        self.visit_at((Ipv4Addr::LOCALHOST, frontend).into())
    }

    /// Like [`Self::visit`], for any address.
    pub fn visit_at(&mut self, frontend: SocketAddr) -> String {
        let response = self.request(frontend).expect("a user gets an answer");
        assert!(response.starts_with("HTTP/1.1 200"), "a user gets {response:?}");
        let (head, version) = response.split_once("\r\n\r\n").unwrap();
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        if let Some((_, cookie)) = headers.find(|(name, _)| name.eq_ignore_ascii_case("set-cookie"))
        {
            cookie.split(';').next().unwrap().clone_into(&mut self.cookie);
        }
        self.versions.push(version.to_owned());
        self.versions.dedup();
        version.to_owned()
    }

    fn request(&self, frontend: SocketAddr) -> io::Result<String> {
        let mut stream = TcpStream::connect(frontend)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let cookie = &self.cookie;
        let request = format!(
            "GET /ready HTTP/1.1\r\nhost: shop\r\nconnection: close\r\ncookie: {cookie}\r\n\r\n"
        );
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

/// Returns users who have never visited the service.
pub fn new_users(count: usize) -> Vec<User> {
    vec![User::default(); count]
}

/// Lets each user visit once, and returns the percentage that `version` has served.
pub fn share_of(version: &str, users: &mut [User], frontend: u16) -> f64 {
    let served =
        users.iter_mut().map(|user| user.visit(frontend)).filter(|it| it == version).count();
    100.0 * served as f64 / users.len() as f64
}

/// Lets the users visit one after another until `action` finishes.
pub fn visit_during(users: &mut [User], frontend: u16, action: impl FnOnce() + Send) {
    visit_at_during(users, (Ipv4Addr::LOCALHOST, frontend).into(), action);
}

/// Like [`visit_during`], for any address.
pub fn visit_at_during(users: &mut [User], frontend: SocketAddr, action: impl FnOnce() + Send) {
    crate::priority::raise();
    std::thread::scope(|scope| {
        let (action, begun) = (scope.spawn(action), Instant::now());
        for at in (0..users.len()).cycle() {
            if action.is_finished() || begun.elapsed() > VISITS_TIMEOUT {
                break;
            }
            users[at].visit_at(frontend);
            std::thread::sleep(VISIT_INTERVAL);
        }
    });
}
