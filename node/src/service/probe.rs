//! Probe of a service: one request, and the reason if it fails.

use std::ffi::OsString;
use std::num::NonZeroU16;
use std::path::Path;
use std::time::Duration;

use baton_protocol::artifact::service::{Probe, http_port};
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::command;
use super::secrets::Secrets;
use crate::host::program;
use crate::host::user::ProcessUser;

/// Bytes of a body in which its first line is looked for.
const BODY_BYTES_MAX: usize = 4 * 1024;

/// Probes a service once. `tree` is the release's directory. A command runs there as `user`, or else as the daemon's user.
/// A failure quotes none of the `secrets`.
///
/// # Errors
/// Description of the failure, for people: `connection refused`, `status 503: <first line of the body>`, `exit
/// code 1: <last line of output>`, `no answer in 2s`.
pub async fn probe(
    probe: &Probe,
    tree: &Path,
    user: Option<ProcessUser>,
    within: Duration,
    secrets: &Secrets,
) -> Result<(), String> {
    let asked = async {
        match probe {
            Probe::Http(address) => http(address, secrets).await,
            Probe::Tcp(address) => connect(address).await.map(drop),
            Probe::Command(command) => run(command, tree, user, secrets).await,
        }
    };
    timeout(within, asked).await.unwrap_or_else(|_| Err(format!("no answer in {within:?}")))
}

async fn connect(address: &str) -> Result<TcpStream, String> {
    TcpStream::connect(address).await.map_err(|error| said(&error))
}

async fn http(address: &str, secrets: &Secrets) -> Result<(), String> {
    let uri: Uri = address.parse().map_err(|error| format!("{address}: {error}"))?;
    if uri.scheme_str() != Some("http") {
        return Err(format!("{address}: only http:// is probed"));
    }
    let authority = uri.authority().ok_or_else(|| format!("{address}: no host"))?;
    // Another program may answer at port 80, so only an address that names no port at all goes there.
    let port = http_port(address).unwrap_or("80");
    port.parse::<NonZeroU16>().map_err(|_| {
        format!("{address}: the port \"{port}\" is not a number from 1 to 65535: check ready.http and the variable port")
    })?;
    let stream = connect(&format!("{}:{port}", authority.host())).await?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| in_full(&error))?;
    let driver = AbortOnDrop(tokio::spawn(connection));
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let request = Request::get(path)
        .header("host", authority.as_str())
        .header("user-agent", "baton")
        .header("connection", "close")
        .body(Empty::<Bytes>::new())
        .map_err(|error| format!("{address}: {error}"))?;
    let response = sender.send_request(request).await.map_err(|error| {
        // An engine accepts connections to a published port, even if nothing in the container listens there.
        format!("{address} closes the connection without an answer; does the service listen on another port? ({})", in_full(&error))
    })?;
    let verdict = judge(response, secrets).await;
    drop(driver);
    verdict
}

async fn judge(response: Response<Incoming>, secrets: &Secrets) -> Result<(), String> {
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let body = secrets.hide(&beginning(response.into_body()).await);
    match body.lines().map(str::trim).find(|line| !line.is_empty()) {
        Some(line) => Err(format!("status {}: {}", status.as_u16(), command::shortened(line))),
        None => Err(format!("status {}", status.as_u16())),
    }
}

async fn beginning(mut body: Incoming) -> String {
    let mut bytes = Vec::new();
    while bytes.len() < BODY_BYTES_MAX {
        let Some(Ok(frame)) = body.frame().await else { break };
        bytes.extend(frame.data_ref().into_iter().flatten());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn run(
    command: &[String],
    tree: &Path,
    user: Option<ProcessUser>,
    secrets: &Secrets,
) -> Result<(), String> {
    let (program, arguments) = command.split_first().ok_or("the command is empty")?;
    let prefix = user.iter().flat_map(ProcessUser::prefix).map(OsString::from);
    let mut words = prefix.chain([program::resolve(tree, program).into()]);
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).args(arguments).current_dir(tree);
    command.env_clear().envs(program::environment());
    let ended = command::run(command).await;
    let ended = ended.map_err(|error| format!("{program}: {}", said(&error)))?;
    if ended.status.success() { Ok(()) } else { Err(ended.without(secrets)) }
}

/// Returns an error of the operating system in plain words, without its number.
fn said(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        _ => error.to_string(),
    }
}

