//! Probe of a service: one request, and the reason if it fails.
//!
//! * `http`: the request; `tls`: its handshake; `page`: the words of an error page
//! * `grpc`: the standard health service; `domain`: the second try under the name of the site

pub(crate) mod domain;
mod grpc;
pub(crate) mod http;
mod page;
mod tls;

use std::ffi::OsString;
use std::path::Path;

use baton_rollout::agent::service::ProbeFailure;
use baton_spec::service::{Readiness, ReadinessProbe};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use super::command;
use super::secrets::Secrets;
use baton_host::program;
use baton_host::user::ProcessUser;

/// Probes a service once. `tree` is the release's directory. A command runs there as `user`, or else as the daemon's user, and
/// a unix socket must be one of that user. A failure quotes none of the `secrets`.
///
/// # Errors
/// Description of the failure, for people: `connection refused`, `status 503: <text of the page>`, `exit
/// code 1: <last lines of output>`, `no answer in 2s`.
pub async fn probe(
    ready: &Readiness,
    tree: &Path,
    user: Option<ProcessUser>,
    secrets: &Secrets,
) -> Result<(), ProbeFailure> {
    let asked = async {
        match &ready.probe {
            ReadinessProbe::Http(address) => {
                http::ask(address, &ready.question, user, secrets).await
            }
            ReadinessProbe::Grpc(target) => grpc::ask(target, secrets).await,
            ReadinessProbe::Tcp(address) => connect(address).await.map(drop),
            ReadinessProbe::Command(command) => Ok(run(command, tree, user, secrets).await?),
            ReadinessProbe::Nothing(()) => Ok(()),
        }
    };
    let within = ready.timeout;
    timeout(within, asked).await.unwrap_or_else(|_| Err(format!("no answer in {within:?}").into()))
}

async fn connect(address: &str) -> Result<TcpStream, ProbeFailure> {
    TcpStream::connect(address).await.map_err(|error| unconnected("", &error))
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
    let ended = ended.map_err(|error| format!("{program}: {error}"))?;
    if ended.status.success() { Ok(()) } else { Err(ended.without(secrets)) }
}

