//! The server's end of the API over `ssh`. It runs as root, and passes calls of the API on to the
//! daemon's socket. It takes uploads and runs root calls itself, so that the daemon provisions nothing.

use std::path::PathBuf;
use std::sync::Arc;

use async_compression::tokio::write::ZstdEncoder;
use axum::body::Body;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::TaskTracker;

use super::caller::{CallEvent, Caller};
use super::streaming::receive_all;
use super::{ApiClient, BufferedResponse, build_request};
use crate::error::ApiError;
use crate::exit::CommandError;
use crate::request_stream::RequestStream;
use crate::routes;
use crate::upload::{self, UploadResponse};

/// Start of the path of a root call. Its name follows.
pub(super) const ROOT_PREFIX: &str = "/root/";

/// Marks a call that the gateway may repeat if the daemon restarts.
pub(super) const IDEMPOTENT_HEADER: &str = "baton-idempotent";

/// Marks a root call from a laptop that can show a progress bar.
pub(super) const PROGRESS_BAR_HEADER: &str = "baton-progress-bar";

/// The largest request has the systemd units and the environment files of a server.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Twice the window of `ssh`, so that only that one limits an upload.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Each frame of an upload costs the same work, whatever its size.
const FRAME_BYTES_MAX: u32 = 256 * 1024;

/// What the gateway does itself.
pub trait RootServices: Send + Sync + 'static {
    /// Starts a root call. Its arguments and its result are JSON.
    fn call(&self, name: String, arguments: &[u8], caller: Caller) -> RootCall;

    /// Responds to one request of an upload. Does blocking I/O.
    fn receive(&self, request: &[u8]) -> Result<UploadResponse, CommandError>;
}

pub type RootCall = BoxFuture<'static, Result<Value, CommandError>>;

#[derive(Clone)]
struct Gateway {
    daemon: ApiClient,
    services: Arc<dyn RootServices>,
    root_calls: TaskTracker,
}

/// Serves one laptop until it closes the input.
///
/// The output is one zstd stream, because each poll of a rollout repeats most of the last response.
///
/// A root call that has begun runs to its end, even if the laptop is gone: a package manager that
/// is cut off leaves a server broken.
pub async fn serve(
    input: impl AsyncRead + Send + Unpin + 'static,
    output: impl AsyncWrite + Send + Unpin + 'static,
    socket: PathBuf,
    services: impl RootServices,
) -> Result<(), CommandError> {
    let root_calls = TaskTracker::new();
    let (daemon, services) = (ApiClient::Local(socket), Arc::new(services));
    let gateway = Gateway { daemon, services, root_calls: root_calls.clone() };
    let service = service_fn(move |request| {
        let answer = gateway.clone().answer(request);
        async move {
            let (status, body) = answer.await.unwrap_or_else(|failed| {
                (StatusCode::BAD_GATEWAY, serde_json::to_vec(&failed).unwrap_or_default().into())
            });
            Response::builder().status(status).body(body)
        }
    });
    let result = http2::Builder::new(TokioExecutor::new())
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .serve_connection(TokioIo::new(tokio::io::join(input, ZstdEncoder::new(output))), service)
        .await;
    root_calls.close();
    root_calls.wait().await;
    result.map_err(CommandError::error)
}

impl Gateway {
    async fn answer(self, request: Request<Incoming>) -> Result<(StatusCode, Body), CommandError> {
        let (head, body) = request.map(Body::new).into_parts();
        if head.uri.path() == routes::upload().path {
            return Ok((StatusCode::OK, self.receive(body).await?.into()));
        }
        let body =
            axum::body::to_bytes(body, REQUEST_BYTES_MAX).await.map_err(CommandError::refused)?;
        let path = head.uri.path_and_query().map_or("", |it| it.as_str());
        if let Some(name) = path.strip_prefix(ROOT_PREFIX) {
            let (caller, events) = Caller::new(head.headers.contains_key(PROGRESS_BAR_HEADER));
            let call = self.services.call(name.to_owned(), &body, caller.clone());
            self.root_calls.spawn(async move { caller.send(CallEvent::End(call.await)).await });
            let lines = receive_all(events).map(Ok::<_, std::io::Error>);
            return Ok((StatusCode::OK, Body::from_stream(lines)));
        }
        if head.uri.path() == routes::event_stream().path {
            let response = self.daemon.open(build_request(head.method, path, body)?).await?;
            return Ok((response.status(), Body::new(response.into_body())));
        }
        let is_idempotent = head.headers.contains_key(IDEMPOTENT_HEADER);
        let BufferedResponse { status, bytes } =
            self.daemon.exchange(&head.method, path.to_owned(), body, is_idempotent).await?;
        Ok((status, bytes.into()))
    }

