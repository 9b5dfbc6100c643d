//! Probes a service by HTTP, over TCP or a unix socket.

use std::num::NonZeroU16;

use baton_agent::service::ProbeFailure;
use baton_spec::http_probe::HttpProbeOptions;
use baton_spec::service::http_port;
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

use super::{connect, connect_failure, error_page, tls};
use crate::command;
use crate::secrets::SecretRedactor;
use baton_host::processes;
use baton_host::user::ProcessUser;

/// How much of a page is searched for its text. Error pages often begin with a long style sheet.
const BODY_BYTES_MAX: usize = 32 * 1024;

/// Last path segments that indicate a login page.
const LOGIN_PAGES: [&str; 5] = ["login", "log_in", "signin", "sign_in", "sign-in"];

pub(super) async fn probe(
    address: &str,
    options: &HttpProbeOptions,
    user: Option<ProcessUser>,
    secrets: &SecretRedactor,
) -> Result<(), ProbeFailure> {
    let (response, _connection) = send(address, options, user).await?;
    if options.statuses.is_empty() && redirects_to_login(address, &response) {
        return Ok(());
    }
    let failure = match response.status().as_u16() {
        // These statuses may mean that the service rejects the host name or the scheme.
        300..=400 | 403 | 421 => ProbeFailure::Rejected,
        500..=502 | 504.. => ProbeFailure::ServerError,
        _ => ProbeFailure::Other,
    };
    evaluate(response, options, secrets).await.map_err(failure)
}

/// Returns whether the front page redirects to a login, as it does in a healthy private
/// application. No other redirect counts: a health endpoint behind a login has not run, and another
/// target may be an installer.
fn redirects_to_login(address: &str, response: &Response<Incoming>) -> bool {
    let location = response.headers().get("location").and_then(|it| it.to_str().ok());
    let path = location.and_then(|it| it.split(['?', '#']).next()).unwrap_or_default();
    let page = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let page = page.to_ascii_lowercase();
    response.status().is_redirection()
        && address.parse::<Uri>().is_ok_and(|it| it.path() == "/" && it.query().is_none())
        && LOGIN_PAGES.contains(&page.strip_suffix(".php").unwrap_or(&page))
}

/// A response and its connection task. The body arrives only while that task is alive.
pub(crate) type StreamingResponse = (Response<Incoming>, AbortOnDropHandle<hyper::Result<()>>);

/// Sends one `GET` on a new connection.
pub(crate) async fn send(
    address: &str,
    options: &HttpProbeOptions,
    user: Option<ProcessUser>,
) -> Result<StreamingResponse, ProbeFailure> {
    let uri: Uri = address.parse().map_err(|error| format!("{address}: {error}"))?;
    let (scheme, default_port) = if options.has_tls { ("https", "443") } else { ("http", "80") };
    if uri.scheme_str() != Some(scheme) {
        return Err(format!(
            "{address}: write http:// or https:// in ready.http itself, and not in a variable"
        )
        .into());
    }
    let authority = uri.authority().ok_or_else(|| format!("{address}: no host"))?;
    // Another program may listen on the default port, so it is used only if the address names no
    // port at all.
    let port = http_port(address).unwrap_or(default_port);
    port.parse::<NonZeroU16>().map_err(|_| {
        format!("{address}: the port \"{port}\" is not a number from 1 to 65535: check ready.http and the variable port")
    })?;
    let stream = match &options.socket {
        Some(path) => Either::Left(connect_to_service(path, user).await?),
        None => Either::Right(connect(&format!("{}:{port}", authority.host())).await?),
    };
    let mut headers = options.headers.clone();
    for (name, value) in
        [("host", authority.as_str()), ("user-agent", "baton"), ("connection", "close")]
    {
        headers.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }
    let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()));
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(name, value));
    let request = request.body(Empty::new()).map_err(|error| format!("{address}: {error}"))?;
    let stream = match headers.get("host").filter(|_| options.has_tls) {
        Some(host) => {
            Either::Left(tls::connect(stream, host).await.map_err(|it| format!("{address}: {it}"))?)
        }
        None => Either::Right(stream),
    };
    exchange(stream, request).await.map_err(|error| {
        if error.is_parse() {
            return format!("{address} does not speak HTTP/1.1. For gRPC, write grpc under [ready], and else tcp or command ({})", error_with_source(&error)).into();
        }
        // An engine accepts connections to a published port, even if nothing in the container
        // listens there.
        format!("{address} closes the connection without an answer; the service is still starting, or listens on another port ({})", error_with_source(&error)).into()
    })
}

