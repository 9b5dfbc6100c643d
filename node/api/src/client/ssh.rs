//! The laptop's end of the API over `ssh`: HTTP/2 on the standard input and output of
//! `baton api-stdio`. All calls of a command share one such process, and may overlap.

use std::fmt;
use std::io::{PipeReader, PipeWriter};
use std::time::Duration;

use async_compression::tokio::bufread::ZstdDecoder;
use futures::future::{BoxFuture, FutureExt as _, Shared};
use futures::{AsyncBufReadExt as _, StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::HeaderValue;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::BufReader;
use tokio::net::unix::pipe;
use tokio::sync::Mutex;

use super::caller::CallEvent;
use super::gateway::{IDEMPOTENT_HEADER, PROGRESS_BAR_HEADER, ROOT_PREFIX};
use super::{Body, BufferedResponse, build_request, read_response};
use crate::context::Console;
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
    exit: GatewayExit,
}

type GatewayExit = Shared<BoxFuture<'static, CommandError>>;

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

    /// Has the gateway itself run a function, as root. What that prints goes to `console`.
    pub async fn call_root<A: DeserializeOwned>(
        &self,
        name: &str,
        arguments: impl Serialize,
        console: &dyn Console,
    ) -> Result<A, CommandError> {
        let body = serde_json::to_vec(&arguments).map_err(CommandError::error)?;
        let result = self.watch_root_call(name, body, console).await?;
        serde_json::from_value(result).map_err(CommandError::unreadable_answer)
    }

    fn watch_root_call<'a>(
        &'a self,
        name: &'a str,
        body: Vec<u8>,
        console: &'a dyn Console,
    ) -> BoxFuture<'a, Result<Value, CommandError>> {
        Box::pin(async move {
            let request =
                build_request(Method::POST, &format!("{ROOT_PREFIX}{name}"), body.into())?;
            let header = console.has_progress_bar().then_some(PROGRESS_BAR_HEADER);
            let (response, exit) = self.send(request, header).await?;
            let parts = response.into_body().into_data_stream().map_err(std::io::Error::other);
            let (mut lines, mut bar) = (parts.into_async_read().lines(), None);
            while let Some(Ok(line)) = lines.next().await {
                match serde_json::from_str(&line).map_err(CommandError::unreadable_answer)? {
                    CallEvent::Print(line) if console.is_human_readable() => console.print(&line),
                    CallEvent::Print(_) => {}
                    CallEvent::Warn(line) => console.warn(&line),
                    CallEvent::Phase(phase) => console.enter_phase(phase),
                    CallEvent::Progress { done, total, label } => {
                        bar = bar.or_else(|| console.progress_bar());
                        bar.iter().for_each(|bar| bar.show(done, total, &label));
                    }
                    CallEvent::ProgressEnd => bar = None,
                    CallEvent::End(result) => return result.map_err(|it| self.on_host(it)),
                }
            }
            Err(self.explain(exit, CommandError::error("the call was cut off")).await)
        })
    }

    pub(super) async fn exchange(
        &self,
        request: Request<Body>,
        is_idempotent: bool,
    ) -> Result<BufferedResponse, CommandError> {
        let (response, exit) =
            self.send(request, is_idempotent.then_some(IDEMPOTENT_HEADER)).await?;
        match read_response(response).await {
            Ok(response) => Ok(response),
            Err(broken) => Err(self.explain(exit, broken).await),
        }
    }

    /// Returns the response before its body has arrived. `flag` is the name of a further header.
    pub(super) async fn send(
        &self,
        mut request: Request<Body>,
        flag: Option<&'static str>,
    ) -> Result<(Response<Incoming>, GatewayExit), CommandError> {
        *request.uri_mut() =
            format!("http://baton{}", request.uri()).parse().map_err(CommandError::error)?;
        flag.map(|name| request.headers_mut().insert(name, HeaderValue::from_static("1")));
        let Connection { mut sender, exit } = self.connect().await?;
        match sender.send_request(request).await {
            Ok(response) if response.status() == StatusCode::BAD_GATEWAY => {
                let failed = serde_json::from_slice(&read_response(response).await?.bytes);
                Err(self.on_host(failed.map_err(CommandError::unreadable_answer)?))
            }
            Ok(response) => Ok((response, exit)),
            Err(broken) => Err(self.explain(exit, CommandError::error(broken)).await),
        }
    }

    /// Returns why the gateway has ended, or else `broken`.
    async fn explain(&self, exit: GatewayExit, broken: CommandError) -> CommandError {
        tokio::time::timeout(EXIT_TIMEOUT, exit).await.unwrap_or_else(|_| self.on_host(broken))
    }

    async fn connect(&self) -> Result<Connection, CommandError> {
        let mut current = self.connection.lock().await;
        if let Some(connection) =
            current.as_ref().filter(|it| !it.sender.is_closed() && it.exit.peek().is_none())
        {
            return Ok(connection.clone());
        }
        let GatewayProcess { input, output, exit } = (self.launch)()?;
        let output = pipe::Receiver::from_owned_fd(output.into()).map_err(CommandError::error)?;
        let stream = tokio::io::join(
            ZstdDecoder::new(BufReader::new(output)),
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

    /// Names the server in an error, which may say "this server".
    pub(super) fn on_host(&self, failed: CommandError) -> CommandError {
        CommandError { message: format!("{}: {}", self.host, failed.message), ..failed }
    }
}
