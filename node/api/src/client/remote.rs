//! Connection to a server of the mesh from a machine outside, such as a CI runner.

use std::time::{Duration, SystemTime};

use baton_base::id::NodeId;
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::chain;
use baton_mesh::trust::credential::Signer;
use futures::future::BoxFuture;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{
    Body, BufferedResponse, build_request, connection_lost_error, read_response, start_http,
};
use crate::exit::CommandError;
use crate::routes::{self, ApiRoute};

/// A connection is not used again after this time, because the server closes an idle one after 30
/// seconds. A request that crossed that close could not safely be repeated.
const REUSE_TIMEOUT: Duration = Duration::from_secs(20);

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
#[derive(derive_more::Debug)]
#[debug("RemoteServer({addresses:?})")]
pub struct RemoteServer {
    /// Servers to try, in this order.
    addresses: Vec<String>,
    signer: Signer,
    connect: Connector,
    state: Mutex<ConnectionState>,
}

/// Servers are indexes into the list of addresses.
#[derive(Default)]
struct ConnectionState {
    /// Servers before this one are not tried any more.
    first_server: usize,
    current_server: usize,
    /// Open connection, and when its last request began. The wall clock also counts the time in
    /// which a laptop sleeps.
    idle_connection: Option<(SendRequest<Body>, SystemTime)>,
}

impl RemoteServer {
    /// Takes the servers to try, as `host` or `host:port`. All connections use the key of `signer`.
    pub fn new(servers: &[String], signer: Signer, connect: Connector) -> Self {
        let addresses = servers.iter().map(|server| with_default_port(server)).collect();
        Self { addresses, signer, connect, state: Mutex::default() }
    }

    pub fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Sends a request, on a new connection if necessary.
    pub(super) async fn send(
        &self,
        request: Request<Body>,
    ) -> Result<BufferedResponse, CommandError> {
        let mut state = self.state.lock().await;
        let idle_connection = state.idle_connection.take();
        let mut cached_sender = idle_connection
            .filter(|(_, used_at)| used_at.elapsed().is_ok_and(|idle| idle < REUSE_TIMEOUT))
            .map(|(sender, _)| sender);
        if let Some(sender) = &mut cached_sender
            && sender.ready().await.is_err()
        {
            cached_sender = None;
        }
        let mut sender = match cached_sender {
            Some(sender) => sender,
            None => self.open(&mut state).await?,
        };
        // The server's timer starts when it responds. This process may be paused between that and
        // reading the response, so only the start of the request is a safe bound.
        let used_at = SystemTime::now();
        let response =
            read_response(sender.send_request(request).await.map_err(connection_lost_error)?)
                .await?;
        state.idle_connection = Some((sender, used_at));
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

    /// Stops using the server of the last request. Returns `false` if no other server is left.
    pub async fn skip_current_server(&self) -> bool {
        let mut state = self.state.lock().await;
        let has_next = state.current_server + 1 < self.addresses.len();
        if has_next {
            (state.idle_connection, state.first_server) = (None, state.current_server + 1);
        }
        has_next
    }

    /// Connects to the first server that answers and belongs to the mesh.
    async fn open(&self, state: &mut ConnectionState) -> Result<SendRequest<Body>, CommandError> {
        let mut errors = Vec::new();
        for (index, address) in self.addresses.iter().enumerate().skip(state.first_server) {
            match self.open_to(address).await {
                Ok(sender) => {
                    state.current_server = index;
                    return Ok(sender);
                }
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
