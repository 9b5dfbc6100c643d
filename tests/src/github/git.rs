//! Serves git repositories over HTTP, using `git http-backend`.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{Request, Response};

/// Handles a git request for one of the bare repositories below `root`.
pub(super) fn handle(root: &Path, request: &Request) -> Response {
    let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
    let mut git = Command::new("git");
    git.arg("http-backend").env("GIT_PROJECT_ROOT", root).env("GIT_HTTP_EXPORT_ALL", "1");
    git.env("REQUEST_METHOD", request.method()).env("PATH_INFO", path).env("QUERY_STRING", query);
    for (header, variable) in [
        ("content-type", "CONTENT_TYPE"),
        ("content-encoding", "HTTP_CONTENT_ENCODING"),
        ("git-protocol", "GIT_PROTOCOL"),
    ] {
        git.envs(request.header(header).map(|value| (variable, value)));
    }
    let mut git = git.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    git.stdin.take().unwrap().write_all(&request.body).unwrap();
    let mut output = git.wait_with_output().unwrap().stdout;
    let end = output.windows(4).position(|it| it == b"\r\n\r\n").unwrap();
    let body = output.split_off(end + 4);
    let head = String::from_utf8(output).unwrap().trim_end().to_owned();
    (head.strip_prefix("Status: ").map_or_else(|| format!("200 OK\r\n{head}"), str::to_owned), body)
}
