//! Readiness probes: sends one request to a service, and explains why it failed.
//!
//! - `http`: HTTP probes; `tls`: their handshake; `error_page`: the message in an error page
//! - `grpc`: the standard gRPC health service
//! - `domain`: a retry with the site's domain as the host

pub(crate) mod domain;
mod error_page;
mod grpc;
pub(crate) mod http;
mod tls;

use std::ffi::OsString;
use std::path::Path;

use baton_agent::service::ProbeFailure;
use baton_spec::service::{Readiness, ReadinessProbe};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use super::command;
use super::secrets::SecretRedactor;
use baton_host::executable;
use baton_host::user::ProcessUser;

/// Probes a service once. `tree` is the release's directory. A command runs there as `user`, or as
/// the daemon's user if that is `None`. A unix socket must belong to that user. Failures have the
/// `secrets` redacted.
///
/// # Errors
/// A readable description, such as `connection refused`, `status 503: <text of the page>`,
/// `exit code 1: <last lines of output>` or `no answer in 2s`.
pub async fn probe(
    ready: &Readiness,
    tree: &Path,
    user: Option<ProcessUser>,
    secrets: &SecretRedactor,
) -> Result<(), ProbeFailure> {
    let attempt = async {
        match &ready.probe {
            ReadinessProbe::Http(address) => {
                http::probe(address, &ready.http_options, user, secrets).await
            }
            ReadinessProbe::Grpc(target) => grpc::probe(target, secrets).await,
            ReadinessProbe::Tcp(address) => connect(address).await.map(drop),
            ReadinessProbe::Command(command) => Ok(run(command, tree, user, secrets).await?),
            ReadinessProbe::Nothing(()) => Ok(()),
        }
    };
    let limit = ready.timeout;
    timeout(limit, attempt).await.unwrap_or_else(|_| Err(format!("{TIMEOUT_TEXT}{limit:?}").into()))
}

async fn connect(address: &str) -> Result<TcpStream, ProbeFailure> {
    TcpStream::connect(address).await.map_err(|error| connect_failure("", &error))
}

async fn run(
    command: &[String],
    tree: &Path,
    user: Option<ProcessUser>,
    secrets: &SecretRedactor,
) -> Result<(), String> {
    let (program, arguments) = command.split_first().ok_or("the command is empty")?;
    let prefix = user.iter().flat_map(ProcessUser::command_prefix).map(OsString::from);
    let mut argv = prefix.chain([executable::resolve(tree, program).into()]);
    let mut command = Command::new(argv.next().unwrap_or_default());
    command.args(argv).args(arguments).current_dir(tree);
    command.env_clear().envs(executable::environment());
    let result = command::run(command).await;
    let exit = result.map_err(|error| format!("{program}: {error}"))?;
    if exit.status.success() { Ok(()) } else { Err(exit.describe_redacted(secrets)) }
}

/// Converts a connection error into a probe failure whose message starts with `prefix`.
fn connect_failure(prefix: &str, error: &std::io::Error) -> ProbeFailure {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => {
            ProbeFailure::Closed(format!("{prefix}connection refused"))
        }
        _ => ProbeFailure::Other(format!("{prefix}{error}")),
    }
}

const TIMEOUT_TEXT: &str = "no answer in ";

