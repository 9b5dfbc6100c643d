//! Client for a node's API. It starts no process for a request, so it is fast enough to watch a
//! rollout.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests `path` from the API on `socket`. Returns `None` unless the response is JSON with
/// status 200.
pub fn get(socket: &Path, path: &str) -> Option<Value> {
    let mut stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nhost: baton\r\n\r\n").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.contains(" 200 ").then(|| serde_json::from_str(body).ok())?
}