/// Returns why there is no connection, after these words.
fn unconnected(place: &str, error: &std::io::Error) -> ProbeFailure {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => {
            ProbeFailure::Closed(format!("{place}connection refused"))
        }
        _ => ProbeFailure::Other(format!("{place}{error}")),
    }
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

    async fn probe(what: &ReadinessProbe, tree: &Path, timeout: Duration) -> Result<(), String> {
        let ready = Readiness { timeout, ..Readiness::with_probe(what.clone()) };
        super::probe(&ready, tree, None, &Secrets::default())
            .await
            .map_err(|failure| failure.to_string())
    }

    async fn asked(question: ReadinessProbe) -> Result<(), String> {
        probe(&question, Path::new("/"), 5 * SECOND).await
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
        asked(ReadinessProbe::Http(format!("http://{}/health?full=1", server(answer).await))).await
    }

    #[tokio::test]
    async fn a_page_that_quotes_its_database_is_no_closed_port() {
        let address =
            server("HTTP/1.1 503 Ill\r\ncontent-length: 22\r\n\r\ndb: connection refused").await;
        let ready = Readiness {
            timeout: 5 * SECOND,
            ..Readiness::with_probe(ReadinessProbe::Http(format!("http://{address}/health?full=1")))
        };
        let answer = super::probe(&ready, Path::new("/"), None, &Secrets::default()).await;
        assert_eq!(
            answer,
            Err(ProbeFailure::Other("status 503: db: connection refused".to_owned()))
        );
    }

    #[tokio::test]
    async fn http_is_judged_by_its_status() {
        assert_eq!(asked_http("HTTP/1.1 204 No Content\r\n\r\n").await, Ok(()));
        let ill = "HTTP/1.1 503 Ill\r\ncontent-length: 20\r\n\r\n\nno database\ntry late";
        assert_eq!(asked_http(ill).await, Err("status 503: no database".into()));
        let moved = "HTTP/1.1 302 Found\r\ncontent-length: 0\r\nlocation: /\r\n\r\n";
        assert!(asked_http(moved).await.unwrap_err().starts_with("status 302, to /. Ask for"));
        assert!(asked_http("hello\r\n").await.unwrap_err().contains("does not speak HTTP/1.1"));
    }

    #[tokio::test]
    async fn the_front_page_may_redirect_to_a_login_and_not_to_an_installer() {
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
                let answer = format!("HTTP/1.1 302 Found\r\nlocation: {location}\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
            });
            assert_eq!(
                asked(ReadinessProbe::Http(address)).await.is_ok(),
                is_good,
                "{path} to {location}"
            );
        }
    }

    #[tokio::test]
    async fn a_unix_socket_is_asked_with_the_headers_if_its_listener_is_the_service() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.sock");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut question = [0; 1024];
                let count = stream.read(&mut question).await.unwrap();
                let question = String::from_utf8_lossy(&question[..count]);
                let hosts = Vec::from_iter(question.lines().filter(|it| it.starts_with("host:")));
                let status = if hosts == ["host: shop.example"] { 401 } else { 400 };
                let _ = stream.write_all(format!("HTTP/1.1 {status} \r\n\r\n").as_bytes()).await;
            }
        });
        let mut ready = Readiness::with_probe(ReadinessProbe::Http("http://localhost/".to_owned()));
        ready.question.socket = Some(path.display().to_string());
        ready.question.statuses = vec![401];
        let ask = async |ready: &Readiness, user| {
            super::probe(ready, Path::new("/"), user, &Secrets::default())
                .await
                .map_err(|failure| failure.to_string())
        };
        assert!(ask(&ready, None).await.unwrap_err().ends_with("set host under [ready]"));
        ready.question.headers.insert("host".to_owned(), "shop.example".to_owned());
        assert_eq!(ask(&ready, None).await, Ok(()));
        let refused = ask(&ready, Some(ProcessUser::named("nobody").unwrap())).await.unwrap_err();
        assert!(refused.contains("another user than the service's"), "{refused}");
    }

    #[tokio::test]
    async fn a_port_that_is_no_number_does_not_become_80() {
        for port in ["$port", "80000", ""] {
            let why =
                asked(ReadinessProbe::Http(format!("http://127.0.0.1:{port}/"))).await.unwrap_err();
            assert!(why.contains("is not a number from 1 to 65535"), "{why}");
        }
    }

    #[tokio::test]
    async fn nobody_there_is_said_in_so_many_words() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert_eq!(asked(ReadinessProbe::Tcp(address.clone())).await, Ok(()));
        drop(listener);
        assert_eq!(
            asked(ReadinessProbe::Tcp(address.clone())).await,
            Err("connection refused".into())
        );
        let refused = asked(ReadinessProbe::Http(format!("http://{address}/"))).await;
        assert_eq!(refused, Err("connection refused".into()));
    }

    #[tokio::test]
    async fn a_silent_server_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}/", listener.local_addr().unwrap());
        let within = Duration::from_millis(100);
        let answer = probe(&ReadinessProbe::Http(address), Path::new("/"), within).await;
        assert_eq!(answer, Err("no answer in 100ms".into()));
    }

    fn shell(script: &str) -> ReadinessProbe {
        ReadinessProbe::Command(vec!["sh".into(), "-c".into(), script.into()])
    }

    #[tokio::test]
    async fn a_command_runs_in_the_tree_and_its_last_lines_are_told() {
        let tree = tempfile::tempdir().unwrap();
        fs::write(tree.path().join("check"), "").unwrap();
        let there = probe(&shell("test -f check"), tree.path(), 5 * SECOND).await;
        assert_eq!(there, Ok(()));
        let failed = asked(shell("seq 1 100000; echo 'queue is full' >&2; exit 3")).await;
        assert_eq!(failed, Err("exit code 3: queue is full".into()));
        assert_eq!(
            asked(shell("seq 1 9; exit 1")).await,
            Err("exit code 1: 5 | 6 | 7 | 8 | 9".into())
        );
        let missing = asked(ReadinessProbe::Command(vec!["/no/such".into()])).await.unwrap_err();
        assert!(missing.starts_with("/no/such: No such file"), "{missing}");
    }

    #[tokio::test]
    async fn a_command_that_takes_too_long_is_killed_with_what_it_started() {
        let tree = tempfile::tempdir().unwrap();
        let script = shell("sleep 60 & echo $! >pid; wait");
        let begun = Instant::now();
        let answer = probe(&script, tree.path(), SECOND / 2).await;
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