/// Whether a probe has failed by its timeout. Reports of all versions carry only the text.
pub fn is_timeout(reason: &str) -> bool {
    reason.lines().next().is_some_and(|line| line.contains(TIMEOUT_TEXT))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, Instant};

    use rustix::process::{Pid, Signal};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn probe(kind: &ReadinessProbe, tree: &Path, timeout: Duration) -> Result<(), String> {
        let ready = Readiness { timeout, ..Readiness::with_probe(kind.clone()) };
        super::probe(&ready, tree, None, &SecretRedactor::default())
            .await
            .map_err(|failure| failure.to_string())
    }

    async fn run_probe(request: ReadinessProbe) -> Result<(), String> {
        probe(&request, Path::new("/"), 5 * SECOND).await
    }

    /// Starts a server that sends `response` on each connection. Returns its address.
    async fn server(response: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let count = stream.read(&mut request).await.unwrap();
                if count > 0 {
                    assert!(request.starts_with(b"GET /health?full=1 HTTP/1.1\r\n"));
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            }
        });
        address
    }

    async fn probe_http(response: &'static str) -> Result<(), String> {
        run_probe(ReadinessProbe::Http(format!("http://{}/health?full=1", server(response).await)))
            .await
    }

    #[tokio::test]
    async fn connection_refused_in_page_text_is_not_a_closed_port() {
        let address =
            server("HTTP/1.1 503 Ill\r\ncontent-length: 22\r\n\r\ndb: connection refused").await;
        let ready = Readiness {
            timeout: 5 * SECOND,
            ..Readiness::with_probe(ReadinessProbe::Http(format!("http://{address}/health?full=1")))
        };
        let response = super::probe(&ready, Path::new("/"), None, &SecretRedactor::default()).await;
        assert_eq!(
            response,
            Err(ProbeFailure::Other("status 503: db: connection refused".to_owned()))
        );
    }

    #[tokio::test]
    async fn http_result_depends_on_status() {
        assert_eq!(probe_http("HTTP/1.1 204 No Content\r\n\r\n").await, Ok(()));
        let ill = "HTTP/1.1 503 Ill\r\ncontent-length: 20\r\n\r\n\nno database\ntry late";
        assert_eq!(probe_http(ill).await, Err("status 503: no database".into()));
        let moved = "HTTP/1.1 302 Found\r\ncontent-length: 0\r\nlocation: /\r\n\r\n";
        assert!(probe_http(moved).await.unwrap_err().starts_with("status 302, to /. Ask for"));
        assert!(probe_http("hello\r\n").await.unwrap_err().contains("does not speak HTTP/1.1"));
    }

    #[tokio::test]
    async fn front_page_may_redirect_to_login_but_not_to_installer() {
        for (path, location, is_good) in [
            ("/", "/accounts/login/?next=/", true),
            ("/", "login.php", true),
            ("/", "/install.php?then=/login", false),
            ("/health", "/login", false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = format!("http://{}{path}", listener.local_addr().unwrap());
            tokio::spawn(async move {
                let mut stream = listener.accept().await.unwrap().0;
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                let response = format!("HTTP/1.1 302 Found\r\nlocation: {location}\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            });
            assert_eq!(
                run_probe(ReadinessProbe::Http(address)).await.is_ok(),
                is_good,
                "{path} to {location}"
            );
        }
    }

    #[tokio::test]
    async fn unix_socket_probe_sends_headers_and_checks_the_owner() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.sock");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let count = stream.read(&mut request).await.unwrap();
                let request = String::from_utf8_lossy(&request[..count]);
                let hosts = Vec::from_iter(request.lines().filter(|it| it.starts_with("host:")));
                let status = if hosts == ["host: shop.example"] { 401 } else { 400 };
                let _ = stream.write_all(format!("HTTP/1.1 {status} \r\n\r\n").as_bytes()).await;
            }
        });
        let mut ready = Readiness::with_probe(ReadinessProbe::Http("http://localhost/".to_owned()));
        ready.http_options.socket = Some(path.display().to_string());
        ready.http_options.statuses = vec![401];
        let ask = async |ready: &Readiness, user| {
            super::probe(ready, Path::new("/"), user, &SecretRedactor::default())
                .await
                .map_err(|failure| failure.to_string())
        };
        assert!(ask(&ready, None).await.unwrap_err().ends_with("set host under [ready]"));
        ready.http_options.headers.insert("host".to_owned(), "shop.example".to_owned());
        assert_eq!(ask(&ready, None).await, Ok(()));
        let refused =
            ask(&ready, Some(ProcessUser::from_name("nobody").unwrap())).await.unwrap_err();
        assert!(refused.contains("another user than the service's"), "{refused}");
    }

    #[tokio::test]
    async fn a_port_that_is_no_number_does_not_become_80() {
        for port in ["$port", "80000", ""] {
            let reason = run_probe(ReadinessProbe::Http(format!("http://127.0.0.1:{port}/")))
                .await
                .unwrap_err();
            assert!(reason.contains("is not a number from 1 to 65535"), "{reason}");
        }
    }

    #[tokio::test]
    async fn closed_port_reports_connection_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert_eq!(run_probe(ReadinessProbe::Tcp(address.clone())).await, Ok(()));
        drop(listener);
        assert_eq!(
            run_probe(ReadinessProbe::Tcp(address.clone())).await,
            Err("connection refused".into())
        );
        let refused = run_probe(ReadinessProbe::Http(format!("http://{address}/"))).await;
        assert_eq!(refused, Err("connection refused".into()));
    }

    #[tokio::test]
    async fn unresponsive_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}/", listener.local_addr().unwrap());
        let limit = Duration::from_millis(100);
        let response = probe(&ReadinessProbe::Http(address), Path::new("/"), limit).await;
        assert_eq!(response, Err("no answer in 100ms".into()));
    }

    fn shell(script: &str) -> ReadinessProbe {
        ReadinessProbe::Command(vec!["sh".into(), "-c".into(), script.into()])
    }

    #[tokio::test]
    async fn command_runs_in_the_tree_and_reports_its_last_lines() {
        let tree = tempfile::tempdir().unwrap();
        fs::write(tree.path().join("check"), "").unwrap();
        let there = probe(&shell("test -f check"), tree.path(), 5 * SECOND).await;
        assert_eq!(there, Ok(()));
        let failed = run_probe(shell("seq 1 100000; echo 'queue is full' >&2; exit 3")).await;
        assert_eq!(failed, Err("exit code 3: queue is full".into()));
        assert_eq!(
            run_probe(shell("seq 1 9; exit 1")).await,
            Err("exit code 1: 5 | 6 | 7 | 8 | 9".into())
        );
        let missing =
            run_probe(ReadinessProbe::Command(vec!["/no/such".into()])).await.unwrap_err();
        insta::assert_snapshot!(missing, @"/no/such: No such file or directory (os error 2)");
    }

    #[tokio::test]
    async fn timed_out_command_is_killed_with_its_children() {
        let tree = tempfile::tempdir().unwrap();
        let script = shell("sleep 60 & echo $! >pid; wait");
        let started = Instant::now();
        let response = probe(&script, tree.path(), SECOND / 2).await;
        assert_eq!(response, Err("no answer in 500ms".into()));
        assert!(started.elapsed() < 5 * SECOND);
        let pid = fs::read_to_string(tree.path().join("pid")).unwrap();
        let stat = format!("/proc/{}/stat", pid.trim());
        let ended = || fs::read_to_string(&stat).map_or(true, |text| text.contains(") Z "));
        while !ended() && started.elapsed() < 5 * SECOND {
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
