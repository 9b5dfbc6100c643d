//! Listens for webhooks, each of which triggers a check of the source. Their content is ignored, so
//! forged, repeated and late webhooks do no harm.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

use baton_api::exit::CommandError;

/// Number of webhooks that are handled at once. Further connections wait.
const CONNECTIONS_MAX: usize = 32;

const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Binds the address, and triggers a check for each webhook while the returned future is polled.
pub async fn listen(
    address: SocketAddr,
    trigger: Arc<Notify>,
) -> Result<impl Future<Output = ()> + use<>, CommandError> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| {
        CommandError::error(format!("cannot listen for webhooks on {address}: {error}"))
    })?;
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    Ok(async move {
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, _)) => {
                    let trigger = Arc::clone(&trigger);
                    tokio::spawn(async move {
                        let _ = timeout(CONNECTION_TIMEOUT, respond(stream, &trigger)).await;
                        drop(permit);
                    });
                }
                // For example, too many files are open.
                Err(_) => tokio::time::sleep(CONNECTION_TIMEOUT).await,
            }
        }
    })
}

async fn respond(stream: TcpStream, trigger: &Notify) {
    let handler = service_fn(async |_: Request<Incoming>| {
        trigger.notify_one();
        let mut response = Response::new(Full::new(Bytes::from_static(b"checking for news\n")));
        *response.status_mut() = StatusCode::ACCEPTED;
        Ok::<_, Infallible>(response)
    });
    let mut server = http1::Builder::new();
    let _ = server.keep_alive(false).serve_connection(TokioIo::new(stream), handler).await;
}
