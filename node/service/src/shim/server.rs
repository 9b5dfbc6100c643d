//! The shim's socket server: reads requests from the daemon, and passes them to the supervisor.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot};
use tokio::time::sleep;

use super::event_loop::PendingRequest;
use super::message::{ShimEvent, ShimRequest, ShimResponse, read_frame, write_frame};

/// Limit on concurrent connections. The daemon needs only three.
const CONNECTIONS_MAX: usize = 64;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Channels between the connections and the supervisor.
#[derive(Clone)]
pub(super) struct Dispatcher {
    pub requests: mpsc::Sender<PendingRequest>,
    pub events: broadcast::Sender<ShimEvent>,
}

/// Accepts connections forever.
pub(super) async fn serve(listener: UnixListener, dispatcher: Dispatcher) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            // If descriptors have run out, other connections must close first.
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let dispatcher = dispatcher.clone();
        tokio::spawn(async move {
            // An error means that the daemon disconnected or sent a malformed frame. It will
            // reconnect.
            let _ = dispatcher.serve_connection(stream).await;
            drop(permit);
        });
    }
}

impl Dispatcher {
    async fn serve_connection(&self, mut stream: UnixStream) -> io::Result<()> {
        loop {
            let request: ShimRequest = read_frame(&mut stream).await?;
            // Subscribe before reading the status, so that no event in between is lost.
            let events = matches!(request, ShimRequest::Subscribe).then(|| self.events.subscribe());
            let response = self.dispatch(request).await?;
            write_frame(&mut stream, &response).await?;
            if let Some(events) = events {
                return stream_events(stream, events).await;
            }
        }
    }

    async fn dispatch(&self, request: ShimRequest) -> io::Result<ShimResponse> {
        let (reply, response) = oneshot::channel();
        let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        self.requests.send((request, reply)).await.map_err(|_| broken_pipe(()))?;
        response.await.map_err(|_| broken_pipe(()))
    }
}

/// Disconnects a subscriber that lags too far behind. On reconnecting, it gets the current status
/// instead.
async fn stream_events(
    mut stream: UnixStream,
    mut events: broadcast::Receiver<ShimEvent>,
) -> io::Result<()> {
    let (mut reader, mut writer) = stream.split();
    loop {
        tokio::select! {
            event = events.recv() => {
                let event = event.map_err(io::Error::other)?;
                write_frame(&mut writer, &event).await?;
            }
            // The subscriber sends nothing more, so this read returns when it disconnects.
            _ = reader.read_u8() => return Ok(()),
        }
    }
}
