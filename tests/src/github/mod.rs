//! Fake GitHub and GitHub Enterprise: the API, the git repositories, and the separate host that
//! serves downloads.
//!
//! It rejects the requests that GitHub rejects. The sources are
//! `best-practices-for-using-the-rest-api.md`, `rate-limits-for-the-rest-api.md` and
//! `token-expiration-and-revocation.md` in github/docs, and responses that GitHub's users have
//! quoted.

mod git;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::binaries::{baton, run};
use crate::lab::LabServer;
use crate::mesh::wait;
use crate::tls_proxy::TlsProxy;

const HOST: &str = "api.github.com";

/// Host name of the fake GitHub Enterprise, whose repositories are private.
pub const ENTERPRISE: &str = "github.example.org";

/// Time after which a stalled request gets its response anyway.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Token that the API requires, until it expires.
pub const TOKEN: &str = "secret-token";

/// Path of the repository `acme/shop` in the API.
const REPOSITORY: &str = "/api/v3/repos/acme/shop/";

/// Path of the same repository after it was renamed.
const RENAMED: &str = "/api/v3/repositories/1296269/";

/// Path of the same repository in the API of github.com. There it is public, and needs no token.
const PUBLIC_REPOSITORY: &str = "/repos/acme/shop/";

/// Running fake. It records the statuses that are reported to it, and fails every second report.
pub struct FakeGithub {
    /// Address of the API, as IP and port.
    pub address: String,
    state: Arc<Mutex<State>>,
    tls_proxy: Option<TlsProxy>,
}

#[derive(Default)]
struct State {
    reads: usize,
    reports: usize,
    reported: Vec<(String, Value)>,
    releases: Vec<Release>,
    /// Contents of all assets. The index is the id.
    files: Vec<Vec<u8>>,
    download_address: String,
    /// Headers of all requests to the download host.
    download_requests: Vec<String>,
    /// Token that has replaced the first one.
    token: Option<String>,
    is_renamed: bool,
    /// End of a secondary rate limit. `limited` counts the requests that it rejected.
    limit: Option<Instant>,
    limited: usize,
    /// Directory with the bare repositories.
    repositories: PathBuf,
    stall: Stall,
}

/// State of the single request whose response is held back.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stall {
    #[default]
    None,
    /// The next request with this text in its body stalls.
    Planned(&'static str),
    Holding,
}

struct Release {
    tag: String,
    commit: String,
    assets: Vec<Value>,
}

struct Request {
    head: String,
    path: String,
    body: Vec<u8>,
}

/// Status line with any extra headers, and the body.
type Response = (String, Vec<u8>);

impl FakeGithub {
    /// Starts the API and the download host on loopback.
    pub fn start() -> Self {
        Self::start_on([127, 0, 0, 1].into(), [127, 0, 0, 2].into())
    }

    /// Starts the fake, and makes a lab server resolve and trust it as api.github.com.
    pub fn start_for(server: &LabServer) -> Self {
        // Connecting sends nothing. It selects the address of this machine in the network of the
        // lab.
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect((server.address, 1)).unwrap();
        let address = socket.local_addr().unwrap().ip();
        let mut github = Self::start_on(address, address);
        let front =
            github.tls_proxy.insert(TlsProxy::start(HOST, (address, 443).into(), &github.address));
        server.put_file("/tmp/github.crt", std::fs::read_to_string(front.certificate()).unwrap());
        server.output(&format!("cat /tmp/github.crt >>/etc/ssl/certs/ca-certificates.crt && echo {address} {HOST} >>/etc/hosts"));
        github
    }

