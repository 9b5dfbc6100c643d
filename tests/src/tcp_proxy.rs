//! A TCP proxy on the loopback interface that stands for a distant or unreliable link. It needs no
//! delay in the kernel, which many machines lack.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const SEGMENT_BYTES: usize = 16 * 1024;

/// Segments in flight in each direction, like a TCP window of 16 MiB.
const WINDOW_SEGMENTS: usize = 1024;

/// A proxy takes this many connections, and then stops listening.
const CONNECTIONS_MAX: usize = 100;

/// Properties of the link, in each direction.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkShape {
    pub round_trip: Duration,
    pub mbit: Option<f64>,
    /// Number of bytes after which each connection is cut.
    pub cut_after: Option<u64>,
}

#[derive(Debug)]
pub struct TcpProxy {
    pub address: SocketAddr,
    uploaded_bytes: Arc<AtomicU64>,
}

impl TcpProxy {
    pub fn start(server: SocketAddr, shape: LinkShape) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy =
            Self { address: listener.local_addr().unwrap(), uploaded_bytes: Arc::default() };
        let uploaded_bytes = Arc::clone(&proxy.uploaded_bytes);
        thread::spawn(move || {
            for client in listener.incoming().take(CONNECTIONS_MAX).flatten() {
                let Ok(server) = TcpStream::connect(server) else { continue };
                forward(&client, &server, shape, Arc::clone(&uploaded_bytes));
                forward(&server, &client, shape, Arc::default());
            }
        });
        proxy
    }

    /// Returns the bytes that clients have sent since the last call.
    pub fn take_uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.swap(0, Ordering::Relaxed)
    }
}

/// Starts two threads that forward one direction: one reads at the link's rate, and one writes
/// after its delay.
fn forward(from: &TcpStream, to: &TcpStream, shape: LinkShape, total_bytes: Arc<AtomicU64>) {
    let (from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    to.set_nodelay(true).unwrap();
    let (queue, segments) = mpsc::sync_channel::<(Instant, Vec<u8>)>(WINDOW_SEGMENTS);
    thread::spawn(move || {
        let (mut from, mut free_at) =
            (from.take(shape.cut_after.unwrap_or(u64::MAX)), Instant::now());
        let mut buffer = [0; SEGMENT_BYTES];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            total_bytes.fetch_add(len as u64, Ordering::Relaxed);
            let seconds = shape.mbit.map_or(0.0, |mbit| len as f64 * 8.0 / (mbit * 1e6));
            free_at = free_at.max(Instant::now()) + Duration::from_secs_f64(seconds);
            if queue.send((free_at + shape.round_trip / 2, buffer[..len].to_vec())).is_err() {
                return;
            }
            // The link has a buffer of 50 ms.
            thread::sleep(
                free_at.saturating_duration_since(Instant::now() + Duration::from_millis(50)),
            );
        }
    });
    thread::spawn(move || {
        let _: io::Result<()> = segments.iter().try_for_each(|(arrives_at, bytes)| {
            thread::sleep(arrives_at.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}
