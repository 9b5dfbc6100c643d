//! Lists established TCP connections over netlink (sock_diag(7)).

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags,
};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SockDiagMessage};
use socket2::{Socket, Type};

use crate::kernel::TcpConnection;

/// Buffer size for one response. The kernel uses no more than 32 KiB.
const RESPONSE_BYTES: usize = 32 * 1024;

/// The kernel normally responds within microseconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the connections with this local port, or all for port 0. The kernel filters them, so others
/// cost nothing.
pub fn established_connections(source_port: u16) -> io::Result<Vec<TcpConnection>> {
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let mut kernel = Socket::new(libc::AF_NETLINK.into(), Type::DGRAM, protocol)?;
    kernel.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let (mut connections, mut buffer) = (Vec::new(), vec![0; RESPONSE_BYTES]);
    for (family, any_socket) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
        let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
            family,
            protocol: IPPROTO_TCP,
            extensions: ExtensionFlags::INFO,
            states: StateFlags::ESTABLISHED,
            socket_id: SocketId { source_port, ..any_socket },
        }));
        request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
        request.finalize();
        let mut bytes = vec![0; request.buffer_len()];
        request.serialize(&mut bytes);
        kernel.write_all(&bytes)?;
        let mut unread = &[][..];
        loop {
            if unread.is_empty() {
                let count = kernel.read(&mut buffer)?;
                unread = buffer.get(..count).unwrap_or_default();
            }
            let message = NetlinkMessage::deserialize(unread).map_err(io::Error::other)?;
            unread = unread.get(message.header.length as usize..).unwrap_or_default();
            match message.payload {
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response)) => {
                    connections.extend(connection(&response));
                }
                NetlinkPayload::Done(done) if done.code == 0 => break,
                other => return Err(io::Error::other(format!("sock_diag responds {other:?}"))),
            }
        }
    }
    Ok(connections)
}

/// The offsets are those in `struct tcp_info`. The library's parser rejects the shorter struct of older
/// kernels.
fn connection(response: &InetResponse) -> Option<TcpConnection> {
    let Nla::TcpInfo(info) = response.nlas.iter().find(|it| matches!(it, Nla::TcpInfo(_)))? else {
        return None;
    };
    let milliseconds = |at: usize| Some(u32::from_ne_bytes(*info.get(at..)?.first_chunk()?));
    let is_counted = |at: usize| info.get(at..at + 8).is_some_and(|count| count != [0; 8]);
    let ends = &response.header.socket_id;
    Some(TcpConnection {
        local: (ends.source_address, ends.source_port).into(),
        peer: (ends.destination_address, ends.destination_port).into(),
        sent_ms_ago: milliseconds(44)?,
        received_ms_ago: milliseconds(52)?,
        has_sent: is_counted(120),
        has_received: is_counted(128),
    })
}