    fn start_on(api: IpAddr, downloads: IpAddr) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let downloads = serve(downloads, &state, State::handle_download);
        state.lock().unwrap().download_address = downloads;
        let address = serve(api, &state, State::handle_api);
        Self { address, state, tls_proxy: None }
    }

    /// Returns a wrapper script for `baton` that reaches this fake as api.github.com, through a
    /// proxy.
    pub fn baton_script(&mut self) -> String {
        let front =
            self.tls_proxy.insert(TlsProxy::start(HOST, ([127, 0, 0, 1], 0).into(), &self.address));
        let (port, certificate) = (front.port, front.certificate());
        format!(
            "#!/bin/sh\nunset HTTPS_PROXY NO_PROXY CURL_CA_BUNDLE\nhttps_proxy=http://127.0.0.1:{port} no_proxy=127.0.0.0/8 SSL_CERT_FILE={} exec {} \"$@\"\n",
            certificate.display(),
            baton().display()
        )
    }

    /// Serves the bare repositories in a directory as private ones of [`ENTERPRISE`]. Returns the
    /// variables with which git and baton reach that host.
    pub fn host_repositories(&mut self, repositories: &Path) -> [(&'static str, String); 5] {
        self.state.lock().unwrap().repositories = repositories.to_owned();
        let front = TlsProxy::start(ENTERPRISE, ([127, 0, 0, 1], 0).into(), &self.address);
        let (port, certificate) = (front.port, front.certificate().display().to_string());
        self.tls_proxy = Some(front);
        [
            ("https_proxy", format!("http://127.0.0.1:{port}")),
            ("no_proxy", "127.0.0.0/8".to_owned()),
            ("CURL_CA_BUNDLE", certificate.clone()),
            ("GIT_SSL_CAINFO", certificate),
            ("GIT_CONFIG_GLOBAL", "/dev/null".to_owned()),
        ]
    }

    /// Expires the current token, and accepts `token` from now on.
    pub fn renew_token(&self, token: &str) {
        self.state.lock().unwrap().token = Some(token.to_owned());
    }

    /// Renames the repository. The API redirects all requests for its old name.
    pub fn rename(&self) {
        self.state.lock().unwrap().is_renamed = true;
    }

    /// Starts a secondary rate limit. Its responses do not say when it ends.
    pub fn limit_for(&self, time: Duration) {
        self.state.lock().unwrap().limit = Some(Instant::now() + time);
    }

    pub fn rate_limited_count(&self) -> usize {
        self.state.lock().unwrap().limited
    }

    /// Holds back the response to the next request with this text in its body, until
    /// [`FakeGithub::resume`].
    pub fn stall(&self, text: &'static str) {
        self.state.lock().unwrap().stall = Stall::Planned(text);
    }

    /// Returns whether a request is stalled.
    pub fn is_stalling(&self) -> bool {
        self.state.lock().unwrap().stall == Stall::Holding
    }

    /// Answers the stalled request.
    pub fn resume(&self) {
        self.state.lock().unwrap().stall = Stall::None;
    }

    /// Waits until a commit's status is not pending, and returns the state and its description.
    pub fn wait_for_final_status(&self, commit: &str) -> (String, String) {
        let path = format!("{REPOSITORY}statuses/{commit}");
        wait("GitHub is told of the end", || {
            let reported = &self.state.lock().unwrap().reported;
            let (_, last) = reported.iter().rev().find(|(to, _)| *to == path)?;
            let text = |key: &str| last[key].as_str().unwrap().to_owned();
            (last["state"] != "pending").then(|| (text("state"), text("description")))
        })
    }

    /// Returns the number of requests to the API that only read.
    pub fn read_count(&self) -> usize {
        self.state.lock().unwrap().reads
    }

    /// Returns the number of deployments that were reported.
    pub fn deployments(&self) -> usize {
        let reported = &self.state.lock().unwrap().reported;
        reported.iter().filter(|(path, _)| path.ends_with("/deployments")).count()
    }

    /// Returns the number of deployments whose result was reported.
    pub fn ended_deployments(&self) -> usize {
        let reported = &self.state.lock().unwrap().reported;
        reported.iter().filter(|(path, _)| path.contains("/deployments/")).count()
    }

    /// Publishes a release without assets.
    pub fn publish(&self, tag: &str, commit: &str) {
        let (tag, commit) = (tag.to_owned(), commit.to_owned());
        self.state.lock().unwrap().releases.push(Release { tag, commit, assets: Vec::new() });
    }

    /// Attaches a file to the latest release.
    pub fn attach(&self, file: &Path) {
        let sum = run(Command::new("sha256sum").arg(file)).assert_code(0).stdout;
        let content = std::fs::read(file).unwrap();
        let state = &mut *self.state.lock().unwrap();
        let asset = json!({
            "id": state.files.len(),
            "name": file.file_name().unwrap().to_str().unwrap(),
            "size": content.len(),
            "state": "uploaded",
            "digest": format!("sha256:{}", sum.split(' ').next().unwrap()),
        });
        state.releases.last_mut().unwrap().assets.push(asset);
        state.files.push(content);
    }

    /// Replaces the content of the last asset, but not its checksum.
    pub fn replace_last_asset(&self, file: &Path) {
        *self.state.lock().unwrap().files.last_mut().unwrap() = std::fs::read(file).unwrap();
    }

    /// Returns the headers of all requests to the download host.
    pub fn download_requests(&self) -> Vec<String> {
        self.state.lock().unwrap().download_requests.clone()
    }
}

