//! Simulated users of the drill's shop. They continuously browse, place orders, and request a path
//! that must be blocked.

use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use baton_users::http::{RawResponse, exchange, is_closed};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::project::CLOSED_PATH;

pub const DOMAIN: &str = "shop.example";

/// Number of users. The first one opens a new connection for each request.
const USERS: usize = 3;

/// Pause after each round of a user, and the maximum number of rounds, which last at least an hour.
const PAUSE: Duration = Duration::from_millis(500);
const ROUNDS_MAX: usize = 7_200;

/// Time after which a user tries the next address of the site, and the time limit for an answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPurpose {
    Page,
    StyleSheet,
    Order,
    ClosedPath,
}

/// Request that has ended.
#[derive(Clone, Debug)]
pub struct UserRequest {
    pub purpose: RequestPurpose,
    pub path: String,
    pub began: Instant,
    pub ended: Instant,
    /// `None` if there was no complete response.
    pub status: Option<u16>,
    /// Body of the response, or the error if there is none.
    pub text: String,
}

impl UserRequest {
    pub fn has_failed(&self) -> bool {
        self.purpose != RequestPurpose::ClosedPath && self.status != Some(200)
    }

    /// Returns the value of a pair such as `release=v3` in the response.
    pub fn fact(&self, name: &str) -> Option<&str> {
        self.text.split_once(&format!("{name}="))?.1.split([' ', '>']).next()
    }
}

/// Addresses of the site, and its certificate if it has HTTPS.
#[derive(Clone)]
pub struct ShopEndpoint {
    pub addresses: Vec<SocketAddr>,
    pub certificate: Option<String>,
}

/// Users who send requests until this value is dropped.
pub struct Users(Arc<Shared>);

#[derive(Default)]
struct Shared {
    visits: Mutex<Vec<UserRequest>>,
    is_stopped: AtomicBool,
}

impl Users {
    pub fn start(endpoint: &ShopEndpoint, do_order: bool) -> Self {
        let shared = Arc::new(Shared::default());
        for number in 0..USERS {
            let mut addresses = endpoint.addresses.clone();
            addresses.rotate_left(number % endpoint.addresses.len());
            let tls = endpoint.certificate.as_deref().map(tls_config_trusting);
            let user =
                User { number, addresses, tls, idle_connection: None, shared: Arc::clone(&shared) };
            std::thread::spawn(move || user.browse(do_order));
        }
        Self(shared)
    }

    /// Returns the requests that have ended since `then`, ordered by their end.
    pub fn since(&self, then: Instant) -> Vec<UserRequest> {
        let visits = self.0.visits.lock().unwrap();
        visits[visits.partition_point(|visit| visit.ended < then)..].to_vec()
    }
}

impl Drop for Users {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Relaxed);
    }
}

fn tls_config_trusting(certificate: &str) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()).unwrap();
    let builder =
        ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth()
        .into()
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

struct User {
    number: usize,
    addresses: Vec<SocketAddr>,
    tls: Option<Arc<ClientConfig>>,
    idle_connection: Option<BufReader<Box<dyn Stream>>>,
    shared: Arc<Shared>,
}

impl User {
    fn browse(mut self, do_order: bool) {
        for round in 0..ROUNDS_MAX {
            if self.shared.is_stopped.load(Relaxed) {
                return;
            }
            if let Some(style) = self.visit(RequestPurpose::Page, "/".to_owned()).fact("href") {
                self.visit(RequestPurpose::StyleSheet, style.to_owned());
            }
            if do_order {
                self.visit(
                    RequestPurpose::Order,
                    format!("/cgi-bin/order?order-{}-{round}.", self.number),
                );
            }
            if round % USERS == self.number {
                self.visit(RequestPurpose::ClosedPath, CLOSED_PATH.to_owned());
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn visit(&mut self, purpose: RequestPurpose, path: String) -> UserRequest {
        let method = if purpose == RequestPurpose::Order { "POST" } else { "GET" };
        let request =
            format!("{method} {path} HTTP/1.1\r\nhost: {DOMAIN}\r\ncontent-length: 0\r\n\r\n");
        let (began, was_kept) = (Instant::now(), self.idle_connection.is_some());
        let response = match self.send(&request) {
            // Retry, as a browser does when the server has closed an idle connection.
            Err(error) if was_kept && is_closed(&error) => self.send(&request),
            response => response,
        };
        let (status, text) = match response {
            Ok(response) => {
                (Some(response.status), String::from_utf8_lossy(&response.body).into_owned())
            }
            Err(error) => (None, error.to_string()),
        };
        let mut visits = self.shared.visits.lock().unwrap();
        let visit = UserRequest { purpose, path, began, ended: Instant::now(), status, text };
        visits.push(visit.clone());
        visit
    }

    fn send(&mut self, request: &str) -> io::Result<RawResponse> {
        let mut connection =
            self.idle_connection.take().map_or_else(|| self.connect().map(BufReader::new), Ok)?;
        let response = exchange(&mut connection, request.as_bytes())?;
        self.idle_connection =
            (self.number > 0 && !response.closes_connection).then_some(connection);
        Ok(response)
    }

    fn connect(&mut self) -> io::Result<Box<dyn Stream>> {
        let mut stream = TcpStream::connect_timeout(&self.addresses[0], CONNECT_TIMEOUT);
        if stream.is_err() && self.addresses.len() > 1 {
            self.addresses.rotate_left(1);
            stream = TcpStream::connect_timeout(&self.addresses[0], CONNECT_TIMEOUT);
        }
        let stream = stream?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let Some(tls) = self.tls.clone() else { return Ok(Box::new(stream)) };
        Ok(Box::new(StreamOwned::new(
            ClientConnection::new(tls, DOMAIN.try_into().unwrap()).unwrap(),
            stream,
        )))
    }
}
