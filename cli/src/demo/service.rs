//! `baton demo-service`: the service that the demo rolls out. It serves the files of its release.

use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

/// Maximum size of a served file. The demo reads each file into memory instead of streaming it.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// File that holds the release's version.
pub const VERSION_FILE: &str = "VERSION";

/// Arguments of `baton demo-service`.
#[derive(clap::Args, Debug)]
pub struct Arguments {
    /// Address to listen on
    #[arg(long)]
    listen: SocketAddr,
    /// Never become ready
    #[arg(long)]
    bad: bool,
}

#[derive(Clone)]
struct AppState {
    root: Arc<PathBuf>,
    version: Arc<str>,
    bad: bool,
}

/// Serves the working directory until SIGTERM, then finishes open requests.
pub async fn run(args: Arguments) -> ExitCode {
    match serve(args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("demo-service: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn serve(args: Arguments) -> std::io::Result<()> {
    let version = std::fs::read_to_string(VERSION_FILE)?;
    let root = Arc::new(std::env::current_dir()?);
    let state = AppState { root, version: version.trim().into(), bad: args.bad };
    let mut sigterm = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(args.listen).await?;
    let app = Router::new().route("/ready", get(ready)).fallback(serve_file).with_state(state);
    let shutdown = async move { sigterm.recv().await.unwrap_or_default() };
    axum::serve(listener, app).with_graceful_shutdown(shutdown).await
}

async fn ready(State(state): State<AppState>) -> impl IntoResponse {
    if state.bad {
        let message = format!("{} is broken on purpose", state.version);
        return (StatusCode::SERVICE_UNAVAILABLE, message);
    }
    (StatusCode::OK, state.version.to_string())
}

async fn serve_file(State(state): State<AppState>, uri: Uri) -> Result<Vec<u8>, StatusCode> {
    let path = relative_path(uri.path()).ok_or(StatusCode::BAD_REQUEST)?;
    let path = state.root.join(path);
    let metadata = tokio::fs::metadata(&path).await.map_err(|_| StatusCode::NOT_FOUND)?;
    if !metadata.is_file() {
        return Err(StatusCode::NOT_FOUND);
    }
    if metadata.len() > FILE_BYTES_MAX {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    tokio::fs::read(path).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

/// Converts a request path to a relative file path. Returns `None` if it could escape the release's
/// directory.
fn relative_path(path: &str) -> Option<&Path> {
    let path = Path::new(path.trim_start_matches('/'));
    let stays_inside = path.components().all(|part| matches!(part, Component::Normal(_)));
    stays_inside.then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_traversal_is_rejected() {
        assert_eq!(relative_path("/a/b.txt"), Some(Path::new("a/b.txt")));
        assert_eq!(relative_path("//etc/passwd"), Some(Path::new("etc/passwd")));
        assert_eq!(relative_path("/../etc/passwd"), None);
        assert_eq!(relative_path("/a/../../b"), None);
    }
}