/// Answers all requests to an address, and returns the address with its port.
fn serve(
    address: IpAddr,
    state: &Arc<Mutex<State>>,
    handler: fn(&mut State, &Request) -> Response,
) -> String {
    let listener = TcpListener::bind((address, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let state = Arc::clone(state);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let state = Arc::clone(&state);
            std::thread::spawn(move || {
                let Some(request) = Request::read(&stream) else { return };
                stall_if_planned(&state, &request);
                let (head, body) = handler(&mut state.lock().unwrap(), &request);
                let _ = send(&stream, &head, &body);
            });
        }
    });
    address
}

fn stall_if_planned(state: &Mutex<State>, request: &Request) {
    {
        let (stall, body) =
            (&mut state.lock().unwrap().stall, String::from_utf8_lossy(&request.body));
        if !matches!(stall, Stall::Planned(text) if body.contains(*text)) {
            return;
        }
        *stall = Stall::Holding;
    }
    let begun = Instant::now();
    while state.lock().unwrap().stall == Stall::Holding && begun.elapsed() < STALL_TIMEOUT {
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn error_response(status: &str, body: &Value) -> Response {
    (status.to_owned(), body.to_string().into_bytes())
}

fn send(mut stream: &TcpStream, head: &str, body: &[u8]) -> std::io::Result<()> {
    let length = body.len();
    write!(stream, "HTTP/1.1 {head}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n")?;
    stream.write_all(body)
}

impl Request {
    fn read(stream: &TcpStream) -> Option<Self> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            reader.read_line(&mut head).ok().filter(|read| *read > 0)?;
        }
        let length = head.lines().find_map(|line| {
            line.to_lowercase().strip_prefix("content-length: ").map(str::to_owned)
        });
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body).ok()?;
        let path = head.split(' ').nth(1)?.to_owned();
        Some(Self { head, path, body })
    }

    fn method(&self) -> &str {
        self.head.split(' ').next().unwrap_or_default()
    }

    fn header(&self, header_name: &str) -> Option<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.find(|(name, _)| name.eq_ignore_ascii_case(header_name)).map(|(_, value)| value)
    }
}

impl State {
    fn handle_api(&mut self, request: &Request) -> Response {
        let (token, login) =
            (self.token.as_deref().unwrap_or(TOKEN), request.header("authorization"));
        if request.path.contains(".git/") {
            let user = BASE64.encode(format!("x-access-token:{token}").as_bytes());
            return match login == Some(&format!("Basic {user}")) {
                true => git::handle(&self.repositories, request),
                false => (
                    "401 Unauthorized\r\nwww-authenticate: Basic realm=\"GitHub\"".to_owned(),
                    Vec::new(),
                ),
            };
        }
        let public = request.path.strip_prefix(PUBLIC_REPOSITORY);
        match login {
            Some(login) if login != format!("Bearer {token}") => {
                return error_response(
                    "401 Unauthorized",
                    &json!({ "message": "Bad credentials" }),
                );
            }
            None if public.is_none() => {
                return error_response("404 Not Found", &json!({ "message": "Not Found" }));
            }
            _ => {}
        }
        if self.limit.is_some_and(|end| Instant::now() < end) {
            self.limited += 1;
            let message = "You have exceeded a secondary rate limit. Please wait a few minutes before you try again.";
            return error_response(
                "403 Forbidden\r\nx-ratelimit-remaining: 4321",
                &json!({ "message": message }),
            );
        }
        let (old, is_post) = (request.path.strip_prefix(REPOSITORY), request.method() == "POST");
        if let Some(path) = old.filter(|_| self.is_renamed) {
            let status = if is_post { "307 Temporary Redirect" } else { "301 Moved Permanently" };
            return (format!("{status}\r\nlocation: {RENAMED}{path}"), Vec::new());
        }
        let path = public.or(old).or(request.path.strip_prefix(RENAMED)).unwrap_or_default();
        if is_post {
            return self.handle_report(path, request);
        }
        self.reads += 1;
        if let Some(id) = path.strip_prefix("releases/assets/") {
            assert!(request.head.contains("application/octet-stream"), "{}", request.head);
            let downloads = &self.download_address;
            return (format!("302 Found\r\nlocation: http://{downloads}/{id}"), Vec::new());
        }
        match self.describe(path) {
            Some(answer) => ("200 OK".to_owned(), answer.to_string().into_bytes()),
            None => ("404 Not Found".to_owned(), b"{}".to_vec()),
        }
    }

