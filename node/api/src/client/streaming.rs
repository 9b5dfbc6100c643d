//! Requests whose body is sent while it is being produced.

use futures::{Stream, StreamExt as _};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::{Request, StatusCode};
use tokio::sync::mpsc;

use super::{ApiClient, read_response, send};
use crate::exit::{CommandError, Exit};
use crate::routes::{self, ApiRoute, StreamedBody};
use crate::upload::{UploadError, UploadResponse, with_length};

impl ApiClient {
    /// Sends the requests of an upload until the channel closes.
    pub async fn send_upload(
        &self,
        requests: mpsc::Receiver<Vec<u8>>,
    ) -> Result<UploadResponse, UploadError> {
        self.send_stream(routes::upload(), routes::upload().path, requests, |it| with_length(&it))
            .await
    }

    /// Sends the messages of `body` until the channel closes, each as `encode` returns it. `path` is
    /// the route's path with its parameters filled in.
    pub async fn send_stream<A>(
        &self,
        route: ApiRoute<StreamedBody, A>,
        path: &str,
        body: mpsc::Receiver<Vec<u8>>,
        encode: impl Fn(Vec<u8>) -> Vec<u8> + Send + Sync + 'static,
    ) -> Result<A, UploadError> {
        let frames =
            receive_all(body).map(move |message| Ok(Frame::data(Bytes::from(encode(message)))));
        let request = Request::builder()
            .method(route.method)
            .uri(path)
            .header("host", "baton")
            .body(BodyExt::boxed(StreamBody::new(frames)))
            .map_err(CommandError::error)?;
        let response = match self {
            Self::Local(socket) => {
                async { read_response(send(socket, request).await?).await }.await
            }
            Self::Remote(server) => server.send(request).await,
            Self::Ssh(channel) => channel.exchange(request, false).await,
        };
        let response = response.map_err(UploadError::Interrupted)?;
        response.decode(route.decode).map_err(|error| match (response.status, error.exit) {
            (StatusCode::SERVICE_UNAVAILABLE, Exit::Error) => UploadError::Interrupted(error),
            _ => UploadError::Failed(error),
        })
    }
}

pub(super) fn receive_all<T>(mut channel: mpsc::Receiver<T>) -> impl Stream<Item = T> {
    futures::stream::poll_fn(move |context| channel.poll_recv(context))
}
