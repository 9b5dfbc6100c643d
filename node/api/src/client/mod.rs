//! API client. It talks to the local daemon over a Unix socket, to another daemon over `ssh`, or
//! with a key to a remote server.

pub mod caller;
pub mod gateway;
pub mod remote;
pub mod ssh;
mod streaming;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use remote::RemoteServer;
use serde::Serialize;
use ssh::SshChannel;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

use super::error::ApiError;
use super::request::EventsQuery;
use super::routes::{self, ApiRoute, Decode};
use crate::exit::CommandError;
use crate::fix::Fix;
use crate::shell::suggest;
use crate::systemctl::runs_daemon_for;
use crate::wait::observe_until;
use baton_files::paths::DATA_DIR;

/// Long enough for a daemon on a busy server to read its state and open its socket.
const DAEMON_START_TIMEOUT: Duration = Duration::from_secs(20);

const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum attempts for an idempotent call. Retries are needed because the daemon restarts, and
/// drops its connections, whenever one of its groups changes.
const ATTEMPTS_MAX: u32 = 3;

type Body = BoxBody<Bytes, io::Error>;

/// Returns the command that starts the daemon on this machine.
fn start_command() -> &'static str {
    let has_unit = Path::new("/usr/lib/systemd/system/baton.service").exists();
    if has_unit { "systemctl start baton" } else { "baton daemon" }
}

#[derive(Clone, Debug)]
pub enum ApiClient {
    /// The node on this machine, by the path of its socket.
    Local(PathBuf),
    /// A server of the mesh, reached from a machine outside the mesh.
    Remote(Arc<RemoteServer>),
    /// The node on a server on which the user can become root.
    Ssh(Arc<SshChannel>),
}

impl ApiClient {
    /// Returns the server through which this machine works, if it has only a key.
    pub fn remote(&self) -> Option<&RemoteServer> {
        match self {
            Self::Local(_) | Self::Ssh(_) => None,
            Self::Remote(server) => Some(server),
        }
    }

    /// `path` is the route's path with its parameters filled in.
    pub(super) async fn call<I: Serialize, A>(
        &self,
        route: ApiRoute<I, A>,
        path: &str,
        input: &I,
    ) -> Result<A, CommandError> {
        let (path, body) = encode(&route.method, path, input)?;
        let response = self.exchange(&route.method, path, body, route.is_idempotent()).await?;
        response.decode(route.decode).map_err(|failed| match self {
            Self::Ssh(channel) => channel.on_host(failed),
            Self::Local(_) | Self::Remote(_) => failed,
        })
    }

    /// Sends a request once, and returns the response before its body has arrived.
    async fn open(&self, request: Request<Body>) -> Result<Response<Incoming>, CommandError> {
        match self {
            Self::Local(socket) => send(socket, request).await,
            Self::Ssh(channel) => Ok(channel.send(request, None).await?.0),
            Self::Remote(_) => Err(CommandError::refused("a key cannot follow events")),
        }
    }

    /// Sends a request. The future is boxed so that each calling crate does not compile its own
    /// copy of the HTTP client.
    fn exchange<'a>(
        &'a self,
        method: &'a Method,
        path: String,
        body: Bytes,
        is_idempotent: bool,
    ) -> BoxFuture<'a, Result<BufferedResponse, CommandError>> {
        Box::pin(async move {
            let request = || build_request(method.clone(), &path, body.clone());
            let socket = match self {
                Self::Local(socket) => socket,
                Self::Remote(server) => return server.send_with_timeout(request()?).await,
                Self::Ssh(channel) => return channel.exchange(request()?, is_idempotent).await,
            };
            let mut retries = 1..if is_idempotent { ATTEMPTS_MAX } else { 1 };
            loop {
                let (stream, request) = (connect(socket).await?, request()?);
                let exchange = async {
                    read_response(
                        start_http(stream)
                            .await?
                            .send_request(request)
                            .await
                            .map_err(connection_lost_error)?,
                    )
                    .await
                };
                match exchange.await {
                    Err(_) if retries.next().is_some() => {
                        tokio::time::sleep(CONNECT_RETRY_INTERVAL).await
                    }
                    response => return response,
                }
            }
        })
    }

    /// Subscribes to events. The response is an endless stream of server-sent events.
    pub async fn event_stream(&self, query: &EventsQuery) -> Result<Incoming, CommandError> {
        let ApiRoute { method, path, .. } = routes::event_stream();
        let (target, body) = encode(&method, path, query)?;
        let response = self.open(build_request(method, &target, body)?).await?;
        let status = response.status();
        status
            .is_success()
            .then(|| response.into_body())
            .ok_or_else(|| CommandError::error(format!("{path}: {status}")))
    }
}