/// Connects to a unix socket, and checks that it belongs to the service. The daemon's privileges
/// would also open the sockets of Docker or of baton itself.
async fn connect_to_service(
    path: &str,
    user: Option<ProcessUser>,
) -> Result<UnixStream, ProbeFailure> {
    let to_failure = |error| connect_failure(&format!("{path}: "), &error);
    let stream = UnixStream::connect(path).await.map_err(to_failure)?;
    let listener = stream.peer_cred().map_err(to_failure)?;
    // The peer credentials identify the process that called `listen`, which is systemd for a unit
    // with a `.socket`.
    let is_socket_activated = || {
        listener.pid() == Some(1)
            && user
                .as_ref()
                .and_then(ProcessUser::process)
                .is_some_and(|it| owns_socket(it, &stream))
    };
    if listener.uid()
        != user.as_ref().map_or_else(|| rustix::process::geteuid().as_raw(), ProcessUser::id)
        && !is_socket_activated()
    {
        return Err(format!("{path}: another user than the service's listens there").into());
    }
    Ok(stream)
}

/// Returns whether `process` holds the socket that `stream` is connected to, and no other socket
/// listens on that path.
fn owns_socket(process: u32, stream: &UnixStream) -> bool {
    /// Flag of a socket that accepts connections, in the kernel's table.
    const LISTENS: &str = "00010000";
    let address = stream.peer_addr().ok();
    let Some(path) = address.as_ref().and_then(|it| it.as_pathname()?.to_str()) else {
        return false;
    };
    let table = std::fs::read_to_string("/proc/net/unix").unwrap_or_default();
    let inode = |line: &str| {
        let mut columns = line.strip_suffix(path)?.strip_suffix(' ')?.split_ascii_whitespace();
        let (flags, inode) = (columns.nth(3)?, columns.nth(2)?);
        (flags == LISTENS && columns.next().is_none()).then(|| inode.parse::<u64>().ok())?
    };
    let (mut listening_inodes, process_inodes) = (
        table.lines().filter_map(inode).peekable(),
        processes::sockets(process).unwrap_or_default(),
    );
    listening_inodes.peek().is_some() && listening_inodes.all(|it| process_inodes.contains(&it))
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Empty<Bytes>>,
) -> hyper::Result<StreamingResponse> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    Ok((sender.send_request(request).await?, connection))
}

async fn evaluate(
    response: Response<Incoming>,
    options: &HttpProbeOptions,
    secrets: &SecretRedactor,
) -> Result<(), String> {
    let status = response.status().as_u16();
    if options.accepts(status) {
        return Ok(());
    }
    let location = response
        .headers()
        .get("location")
        .and_then(|it| it.to_str().ok())
        .map(|it| secrets.redact(it));
    // A secret may appear in the page verbatim, or HTML-escaped.
    let text = secrets.redact(&error_page::visible_text(
        &secrets.redact(&read_body_prefix(response.into_body()).await),
    ));
    Err(match (location, command::truncate_line(&text)) {
        (Some(location), _) if options.statuses.is_empty() => format!(
            "status {status}, to {}. Ask for a page that does not redirect, or set host, headers or status under [ready]",
            command::truncate_line(&location)
        ),
        (_, text) if status == 400 && !options.headers.contains_key("host") => {
            let text = if text.is_empty() { text } else { format!(": {text}") };
            format!(
                "status 400{text}. If the service accepts only its own names, set host under [ready]"
            )
        }
        (_, text) if text.is_empty() => format!("status {status}"),
        (_, text) => format!("status {status}: {text}"),
    })
}

async fn read_body_prefix(mut body: Incoming) -> String {
    let mut bytes = Vec::new();
    while bytes.len() < BODY_BYTES_MAX {
        let Some(Ok(frame)) = body.frame().await else { break };
        bytes.extend(frame.data_ref().into_iter().flatten());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn error_with_source(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
