//! Entry point of the daemon: starts the node, its background tasks and its API, and runs them
//! until a signal arrives.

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
use crate::monitor::{Monitor, MonitorState, metrics, query_handler};
use crate::reload::{ConfigLoader, Reloader};
use crate::server::remote::{self, RemoteListenerError};
use crate::server::web_auth::WebAuth;
use crate::server::{ApiServerError, ApiState};
use crate::web::WebUi;
use crate::{http, server, server_list};
use baton_host::config::{Config, MonitoringConfig};
use baton_host::keys::{self, KeyError, KeyFile};
use baton_service::shim::client::ShimCommand;
use tokio_util::task::AbortOnDropHandle;

/// Interval between attempts to create the API socket on a full disk.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Api(#[from] ApiServerError),
    /// The listener for deployments from outside the mesh cannot start.
    #[error(transparent)]
    Remote(#[from] RemoteListenerError),
    /// The port for Prometheus cannot be used.
    #[error("cannot offer metrics on {0}: {1}; set metrics_listen")]
    Metrics(SocketAddr, std::io::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Signals cannot be received, or a thread cannot start.
    #[error("{0}")]
    Signal(#[from] std::io::Error),
}

/// Runs a node until SIGTERM or SIGINT. Services keep running without the daemon, unless the
/// machine is shutting down: then they are drained and stopped first. `load_config` reads the
/// configuration again for a reload.
#[inline(never)] // a plain `async fn` is compiled in the caller's crate, with its level of optimization
pub fn run(
    config: Config,
    load_config: ConfigLoader,
) -> BoxFuture<'static, Result<(), DaemonError>> {
    Box::pin(run_node(config, load_config))
}

async fn run_node(config: Config, load_config: ConfigLoader) -> Result<(), DaemonError> {
    let current_config = Arc::new(config.clone());
    let socket = config.api_socket.clone();
    let (remote_listen, data_dir) = (config.remote_listen, config.data_dir.clone());
    let monitoring = config.monitoring.clone();
    let monitor_state = MonitorState::new(&config);
    let query_handler = query_handler::query_handler(config.clone(), Arc::clone(&monitor_state));
    let (handle, node) = driver::start(config, ShimCommand::default(), query_handler).await?;
    let monitor = Monitor::start(handle.clone(), monitor_state, &current_config);
    tokio::spawn(crate::local_nginx::run(handle.clone(), Arc::clone(&current_config)));
    tokio::spawn(crate::outdated_sites::report(handle.clone(), Arc::clone(&current_config)));
    let reloader = Reloader { load_config, current_config, node: handle.clone() };
    tokio::spawn(reloader.clone().watch_definitions());
    let api_state = ApiState { monitor, web_auth: WebAuth::default(), reloader };
    serve_web_and_metrics(&api_state, monitoring).await?;
    tokio::task::spawn_blocking(baton_source::checkouts::delete_abandoned);
    server_list::start(handle.clone(), socket.clone())?;
    crate::haproxy_cookies::start(&handle);
    crate::domains::start(handle.clone())?;
    let api = serve_api(socket, api_state);
    if let Some(address) = remote_listen {
        let key = keys::load_or_create(&data_dir, KeyFile::Node)?;
        let remote = remote::serve(address, key.seed(), handle.clone()).await?;
        tokio::spawn(remote);
    }
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let shutdown_signal = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        handle.stop_services_at_shutdown().await;
    };
    // In a task of its own, each message wakes only the node's loop, and not all that waits beside it.
    let node = AbortOnDropHandle::new(tokio::spawn(node));
    tokio::select! {
        result = node => Ok(result.map_err(std::io::Error::from)??),
        result = api => result.map_err(DaemonError::from),
        () = shutdown_signal => Ok(()),
    }
}

/// Serves the API, and retries while the disk is full. The socket needs an inode, but the node must
/// keep answering the balancer even if none is left.
async fn serve_api(socket: PathBuf, api_state: ApiState) -> Result<(), ApiServerError> {
    let mut has_logged_error = false;
    loop {
        match server::serve(socket.clone(), api_state.clone()) {
            Err(error) if error.is_disk_full() => {
                if !std::mem::replace(&mut has_logged_error, true) {
                    tracing::error!(%error, "the disk has no room or no inodes left, and commands work again when it has");
                }
                tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
            }
            api => return api?.await,
        }
    }
}

async fn serve_web_and_metrics(
    ApiState { monitor, web_auth: access, .. }: &ApiState,
    config: MonitoringConfig,
) -> Result<(), DaemonError> {
    let metrics = Router::new().route("/metrics", get(metrics::scrape)).with_state(monitor.clone());
    if let Some(address) = config.metrics_listen {
        let bind_result = TcpListener::bind(address).await;
        let listener = bind_result.map_err(|error| DaemonError::Metrics(address, error))?;
        tokio::spawn(http::serve(listener, metrics.clone()));
    }
    let Some(address) = config.web_listen else { return Ok(()) };
    // The web page is on by default, so another process on its port must not keep the daemon from
    // starting.
    if let Some(listener) = access.bind(address).await {
        let web_ui = WebUi::new(Arc::new(monitor.clone()), access.clone(), config.web_names)
            .with_sign_in_required(config.web_sign_in);
        tokio::spawn(web_ui.serve(listener, metrics));
    }
    Ok(())
}
