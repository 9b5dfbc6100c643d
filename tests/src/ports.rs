//! Allocates ports for the services and nodes under test, without conflicts between test processes.

use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Mutex;

/// Start of the port range. The range lies below the kernel's ephemeral ports (32768 and up by
/// default), so no outgoing connection can take a port between its allocation and its use. It also
/// lies below the ports of `baton demo`, which ignores the reservations made here.
const FIRST_PORT: u16 = 10_000;
const PORT_COUNT: u16 = 10_000;

/// Returns a port of this host on which nobody listens. No other call returns it while this process
/// lives, not even in another process.
pub fn free_port() -> u16 {
    static CLAIMS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());
    let mut claims = CLAIMS.lock().unwrap();
    let start = usize::try_from(std::process::id()).unwrap() * 97 + claims.len();
    for offset in 0..usize::from(PORT_COUNT) {
        let port = FIRST_PORT + u16::try_from((start + offset) % usize::from(PORT_COUNT)).unwrap();
        let Some(claim) = claim(port) else { continue };
        claims.push(claim);
        if TcpListener::bind(("0.0.0.0", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port left");
}

/// Reserves a port by binding an abstract socket. The kernel releases the name when this process
/// exits for any reason.
fn claim(port: u16) -> Option<UnixListener> {
    let name = SocketAddr::from_abstract_name(format!("baton-tests-port-{port}")).unwrap();
    UnixListener::bind_addr(&name).ok()
}
