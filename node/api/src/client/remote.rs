//! Connection to a server of the mesh from a machine outside, such as a CI runner.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use baton_base::id::NodeId;
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::chain;
use baton_mesh::trust::credential::Signer;
use futures::future::BoxFuture;
use futures::{TryStreamExt as _, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::Request;
use hyper::body::{Bytes, Frame};
use hyper::client::conn::http1::SendRequest;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{
    Body, BufferedResponse, build_request, connection_lost_error, read_response, start_http,
};
use crate::exit::CommandError;
use crate::routes::{self, ApiRoute, FileBody};

const UPLOAD_BUFFER_BYTES: usize = 64 * 1024;

/// Must exceed 15 seconds, which is how long a command takes to fail in a mesh without a quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Default port for deployments from outside.
pub const REMOTE_PORT: u16 = 7402;

/// Encrypted connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Connects to a server (`host:port`) with a signing key, and returns the server's authenticated id
/// and the stream. The function is passed in so that this crate does not depend on libp2p.
pub type Connector = for<'a> fn(
    &'a str,
    &'a Signer,
) -> BoxFuture<'a, Result<(NodeId, Box<dyn Stream>), CommandError>>;

/// Server through which a machine outside the mesh deploys.
pub struct RemoteServer {
    /// Servers to try, in this order.
    addresses: Vec<String>,
    signer: Signer,
    connect: Connector,
    connection: Mutex<Option<SendRequest<Body>>>,
}

impl RemoteServer {
    /// Takes the servers to try, as `host` or `host:port`. All connections use the key of `signer`.
    pub fn new(servers: &[String], signer: Signer, connect: Connector) -> Self {
        let addresses = servers.iter().map(|server| with_default_port(server)).collect();
        Self { addresses, signer, connect, connection: Mutex::default() }
    }

    pub fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Sends a request, on a new connection if necessary.
    async fn send(&self, request: Request<Body>) -> Result<BufferedResponse, CommandError> {
        let mut connection = self.connection.lock().await;
        let mut cached_sender = connection.take();
        if let Some(sender) = &mut cached_sender
            && sender.ready().await.is_err()
        {
            cached_sender = None;
        }
        let mut sender = match cached_sender {
            Some(sender) => sender,
            None => self.open().await?,
        };
        let response =
            read_response(sender.send_request(request).await.map_err(connection_lost_error)?)
                .await?;
        *connection = Some(sender);
        Ok(response)
    }

    /// Like [`Self::send`], with a timeout. For requests that a server handles quickly.
    pub(super) async fn send_with_timeout(
        &self,
        request: Request<Body>,
    ) -> Result<BufferedResponse, CommandError> {
        let response = timeout(RESPONSE_TIMEOUT, self.send(request)).await;
        response.unwrap_or_else(|_| Err(CommandError::error("the server does not answer any more")))
    }

    /// Sends a file as the body of a POST request. Calls `progress` with the bytes sent so far and
    /// the file size.
    pub async fn send_file<A>(
        &self,
        route: ApiRoute<FileBody, A>,
        file: &Path,
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<A, CommandError> {
        let open_result = File::open(file).await;
        let open_file = open_result
            .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))?;
        let length = open_file.metadata().await.map_err(CommandError::error)?.len();
        let pieces = stream::try_unfold(open_file, async |mut file| {
            let mut piece = vec![0; UPLOAD_BUFFER_BYTES];
            let count = file.read(&mut piece).await?;
            piece.truncate(count);
            Ok((count > 0).then(|| (Bytes::from(piece), file)))
        });
        let mut sent_bytes = 0;
        let pieces = pieces.map_ok(move |piece| {
            sent_bytes += piece.len() as u64;
            progress(sent_bytes, length);
            Frame::data(piece)
        });
        let request = Request::builder()
            .method(route.method)
            .uri(route.path)
            .header("host", "baton")
            .header("content-length", length)
            .body(BodyExt::boxed(StreamBody::new(pieces)))
            .map_err(CommandError::error)?;
        self.send(request).await?.decode(route.decode)
    }

    /// Connects to the first server that answers and belongs to the mesh.
    async fn open(&self) -> Result<SendRequest<Body>, CommandError> {
        let mut errors = Vec::new();
        for address in &self.addresses {
            match self.open_to(address).await {
                Ok(sender) => return Ok(sender),
                Err(error) => errors.push(error.message),
            }
        }
        Err(CommandError::error(errors.join("\n")))
    }

    async fn open_to(&self, address: &str) -> Result<SendRequest<Body>, CommandError> {
        let (node, stream) = (self.connect)(address, &self.signer).await?;
        let mut sender = start_http(stream).await?;
        let ApiRoute { method, path, decode, .. } = routes::member();
        let request = build_request(method, path, Bytes::new())?;
        let response =
            read_response(sender.send_request(request).await.map_err(connection_lost_error)?)
                .await?;
        let certificate: NodeCertificate = response.decode(decode).map_err(|error| {
            CommandError { message: format!("{address}: {}", error.message), ..error }
        })?;
        // Without this check, a man in the middle could receive the release.
        let mesh = self.signer.credential().mesh;
        let is_member = certificate.node == node && chain::verify(mesh, &certificate).is_ok();
        match is_member {
            true => Ok(sender),
            false => Err(CommandError::error(format!(
                "{address} does not belong to the mesh of the key in BATON_KEY; nothing was sent to it"
            ))),
        }
    }
}

/// Appends the default port unless `server` has a port.
fn with_default_port(server: &str) -> String {
    // More than one colon means an IPv6 address, which needs brackets in front of a port.
    match server.matches(':').count() {
        0 => format!("{server}:{REMOTE_PORT}"),
        1 => server.to_owned(),
        _ if server.ends_with(']') => format!("{server}:{REMOTE_PORT}"),
        _ if server.starts_with('[') => server.to_owned(),
        _ => format!("[{server}]:{REMOTE_PORT}"),
    }
}

impl fmt::Debug for RemoteServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemoteServer").field(&self.addresses).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_a_port_gets_the_default_one() {
        let hosts = ["web1", "web1:80", "10.0.0.1", "2001:db8::1", "[2001:db8::1]", "[::1]:80"];
        let expected = [
            "web1:7402",
            "web1:80",
            "10.0.0.1:7402",
            "[2001:db8::1]:7402",
            "[2001:db8::1]:7402",
            "[::1]:80",
        ];
        assert_eq!(hosts.map(with_default_port), expected);
    }
}