/// Returns hyper's error with its source, which gives the cause.
fn in_full(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use rustix::process::{Pid, Signal};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn asked(question: Probe) -> Result<(), String> {
        probe(&question, Path::new("/"), None, 5 * SECOND, &Secrets::default()).await
    }

    /// Answers each connection with `answer`, whatever the request. Returns the address.
    async fn server(answer: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut question = [0; 1024];
                let count = stream.read(&mut question).await.unwrap();
                if count > 0 {
                    assert!(question.starts_with(b"GET /health?full=1 HTTP/1.1\r\n"));
                    stream.write_all(answer.as_bytes()).await.unwrap();
                }
            }
        });
        address
    }

    async fn asked_http(answer: &'static str) -> Result<(), String> {
        asked(Probe::Http(format!("http://{}/health?full=1", server(answer).await))).await
    }

    #[tokio::test]
    async fn http_is_judged_by_its_status() {
        assert_eq!(asked_http("HTTP/1.1 204 No Content\r\n\r\n").await, Ok(()));
        let ill = "HTTP/1.1 503 Ill\r\ncontent-length: 20\r\n\r\n\nno database\ntry late";
        assert_eq!(asked_http(ill).await, Err("status 503: no database".into()));
        let moved = "HTTP/1.1 302 Found\r\ncontent-length: 0\r\nlocation: /\r\n\r\n";
        assert_eq!(asked_http(moved).await, Err("status 302".into()));
        assert!(asked_http("hello\r\n").await.unwrap_err().contains("invalid HTTP"));
        let https = Probe::Http("https://127.0.0.1/".into());
        assert!(asked(https).await.unwrap_err().contains("only http://"));
    }

    #[tokio::test]
    async fn a_port_that_is_no_number_does_not_become_80() {
        for port in ["$port", "80000", ""] {
            let why = asked(Probe::Http(format!("http://127.0.0.1:{port}/"))).await.unwrap_err();
            assert!(why.contains("is not a number from 1 to 65535"), "{why}");
        }
    }

    #[tokio::test]
    async fn nobody_there_is_said_in_so_many_words() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert_eq!(asked(Probe::Tcp(address.clone())).await, Ok(()));
        drop(listener);
        assert_eq!(asked(Probe::Tcp(address.clone())).await, Err("connection refused".into()));
        let refused = asked(Probe::Http(format!("http://{address}/"))).await;
        assert_eq!(refused, Err("connection refused".into()));
    }

    #[tokio::test]
    async fn a_silent_server_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}/", listener.local_addr().unwrap());
        let within = Duration::from_millis(100);
        let answer =
            probe(&Probe::Http(address), Path::new("/"), None, within, &Secrets::default()).await;
        assert_eq!(answer, Err("no answer in 100ms".into()));
    }

    fn shell(script: &str) -> Probe {
        Probe::Command(vec!["sh".into(), "-c".into(), script.into()])
    }

    #[tokio::test]
    async fn a_command_runs_in_the_tree_and_its_last_line_is_told() {
        let tree = tempfile::tempdir().unwrap();
        fs::write(tree.path().join("check"), "").unwrap();
        let there =
            probe(&shell("test -f check"), tree.path(), None, 5 * SECOND, &Secrets::default())
                .await;
        assert_eq!(there, Ok(()));
        let failed = asked(shell("seq 1 100000; echo 'queue is full' >&2; exit 3")).await;
        assert_eq!(failed, Err("exit code 3: queue is full".into()));
        let missing = asked(Probe::Command(vec!["/no/such".into()])).await.unwrap_err();
        assert!(missing.starts_with("/no/such: No such file"), "{missing}");
    }

    #[tokio::test]
    async fn a_command_that_takes_too_long_is_killed_with_what_it_started() {
        let tree = tempfile::tempdir().unwrap();
        let script = shell("sleep 60 & echo $! >pid; wait");
        let begun = Instant::now();
        let answer = probe(&script, tree.path(), None, SECOND / 2, &Secrets::default()).await;
        assert_eq!(answer, Err("no answer in 500ms".into()));
        assert!(begun.elapsed() < 5 * SECOND);
        let pid = fs::read_to_string(tree.path().join("pid")).unwrap();
        let stat = format!("/proc/{}/stat", pid.trim());
        let ended = || fs::read_to_string(&stat).map_or(true, |text| text.contains(") Z "));
        while !ended() && begun.elapsed() < 5 * SECOND {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let killed = ended();
        if !killed {
            let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
            rustix::process::kill_process(pid, Signal::KILL).unwrap();
        }
        assert!(killed, "the command's child lives on");
    }
}
