//! The server's end of the API over `ssh`. It runs as root, passes calls of the API on to the
//! daemon's socket, and runs root calls itself, so that the daemon provisions nothing.

use std::path::PathBuf;

use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use super::{ApiClient, BufferedResponse};
use crate::exit::CommandError;

/// Start of the path of a root call. Its name follows.
pub(super) const ROOT_PREFIX: &str = "/root/";

/// Marks a call that the gateway may repeat if the daemon restarts.
pub(super) const IDEMPOTENT_HEADER: &str = "baton-idempotent";

/// The largest request has the systemd units and the environment files of a server.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A root call under way, whose result is JSON.
pub type RootCall = BoxFuture<'static, Result<Vec<u8>, CommandError>>;

/// Serves one laptop until it closes the stream. `call_root` gets a root call's name and arguments.
///
/// A root call that has begun runs to its end, even if the laptop is gone: a package manager that
/// is cut off leaves a server broken.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    socket: PathBuf,
    call_root: impl Fn(String, Bytes) -> RootCall + Clone + Send + 'static,
) -> Result<(), CommandError> {
    let root_calls = TaskTracker::new();
    let running = root_calls.clone();
    let service = service_fn(move |request| {
        let (daemon, call_root, running) =
            (ApiClient::Local(socket.clone()), call_root.clone(), running.clone());
        let start_root_call = move |name, arguments| running.spawn(call_root(name, arguments));
        async move {
            let result = answer(request, &daemon, start_root_call).await;
            let BufferedResponse { status, bytes } = result.unwrap_or_else(|failed| {
                let bytes = serde_json::to_vec(&failed).unwrap_or_default().into();
                BufferedResponse { status: StatusCode::BAD_GATEWAY, bytes }
            });
            Response::builder().status(status).body(Full::new(bytes))
        }
    });
    let result = http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), service)
        .await;
    root_calls.close();
    root_calls.wait().await;
    result.map_err(CommandError::error)
}

async fn answer(
    request: Request<Incoming>,
    daemon: &ApiClient,
    start_root_call: impl FnOnce(String, Bytes) -> JoinHandle<Result<Vec<u8>, CommandError>>,
) -> Result<BufferedResponse, CommandError> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await;
    let body = body.map_err(CommandError::refused)?.to_bytes();
    let path = head.uri.path_and_query().map_or("", |it| it.as_str());
    let Some(name) = path.strip_prefix(ROOT_PREFIX) else {
        let is_idempotent = head.headers.contains_key(IDEMPOTENT_HEADER);
        return daemon.exchange(&head.method, path.to_owned(), body, is_idempotent).await;
    };
    let json = start_root_call(name.to_owned(), body).await.map_err(CommandError::error)??;
    Ok(BufferedResponse { status: StatusCode::OK, bytes: json.into() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::unix::pipe;
    use tokio::sync::{Notify, mpsc, oneshot};

    use super::*;
    use crate::client::ssh::{GatewayProcess, SshChannel};
    use crate::exit::Exit;
    use crate::request::AdminRequest;

    type Served = JoinHandle<Result<(), CommandError>>;

    /// Returns a channel whose gateways are tasks, and a queue that gets each such task.
    fn connect(
        socket: PathBuf,
        call_root: impl Fn(String, Bytes) -> RootCall + Clone + Send + Sync + 'static,
    ) -> (Arc<SshChannel>, mpsc::UnboundedReceiver<Served>) {
        let (launched, gateways) = mpsc::unbounded_channel();
        let launch = move || {
            let ((requests, input), (output, responses)) =
                (std::io::pipe().unwrap(), std::io::pipe().unwrap());
            let stream = tokio::io::join(
                pipe::Receiver::from_owned_fd(requests.into()).unwrap(),
                pipe::Sender::from_owned_fd(responses.into()).unwrap(),
            );
            let (alive, ended) = oneshot::channel::<()>();
            let served = serve(stream, socket.clone(), call_root.clone());
            launched.send(tokio::spawn(async move { (served.await, alive).0 })).unwrap();
            let exit = ended.map(|_| CommandError::error("web1: cut off")).boxed();
            Ok(GatewayProcess { input, output, exit })
        };
        (Arc::new(SshChannel::new("web1".to_owned(), launch)), gateways)
    }

    fn echo(name: String, arguments: Bytes) -> RootCall {
        match name.as_str() {
            "echo" => async move { Ok(arguments.to_vec()) }.boxed(),
            "hang" => std::future::pending().boxed(),
            _ => async { Err(CommandError::refused("no")) }.boxed(),
        }
    }

    #[tokio::test]
    async fn calls_share_one_gateway_which_repeats_only_queries() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move {
            for response in ["", "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]", ""] {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let (channel, gateways) = connect(socket, echo);
        let client = ApiClient::Ssh(Arc::clone(&channel));
        assert!(client.nodes().await.unwrap().is_empty());
        let failed = client.raise_level(&AdminRequest { person: "dev".to_owned() }).await;
        assert!(failed.unwrap_err().message.starts_with("web1: the daemon closed the connection"));

        let long_text = "x".repeat(REQUEST_BYTES_MAX - 2);
        assert!(channel.call_root::<String>("echo", &long_text).await.unwrap() == long_text);
        let too_long = channel.call_root::<String>("echo", long_text + "x").await.unwrap_err();
        assert_eq!(too_long.message, "web1: length limit exceeded");
        let refused = channel.call_root::<()>("other", ()).await.unwrap_err();
        assert_eq!((refused.message.as_str(), refused.exit), ("web1: no", Exit::Refused));
        assert_eq!(gateways.len(), 1);
    }

    #[tokio::test]
    async fn call_says_why_its_gateway_has_ended_and_the_next_one_launches_another() {
        let (channel, mut gateways) = connect(PathBuf::new(), echo);
        let kill = async {
            // This call overtakes the one that hangs.
            assert_eq!(channel.call_root::<u8>("echo", 1).await.unwrap(), 1);
            gateways.recv().await.unwrap().abort();
        };
        let (cut_off, ()) = tokio::join!(channel.call_root::<()>("hang", ()), kill);
        assert_eq!(cut_off.unwrap_err().message, "web1: cut off");
        assert_eq!(channel.call_root::<u8>("echo", 2).await.unwrap(), 2);
    }

    #[tokio::test]
    async fn root_call_runs_to_its_end_without_the_laptop() {
        let state = Arc::new((Notify::new(), Notify::new(), AtomicUsize::new(0)));
        let shared = Arc::clone(&state);
        let (channel, mut gateways) = connect(PathBuf::new(), move |_, _| {
            let state = Arc::clone(&shared);
            Box::pin(async move {
                let (has_begun, may_end, ended) = &*state;
                has_begun.notify_one();
                may_end.notified().await;
                ended.fetch_add(1, Ordering::Relaxed);
                Ok(Vec::new())
            })
        });
        let (has_begun, may_end, ended) = &*state;
        tokio::select! {
            result = channel.call_root::<()>("install", ()) => panic!("{result:?}"),
            () = has_begun.notified() => {}
        }
        drop(channel);
        let mut gateway = gateways.recv().await.unwrap();
        let moment = std::time::Duration::from_millis(200);
        assert!(tokio::time::timeout(moment, &mut gateway).await.is_err());
        may_end.notify_one();
        let _ = gateway.await.unwrap();
        assert_eq!(ended.load(Ordering::Relaxed), 1);
    }
}