    async fn receive(&self, body: Body) -> Result<Vec<u8>, CommandError> {
        let handle = |message: Vec<u8>| {
            let services = Arc::clone(&self.services);
            let response = tokio::task::spawn_blocking(move || services.receive(&message));
            async { Ok(response.await.map_err(ApiError::busy)??) }
        };
        let response = RequestStream::new(body).handle_messages(upload::REQUEST_BYTES_MAX, handle);
        serde_json::to_vec(&response.await?).map_err(CommandError::error)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;
    use hyper::body::Bytes;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::net::unix::pipe;
    use tokio::sync::{Notify, mpsc, oneshot};

    use super::*;
    use crate::client::ssh::{GatewayProcess, SshChannel};
    use crate::context::{Console, ProgressIndicator, RolloutReporter};
    use crate::exit::Exit;
    use crate::request::AdminRequest;

    /// Ends with the gateway, and returns how many bytes it has sent.
    type Served = tokio::task::JoinHandle<usize>;

    impl<F: Fn(String, Bytes, Caller) -> RootCall + Send + Sync + 'static> RootServices for F {
        fn call(&self, name: String, arguments: &[u8], caller: Caller) -> RootCall {
            self(name, Bytes::copy_from_slice(arguments), caller)
        }

        fn receive(&self, request: &[u8]) -> Result<UploadResponse, CommandError> {
            match request {
                b"full" => Ok(UploadResponse::DiskFull("no room".to_owned())),
                _ => Ok(UploadResponse::Stored),
            }
        }
    }

    #[derive(Default)]
    struct Printed(std::sync::Mutex<Vec<String>>);

    impl Console for Printed {
        fn is_human_readable(&self) -> bool {
            true
        }
        fn print(&self, line: &str) {
            self.0.lock().unwrap().push(line.to_owned());
        }
        fn warn(&self, line: &str) {
            self.print(&format!("stderr: {line}"));
        }
        fn confirm(&self, _: &str) -> bool {
            unreachable!()
        }
        fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>> {
            None
        }
        fn rollout_reporter(&self) -> Box<dyn RolloutReporter> {
            unreachable!()
        }
    }

    /// Returns a channel whose gateways are tasks, and a queue that gets each such task.
    fn connect(
        socket: PathBuf,
        call_root: impl Fn(String, Bytes, Caller) -> RootCall + Clone + Send + Sync + 'static,
    ) -> (Arc<SshChannel>, mpsc::UnboundedReceiver<Served>) {
        let (launched, gateways) = mpsc::unbounded_channel();
        let launch = move || {
            let ((requests, input), (output, responses)) =
                (std::io::pipe().unwrap(), std::io::pipe().unwrap());
            let requests = pipe::Receiver::from_owned_fd(requests.into()).unwrap();
            let mut responses = pipe::Sender::from_owned_fd(responses.into()).unwrap();
            let ((alive, ended), (sent, mut wire)) = (oneshot::channel::<()>(), duplex(4096));
            let served = serve(requests, sent, socket.clone(), call_root.clone());
            let forward = async move {
                let (mut buffer, mut total) = ([0; 4096], 0);
                while let Ok(length @ 1..) = wire.read(&mut buffer).await {
                    total += length;
                    // The laptop may be gone before the last frame.
                    let _ = responses.write_all(&buffer[..length]).await;
                }
                total
            };
            let gateway = async move { (tokio::join!(served, forward).1, alive).0 };
            launched.send(tokio::spawn(gateway)).unwrap();
            let exit = ended.map(|_| CommandError::error("web1: cut off")).boxed();
            Ok(GatewayProcess { input, output, exit })
        };
        (Arc::new(SshChannel::new("web1".to_owned(), launch)), gateways)
    }

