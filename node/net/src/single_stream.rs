//! A libp2p multiplexer with only one stream: the connection itself.
//!
//! A real multiplexer would cut each chunk into small frames, copy them, and hide from the sender
//! how much the socket has accepted.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::channel::oneshot;
use futures::{AsyncRead, AsyncWrite, FutureExt as _, ready};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::tcp::tokio::TcpStream;
use libp2p::tls::TlsStream;

use super::socket;

/// Encrypted connection.
type Connection = TlsStream<TcpStream>;

/// Maximum size of a TLS record on the wire (RFC 8446, section 5.2). This many bytes may have been
/// read from the socket, and not be decrypted yet.
const RECORD_BYTES_MAX: usize = 5 + 16 * 1024 + 256;

/// Maximum number of bytes that accumulate in a socket before its reader is woken.
const LOW_WATER_BYTES_MAX: usize = 256 * 1024;

/// The part of a connection that libp2p keeps. It closes when its [`Stream`] is dropped.
pub(super) struct SingleStreamMuxer {
    /// Stream, until libp2p has asked for it.
    stream: Option<Stream>,
    is_dialer: bool,
    stream_dropped: oneshot::Receiver<Infallible>,
}

/// The part of a connection that carries the bytes. Reading fails once libp2p has closed the
/// connection.
///
/// A read buffer must not be larger than the bytes that are certain to arrive, because the reader
/// is not woken for a small part of it.
pub(super) struct Stream {
    connection: Connection,
    /// Never sent on. Each side detects through this channel that the other is gone.
    muxer_signal: oneshot::Sender<Infallible>,
    /// Bytes that must be in the socket before the kernel wakes the reader.
    low_water_bytes: usize,
}

fn closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "closed")
}

impl SingleStreamMuxer {
    pub(super) fn new(connection: Connection, is_dialer: bool) -> Self {
        let (muxer_signal, stream_dropped) = oneshot::channel();
        Self {
            stream: Some(Stream { connection, muxer_signal, low_water_bytes: 1 }),
            is_dialer,
            stream_dropped,
        }
    }

    /// Hands out the stream once, as an outgoing one on the dialer and as an incoming one on the
    /// listener.
    fn take(&mut self, is_outgoing: bool) -> Poll<io::Result<Stream>> {
        let stream = self.stream.take_if(|_| is_outgoing == self.is_dialer);
        stream.map_or(Poll::Pending, |stream| Poll::Ready(Ok(stream)))
    }
}

impl StreamMuxer for SingleStreamMuxer {
    type Substream = Stream;
    type Error = io::Error;

    fn poll_inbound(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<Stream>> {
        self.get_mut().take(false)
    }

    fn poll_outbound(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<Stream>> {
        self.get_mut().take(true)
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_dropped.close();
        Poll::Ready(Ok(()))
    }

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<StreamMuxerEvent>> {
        let _ = ready!(self.stream_dropped.poll_unpin(context));
        Poll::Ready(Err(closed_error()))
    }
}

impl Stream {
    /// Lets the reader sleep until most of the bytes that it wants have arrived. On a slow link, it
    /// would otherwise wake for each packet, which costs more than decrypting, hashing and writing
    /// the chunk.
    fn set_low_water(&mut self, requested: usize) {
        let guaranteed_bytes =
            requested.saturating_sub(RECORD_BYTES_MAX).clamp(1, LOW_WATER_BYTES_MAX);
        if std::mem::replace(&mut self.low_water_bytes, guaranteed_bytes) != guaranteed_bytes {
            socket::set_receive_low_water(&self.connection.get_ref().0.0, guaranteed_bytes);
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if self.muxer_signal.poll_canceled(context).is_ready() {
            return Poll::Ready(Err(closed_error()));
        }
        // TLS has a long error message for a peer that closes its socket without `close_notify`,
        // which all nodes do.
        let shorten_error = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => closed_error(),
            _ => error,
        };
        let read = Pin::new(&mut self.connection).poll_read(context, buffer).map_err(shorten_error);
        if read.is_pending() {
            self.set_low_water(buffer.len());
        }
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_close(context)
    }
}
