//! Webhooks: each starts a check of the branch or the releases. Their content is not read, so that forged, repeated and late ones do no harm.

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

use baton_api::exit::Failed;

/// Number of webhooks that are answered at the same time. Others wait for their turn.
const CONNECTIONS_MAX: usize = 32;

/// Time for the whole connection of a webhook.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// Binds the address, and triggers a check for each webhook while the returned future is polled.
pub async fn listen(
    address: SocketAddr,
    trigger: Arc<Notify>,
) -> Result<impl Future<Output = ()> + use<>, Failed> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| {
        Failed::error(format!("cannot listen for webhooks on {address}: {error}"))
    })?;
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    Ok(async move {
        loop {
            let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, _)) => {
                    let trigger = Arc::clone(&trigger);
                    tokio::spawn(async move {
                        let _ = timeout(ANSWERED_WITHIN, answer(stream, &trigger)).await;
                        drop(place);
                    });
                }
                // For example, too many files are open.
                Err(_) => tokio::time::sleep(ANSWERED_WITHIN).await,
            }
        }
    })
}

async fn answer(stream: TcpStream, trigger: &Notify) {
    let accepted = service_fn(async |_: Request<Incoming>| {
        trigger.notify_one();
        let mut response = Response::new(Full::new(Bytes::from_static(b"checking for news\n")));
        *response.status_mut() = StatusCode::ACCEPTED;
        Ok::<_, Infallible>(response)
    });
    let mut server = http1::Builder::new();
    let _ = server.keep_alive(false).serve_connection(TokioIo::new(stream), accepted).await;
}