    fn echo(name: String, arguments: Bytes, caller: Caller) -> RootCall {
        match name.as_str() {
            "echo" => async move { Ok(serde_json::from_slice(&arguments).unwrap()) }.boxed(),
            "count" => Box::pin(async move {
                (0..1000).for_each(|number| caller.print(&format!("{number}\n")));
                caller.warn("done");
                Ok(Value::Null)
            }),
            "hang" => std::future::pending().boxed(),
            _ => async { Err(CommandError::refused("no")) }.boxed(),
        }
    }

    #[tokio::test(flavor = "multi_thread")]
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
        assert!(
            channel.call_root::<String>("echo", &long_text, &Printed::default()).await.unwrap()
                == long_text
        );
        let too_long = channel
            .call_root::<String>("echo", long_text + "x", &Printed::default())
            .await
            .unwrap_err();
        assert_eq!(too_long.message, "web1: length limit exceeded");
        let refused = channel.call_root::<()>("other", (), &Printed::default()).await.unwrap_err();
        assert_eq!((refused.message.as_str(), refused.exit), ("web1: no", Exit::Refused));
        assert_eq!(gateways.len(), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn repeated_response_costs_few_bytes() {
        let ((channel, mut gateways), console) =
            (connect(PathBuf::new(), echo), Printed::default());
        let text = String::from_iter((0..100).map(|byte| blake3::hash(&[byte]).to_string()));
        for _ in 0..20 {
            assert!(channel.call_root::<String>("echo", &text, &console).await.unwrap() == text);
        }
        drop(channel);
        let bytes = gateways.recv().await.unwrap().await.unwrap();
        assert!(bytes < 2 * text.len(), "{bytes}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn all_lines_of_a_root_call_arrive_in_order_before_its_result() {
        let ((channel, _gateways), console) = (connect(PathBuf::new(), echo), Printed::default());
        channel.call_root::<()>("count", (), &console).await.unwrap();
        let expected = (0..1000).map(|number| format!("{number}\n")).chain(["stderr: done".into()]);
        assert_eq!(console.0.into_inner().unwrap(), Vec::from_iter(expected));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn upload_gets_the_response_to_its_first_request_that_is_not_stored() {
        let (channel, _gateways) = connect(PathBuf::new(), echo);
        let (requests, body) = mpsc::channel(3);
        for request in [vec![0; upload::REQUEST_BYTES_MAX], b"full".to_vec(), vec![1]] {
            requests.send(request).await.unwrap();
        }
        drop(requests);
        let response = ApiClient::Ssh(channel).send_upload(body).await;
        assert!(matches!(response, Ok(UploadResponse::DiskFull(_))), "{response:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn call_says_why_its_gateway_has_ended_and_the_next_one_launches_another() {
        let (channel, mut gateways) = connect(PathBuf::new(), echo);
        let kill = async {
            // This call overtakes the one that hangs.
            assert_eq!(channel.call_root::<u8>("echo", 1, &Printed::default()).await.unwrap(), 1);
            gateways.recv().await.unwrap().abort();
        };
        let console = Printed::default();
        let (cut_off, ()) = tokio::join!(channel.call_root::<()>("hang", (), &console), kill);
        assert_eq!(cut_off.unwrap_err().message, "web1: cut off");
        assert_eq!(channel.call_root::<u8>("echo", 2, &Printed::default()).await.unwrap(), 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn root_call_runs_to_its_end_without_the_laptop() {
        let state = Arc::new((Notify::new(), Notify::new(), AtomicUsize::new(0)));
        let shared = Arc::clone(&state);
        let (channel, mut gateways) = connect(PathBuf::new(), move |_, _, caller: Caller| {
            let state = Arc::clone(&shared);
            Box::pin(async move {
                let (has_begun, may_end, ended) = &*state;
                has_begun.notify_one();
                caller.gone().await;
                may_end.notified().await;
                ended.fetch_add(1, Ordering::Relaxed);
                Ok(Value::Null)
            })
        });
        let (has_begun, may_end, ended) = &*state;
        let console = Printed::default();
        tokio::select! {
            result = channel.call_root::<()>("install", (), &console) => panic!("{result:?}"),
            () = has_begun.notified() => {}
        }
        drop(channel);
        let mut gateway = gateways.recv().await.unwrap();
        let moment = std::time::Duration::from_millis(200);
        assert!(tokio::time::timeout(moment, &mut gateway).await.is_err());
        may_end.notify_one();
        gateway.await.unwrap();
        assert_eq!(ended.load(Ordering::Relaxed), 1);
    }
}
