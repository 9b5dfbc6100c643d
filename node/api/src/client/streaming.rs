//! Requests whose body is sent while it is being produced.

use futures::{Stream, StreamExt as _};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::{Request, StatusCode};
use tokio::sync::mpsc;

use super::{ApiClient, read_response, send};
use crate::exit::{CommandError, Exit};
use crate::routes::{ApiRoute, StreamedBody};
use crate::upload::UploadError;

impl ApiClient {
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
            Self::Ssh(_) => Err(CommandError::refused("run this command on a server"))?,
        };
        let response = response.map_err(UploadError::Interrupted)?;
        response.decode(route.decode).map_err(|error| match (response.status, error.exit) {
            (StatusCode::SERVICE_UNAVAILABLE, Exit::Error) => UploadError::Interrupted(error),
            _ => UploadError::Failed(error),
        })
    }
}

fn receive_all(mut channel: mpsc::Receiver<Vec<u8>>) -> impl Stream<Item = Vec<u8>> {
    futures::stream::poll_fn(move |context| channel.poll_recv(context))
}