/// Returns the path with its query, and the body.
fn encode(
    method: &Method,
    path: &str,
    input: &impl Serialize,
) -> Result<(String, Bytes), CommandError> {
    if method != Method::GET {
        return Ok((
            path.to_owned(),
            serde_json::to_vec(input).map_err(CommandError::error)?.into(),
        ));
    }
    let query = serde_urlencoded::to_string(input).map_err(CommandError::error)?;
    Ok((if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }, Bytes::new()))
}

fn build_request(method: Method, path: &str, body: Bytes) -> Result<Request<Body>, CommandError> {
    let body = Full::new(body);
    Request::builder()
        .method(method)
        .uri(path)
        .header("host", "baton")
        .header("content-type", "application/json")
        .body(body.map_err(|never| match never {}).boxed())
        .map_err(CommandError::error)
}

async fn send(socket: &Path, request: Request<Body>) -> Result<Response<Incoming>, CommandError> {
    start_http(connect(socket).await?)
        .await?
        .send_request(request)
        .await
        .map_err(connection_lost_error)
}

/// Connects to the daemon, and waits for one that is starting: `systemctl restart baton` returns
/// before the daemon listens.
async fn connect(socket: &Path) -> Result<UnixStream, CommandError> {
    let is_starting = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
            && runs_daemon_for(socket)
    };
    let attempt = || UnixStream::connect(socket);
    observe_until(DAEMON_START_TIMEOUT, attempt, |result| !result.as_ref().is_err_and(is_starting))
        .await
        .map_err(|error| unreachable_error(socket, &error))
}

async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Body>, CommandError> {
    let (sender, connection) =
        handshake(TokioIo::new(stream)).await.map_err(connection_lost_error)?;
    tokio::spawn(connection);
    Ok(sender)
}

struct BufferedResponse {
    status: StatusCode,
    bytes: Bytes,
}

async fn read_response(response: Response<Incoming>) -> Result<BufferedResponse, CommandError> {
    let status = response.status();
    let bytes = response.into_body().collect().await.map_err(connection_lost_error)?.to_bytes();
    Ok(BufferedResponse { status, bytes })
}

impl BufferedResponse {
    /// Decodes the body of a successful response, or the error in any other.
    fn decode<T>(&self, decode: Decode<T>) -> Result<T, CommandError> {
        match self.status.is_success() {
            true => decode(&self.bytes).map_err(CommandError::unreadable_answer),
            false => Err(self.error()),
        }
    }

    fn error(&self) -> CommandError {
        match serde_json::from_slice::<ApiError>(&self.bytes) {
            Ok(error) => error.into(),
            Err(_) => {
                let text = String::from_utf8_lossy(&self.bytes);
                CommandError::error(format!("{}: {text}", self.status))
            }
        }
    }
}

fn connection_lost_error(error: hyper::Error) -> CommandError {
    CommandError::error(format!(
        "the daemon closed the connection before it answered: {error}. It may have restarted. To see whether the command has taken effect: {}",
        suggest(Fix::status())
    ))
}

fn unreachable_error(socket: &Path, error: &io::Error) -> CommandError {
    let has_no_mesh =
        socket.parent() == Some(Path::new(DATA_DIR)) && !socket.with_file_name("mesh").exists();
    // On a laptop, the package creates a data directory that only root can read.
    let has_no_mesh =
        has_no_mesh && (error.kind() == io::ErrorKind::NotFound || !runs_daemon_for(socket));
    let socket = socket.display();
    CommandError::error(match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied if has_no_mesh => {
            "this machine is in no mesh yet, and knows none for this directory.\n\
             On a laptop, name its servers: baton connect USER@SERVER. Or found one: baton init NAME --with USER@SERVER,…\n\
             On a server, baton init NAME founds one; baton join joins one. If its daemon has another data directory, name it with --data-dir"
                .to_owned()
        }
        io::ErrorKind::PermissionDenied => format!(
            "you may not use {socket}: {error}. Run this command as the daemon's user, usually root (sudo), or \
             name another daemon's socket with --socket"
        ),
        _ => format!(
            "no baton daemon answers on {socket}: {error}. Start it with `{}`, as root, or name its \
             socket with --socket",
            start_command()
        ),
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::request::AdminRequest;

    #[tokio::test]
    async fn dropped_query_is_retried_but_dropped_command_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let (listener, client) =
            (tokio::net::UnixListener::bind(&socket).unwrap(), ApiClient::Local(socket));
        tokio::spawn(async move {
            for response in [
                "",
                "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]",
                "",
                "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}",
            ] {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        assert!(client.nodes().await.unwrap().is_empty());
        let result = client.raise_level(&AdminRequest { person: "dev".to_owned() }).await;
        assert!(result.unwrap_err().message.contains("closed the connection"));
    }
}
