//! The laptop's end of the API over `ssh`: HTTP/2 on the standard input and output of
//! `baton api-stdio`. All calls of a command share one such process, and may overlap.

use std::fmt;
use std::io::{PipeReader, PipeWriter};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, Shared};
use hyper::body::Bytes;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::HeaderValue;
use hyper::{Method, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::unix::pipe;
use tokio::sync::Mutex;

use super::gateway::{IDEMPOTENT_HEADER, ROOT_PREFIX};
use super::{Body, BufferedResponse, build_request, read_response};
use crate::exit::CommandError;

/// How long `ssh` may take to exit and say why, once the channel has broken.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A running `baton api-stdio`.
pub struct GatewayProcess {
    pub input: PipeWriter,
    pub output: PipeReader,
    /// Resolves to the reason why the process has ended.
    pub exit: BoxFuture<'static, CommandError>,
}

type Launch = Box<dyn Fn() -> Result<GatewayProcess, CommandError> + Send + Sync>;

#[derive(Clone)]
struct Connection {
    sender: SendRequest<Body>,
    exit: Shared<BoxFuture<'static, CommandError>>,
}

/// The API and the root calls of one server. The first call launches the gateway, and so does the
/// first one after it has ended.
pub struct SshChannel {
    /// Name of the server in messages.
    host: String,
    launch: Launch,
    connection: Mutex<Option<Connection>>,
}

impl fmt::Debug for SshChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)
    }
}

impl SshChannel {
    pub fn new(
        host: String,
        launch: impl Fn() -> Result<GatewayProcess, CommandError> + Send + Sync + 'static,
    ) -> Self {
        Self { host, launch: Box::new(launch), connection: Mutex::default() }
    }

    /// Has the gateway itself run a function, as root.
    pub async fn call_root<A: DeserializeOwned>(
        &self,
        name: &str,
        arguments: impl Serialize,
    ) -> Result<A, CommandError> {
        let body = serde_json::to_vec(&arguments).map_err(CommandError::error)?;
        let path = format!("{ROOT_PREFIX}{name}");
        let response = self.exchange(&Method::POST, &path, body.into(), false).await?;
        response.decode(|bytes| serde_json::from_slice(bytes))
    }

    pub(super) fn exchange<'a>(
        &'a self,
        method: &'a Method,
        path: &'a str,
        body: Bytes,
        is_idempotent: bool,
    ) -> BoxFuture<'a, Result<BufferedResponse, CommandError>> {
        Box::pin(async move {
            let mut request = build_request(method.clone(), &format!("http://baton{path}"), body)?;
            if is_idempotent {
                request.headers_mut().insert(IDEMPOTENT_HEADER, HeaderValue::from_static("1"));
            }
            let Connection { mut sender, exit } = self.connect().await?;
            let exchange = async {
                let response = sender.send_request(request).await.map_err(CommandError::error)?;
                read_response(response).await
            };
            match exchange.await {
                Ok(response) if response.status == StatusCode::BAD_GATEWAY => {
                    let failed = serde_json::from_slice(&response.bytes);
                    Err(self.on_host(failed.map_err(CommandError::unreadable_answer)?))
                }
                Ok(response) => Ok(response),
                Err(broken) => Err(tokio::time::timeout(EXIT_TIMEOUT, exit)
                    .await
                    .unwrap_or_else(|_| self.on_host(broken))),
            }
        })
    }

    async fn connect(&self) -> Result<Connection, CommandError> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|it| !it.sender.is_closed()) {
            return Ok(connection.clone());
        }
        let GatewayProcess { input, output, exit } = (self.launch)()?;
        let stream = tokio::io::join(
            pipe::Receiver::from_owned_fd(output.into()).map_err(CommandError::error)?,
            pipe::Sender::from_owned_fd(input.into()).map_err(CommandError::error)?,
        );
        // The handshake only writes, so the first request costs no round trip of its own.
        let Ok((sender, driver)) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await
        else {
            return Err(exit.await);
        };
        tokio::spawn(driver);
        Ok(current.insert(Connection { sender, exit: exit.shared() }).clone())
    }

    fn on_host(&self, failed: CommandError) -> CommandError {
        CommandError { message: format!("{}: {}", self.host, failed.message), ..failed }
    }
}
