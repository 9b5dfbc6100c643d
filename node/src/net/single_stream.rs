//! Multiplexer for libp2p that has only one stream: the connection itself.
//!
//! A real multiplexer would cut each chunk into small frames, copy them, and hide from the sender how much the socket has taken.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::channel::oneshot;
use futures::{AsyncRead, AsyncWrite, FutureExt as _, ready};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};

/// Upgrade of a connection to a [`Muxer`].
#[derive(Clone, Copy)]
pub(super) struct SingleStream;

/// Half of a connection that libp2p keeps. It ends together with its stream.
pub(super) struct Muxer<C> {
    /// Stream, until libp2p has asked for it.
    stream: Option<Stream<C>>,
    is_dialer: bool,
    stream_dropped: oneshot::Receiver<Infallible>,
}

/// Half of a connection that carries the bytes. Reading fails once libp2p has closed the connection.
pub(super) struct Stream<C> {
    connection: C,
    muxer: oneshot::Sender<Infallible>,
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "closed")
}

impl UpgradeInfo for SingleStream {
    type Info = &'static str;
    type InfoIter = [Self::Info; 1];

    fn protocol_info(&self) -> Self::InfoIter {
        ["/baton/single-stream/1"]
    }
}

impl<C> InboundConnectionUpgrade<C> for SingleStream {
    type Output = Muxer<C>;
    type Error = Infallible;
    type Future = Ready<Result<Muxer<C>, Infallible>>;

    fn upgrade_inbound(self, connection: C, _: Self::Info) -> Self::Future {
        ready(Ok(Muxer::new(connection, false)))
    }
}

impl<C> OutboundConnectionUpgrade<C> for SingleStream {
    type Output = Muxer<C>;
    type Error = Infallible;
    type Future = Ready<Result<Muxer<C>, Infallible>>;

    fn upgrade_outbound(self, connection: C, _: Self::Info) -> Self::Future {
        ready(Ok(Muxer::new(connection, true)))
    }
}

impl<C> Muxer<C> {
    fn new(connection: C, is_dialer: bool) -> Self {
        let (muxer, stream_dropped) = oneshot::channel();
        Self { stream: Some(Stream { connection, muxer }), is_dialer, stream_dropped }
    }

    /// Hands out the stream once, as an outgoing one on the dialer and as an incoming one on the listener.
    fn take(&mut self, is_outgoing: bool) -> Poll<io::Result<Stream<C>>> {
        let stream = self.stream.take_if(|_| is_outgoing == self.is_dialer);
        stream.map_or(Poll::Pending, |stream| Poll::Ready(Ok(stream)))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> StreamMuxer for Muxer<C> {
    type Substream = Stream<C>;
    type Error = io::Error;

    fn poll_inbound(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<Stream<C>>> {
        self.get_mut().take(false)
    }

    fn poll_outbound(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<Stream<C>>> {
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
        Poll::Ready(Err(closed()))
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Stream<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if self.muxer.poll_canceled(context).is_ready() {
            return Poll::Ready(Err(closed()));
        }
        // TLS has a long text for a peer that has closed its socket without a word, as all nodes do.
        let plain = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => closed(),
            _ => error,
        };
        Pin::new(&mut self.connection).poll_read(context, buffer).map_err(plain)
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Stream<C> {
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
