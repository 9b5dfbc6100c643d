//! Terminates TLS in front of a fake server that speaks plain HTTP. Clients connect to it directly,
//! or use it as their HTTPS proxy.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::binaries::run;

/// Python server that exits when its standard input closes, so it does not outlive a killed test.
/// As a proxy, it connects only to the fake server.
const SERVER: &str = r#"
import socket, ssl, sys, threading
tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
tls.load_cert_chain('certificate', 'key')
listener = socket.create_server((sys.argv[1], int(sys.argv[2])))
def head(client):
    text = b''
    while not text.endswith(b'\r\n\r\n') and (byte := client.recv(1)):
        text += byte
    return text
def serve(client):
    if client.recv(1, socket.MSG_PEEK) == b'C':
        head(client)
        client.sendall(b'HTTP/1.1 200 OK\r\n\r\n')
    with tls.wrap_socket(client, server_side=True) as client, socket.create_connection(sys.argv[3].split(':')) as server:
        request = head(client)
        length = int(request.lower().partition(b'content-length:')[2].split(b'\r')[0] or 0)
        server.sendall(request + client.makefile('rb').read(length))
        while piece := server.recv(65536):
            client.sendall(piece)
def accept():
    while True:
        threading.Thread(target=serve, args=[listener.accept()[0]], daemon=True).start()
threading.Thread(target=accept, daemon=True).start()
print(listener.getsockname()[1], flush=True)
sys.stdin.read()
"#;

pub struct TlsProxy {
    pub port: u16,
    directory: TempDir,
    process: Child,
}

/// Writes the files `key` and `certificate` for a host.
pub fn make_certificate(host: &str, directory: &Path) {
    let mut openssl = Command::new("openssl");
    openssl.args("req -x509 -newkey ed25519 -nodes -keyout key -out certificate".split(' '));
    openssl.args([
        "-subj",
        &format!("/CN={host}"),
        "-addext",
        &format!("subjectAltName=DNS:{host}"),
    ]);
    run(openssl.args(["-addext", "basicConstraints=CA:FALSE"]).current_dir(directory))
        .assert_code(0);
}

impl TlsProxy {
    /// Listens on `listen` with a self-signed certificate for `host`, and forwards each request to
    /// the address `upstream`.
    pub fn start(host: &str, listen: SocketAddr, upstream: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        make_certificate(host, directory.path());
        let mut python = Command::new("python3");
        python
            .args(["-c", SERVER, &listen.ip().to_string(), &listen.port().to_string(), upstream])
            .current_dir(&directory);
        let mut process = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let port = BufReader::new(process.stdout.take().unwrap()).lines().next();
        Self {
            port: port.expect("the server starts").unwrap().parse().unwrap(),
            directory,
            process,
        }
    }

    pub fn certificate(&self) -> PathBuf {
        self.directory.path().join("certificate")
    }
}

impl Drop for TlsProxy {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.process.wait();
    }
}
