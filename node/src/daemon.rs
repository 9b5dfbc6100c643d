//! Daemon: a node with its API, until a signal ends it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::driver::{self, NodeError};
use crate::monitor::{Board, Monitor, metrics, queries};
use crate::reload::{Load, Reloader};
use crate::server::access::{self, Access};
use crate::server::remote::{self, RemoteError};
use crate::server::{ApiError, Served};
use crate::web::Site;
use crate::{http, listing, server};
use baton_host::config::{Config, MonitoringConfig};
use baton_host::keys::{self, KeyError, KeyFile};
use baton_service::shim::exec::ShimProgram;

/// Pause between two attempts to make the API's socket on a full disk.
const ROOM_SOUGHT_EVERY: Duration = Duration::from_secs(1);

/// Reason why the daemon has ended.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The node cannot run.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The API has failed.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// Deployments from outside the mesh cannot be accepted.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// The port for Prometheus cannot be used.
    #[error("cannot offer metrics on {0}: {1}; set metrics_listen")]
    Metrics(SocketAddr, std::io::Error),
    /// The key of the node cannot be read.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Signals cannot be received, or a thread cannot start.
    #[error("{0}")]
    Signal(#[from] std::io::Error),
}

/// Runs a node until SIGTERM or SIGINT. Services go on without it, unless the machine is shutting down: then
/// they are drained and stopped first. `load` reads the configuration anew.
///
/// # Errors
/// See [`DaemonError`].
#[inline(never)] // a plain `async fn` is compiled in the caller's crate, with its level of optimization
pub fn run(config: Config, load: Load) -> BoxFuture<'static, Result<(), DaemonError>> {
    Box::pin(run_node(config, load))
}

async fn run_node(mut config: Config, load: Load) -> Result<(), DaemonError> {
    config.monitoring.web_sign_in = Some(
        config.monitoring.web_sign_in.unwrap_or(access::is_new_installation(&config.data_dir)),
    );
    let present = Arc::new(config.clone());
    let socket = config.api_socket.clone();
    let (remote_listen, data_dir) = (config.remote_listen, config.data_dir.clone());
    let monitoring = config.monitoring.clone();
    let board = Board::new(&config);
    let answerer = queries::answerer(config.clone(), Arc::clone(&board));
    let (handle, node) = driver::start(config, ShimProgram::default(), answerer).await?;
    let monitor = Monitor::start(handle.clone(), board, &present);
    tokio::spawn(crate::own_nginx::follow(handle.clone(), Arc::clone(&present)));
    tokio::spawn(crate::old_sites::report(handle.clone(), Arc::clone(&present)));
    let reloader = Reloader { load, present, node: handle.clone() };
    tokio::spawn(reloader.clone().follow_definitions());
    let served = Served { monitor, access: Access::default(), reloader };
    serve_page_and_metrics(&served, monitoring).await?;
    tokio::task::spawn_blocking(baton_source::checkouts::delete_abandoned);
    listing::start(handle.clone(), socket.clone())?;
    crate::domains::start(handle.clone())?;
    let api = serve_api(socket, served);
    if let Some(address) = remote_listen {
        let key = keys::load_or_create(&data_dir, KeyFile::Node)?;
        let remote = remote::serve(address, key.seed(), &data_dir, handle.clone()).await?;
        tokio::spawn(remote);
    }
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let asked_to_end = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        handle.end_services_at_shutdown().await;
    };
    tokio::select! {
        result = node => result.map_err(DaemonError::from),
        result = api => result.map_err(DaemonError::from),
        () = asked_to_end => Ok(()),
    }
}

/// Serves the API. Its socket needs an inode, and without one the node must still answer the balancer.
async fn serve_api(socket: PathBuf, served: Served) -> Result<(), ApiError> {
    let mut told = false;
    loop {
        match server::serve(socket.clone(), served.clone()) {
            Err(error) if error.is_for_lack_of_room() => {
                if !std::mem::replace(&mut told, true) {
                    tracing::error!(%error, "the disk has no room or no inodes left, and commands work again when it has");
                }
                tokio::time::sleep(ROOM_SOUGHT_EVERY).await;
            }
            api => return api?.await,
        }
    }
}

async fn serve_page_and_metrics(
    Served { monitor, access, .. }: &Served,
    config: MonitoringConfig,
) -> Result<(), DaemonError> {
    let metrics = Router::new().route("/metrics", get(metrics::scrape)).with_state(monitor.clone());
    if let Some(address) = config.metrics_listen {
        let bound = TcpListener::bind(address).await;
        let listener = bound.map_err(|error| DaemonError::Metrics(address, error))?;
        tokio::spawn(http::serve(listener, metrics.clone()));
    }
    let Some(address) = config.web_listen else { return Ok(()) };
    // The page is on by default, so another program on its port must not keep the daemon from starting.
    if let Some(listener) = access.bind(address).await {
        let site = Site::new(Arc::new(monitor.clone()), access.clone(), config.web_names)
            .needing_sign_in(config.web_sign_in == Some(true));
        tokio::spawn(site.serve(listener, metrics));
    }
    Ok(())
}