    fn describe(&self, path: &str) -> Option<Value> {
        let release = |entry: &Release| json!({ "tag_name": entry.tag, "assets": entry.assets });
        let of_tag = |tag: &str| self.releases.iter().find(|release| release.tag == tag);
        if path == "releases/latest" {
            return self.releases.last().map(release);
        }
        if let Some(tag) = path.strip_prefix("releases/tags/") {
            return of_tag(tag).map(release);
        }
        if path.starts_with("releases?") {
            return Some(self.releases.iter().rev().map(release).collect());
        }
        if let Some(query) = path.strip_prefix("deployments?") {
            let is_asked = |body: &Value| {
                let text = |key: &str| body[key].as_str().unwrap_or_default().to_owned();
                query.starts_with(&format!(
                    "sha={}&environment={}&",
                    text("ref"),
                    text("environment")
                ))
            };
            let reports = self.reported.iter().enumerate().rev();
            let deployments = reports.filter(|(_, (_, body))| is_asked(body));
            return Some(deployments.map(|(id, _)| json!({ "id": id })).collect());
        }
        if path.starts_with("deployments/") {
            let statuses = format!("{REPOSITORY}{}", path.split('?').next()?);
            let reports = self.reported.iter().filter(|(to, _)| *to == statuses);
            return Some(reports.map(|(_, body)| body.clone()).collect());
        }
        let tag = path.strip_prefix("commits/tags%2F")?.split('?').next()?;
        let commit = json!({ "author": { "name": "Ann" }, "message": "Round prices\n\nTo cents." });
        of_tag(tag).map(|tagged| json!({ "sha": tagged.commit, "commit": commit }))
    }

    fn handle_report(&mut self, path: &str, request: &Request) -> Response {
        self.reports += 1;
        if self.reports % 2 == 1 {
            return ("502 Bad Gateway".to_owned(), b"{}".to_vec());
        }
        let body: Value = serde_json::from_slice(&request.body).unwrap();
        let description = body["description"].as_str().unwrap_or_default();
        let faults = [
            (
                description.chars().any(|it| it > '\u{ffff}'),
                "description doesn't accept 4-byte Unicode",
            ),
            (
                description.chars().count() > 140,
                "description is too long (maximum is 140 characters)",
            ),
        ];
        if let Some((_, reason)) = faults.iter().find(|(is_found, _)| *is_found) {
            let body = json!({ "message": "Validation Failed", "errors": [{ "message": reason }] });
            return error_response("422 Unprocessable Entity", &body);
        }
        self.reported.push((format!("{REPOSITORY}{path}"), body));
        (
            "201 Created".to_owned(),
            json!({ "id": self.reported.len() - 1 }).to_string().into_bytes(),
        )
    }

    /// Handles a request to the download host, which first redirects to itself.
    fn handle_download(&mut self, request: &Request) -> Response {
        self.download_requests.push(request.head.clone());
        match request.path.strip_prefix("/stored/") {
            Some(id) => ("200 OK".to_owned(), self.files[id.parse::<usize>().unwrap()].clone()),
            None => (format!("302 Found\r\nlocation: /stored{}", request.path), Vec::new()),
        }
    }
}
