//! Minimal HTTP/1.1 client. An HTTP library would retry, and so hide the failures that this crate
//! counts, such as a closed connection.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;

pub(crate) type Connection = BufReader<TcpStream>;

/// Maximum size of a response body, or of one of its chunks.
const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

pub struct RawResponse {
    pub status: u16,
    /// Decoded, without the chunk framing.
    pub body: Vec<u8>,
    /// Whether the server sent `Connection: close`.
    pub closes_connection: bool,
}

/// Returns whether an idle connection is still open. A closed connection is readable (end of file),
/// and so is one with stray bytes.
pub(crate) fn is_open(stream: &TcpStream) -> bool {
    let peek = || {
        stream.set_nonblocking(true)?;
        let peeked = stream.peek(&mut [0]);
        stream.set_nonblocking(false)?;
        peeked
    };
    peek().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Returns whether the error means that the connection was closed before any byte of the response
/// arrived.
pub fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn invalid_data(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.to_owned())
}

/// Sends a request and reads its response. An incomplete response is an error.
pub fn exchange(
    connection: &mut BufReader<impl Read + Write>,
    request: &[u8],
) -> io::Result<RawResponse> {
    connection.get_mut().write_all(request)?;
    let mut line = String::new();
    if connection.read_line(&mut line)? == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed without an answer"));
    }
    let status = line.split(' ').nth(1).and_then(|it| it.parse().ok());
    let status = status.ok_or_else(|| invalid_data("an answer without a status"))?;
    let (mut length, mut chunked, mut has_close_header) = (0, false, false);
    loop {
        line.clear();
        if connection.read_line(&mut line)? == 0 {
            return Err(invalid_data("closed within the head"));
        }
        let header = line.trim().to_ascii_lowercase();
        match header.split_once(':').map(|(name, value)| (name, value.trim())) {
            None => break,
            Some(("content-length", value)) => {
                length = value.parse().map_err(|_| invalid_data("a length that is no number"))?;
            }
            Some(("transfer-encoding", value)) => chunked = value == "chunked",
            Some(("connection", value)) => has_close_header = value == "close",
            Some(_) => {}
        }
    }
    let body = if chunked { read_chunks(connection)? } else { read_body(connection, length)? };
    Ok(RawResponse { status, body, closes_connection: has_close_header })
}

fn read_body(connection: &mut impl Read, length: usize) -> io::Result<Vec<u8>> {
    if length > BODY_BYTES_MAX {
        return Err(invalid_data("a body that is too large"));
    }
    let mut body = vec![0; length];
    connection.read_exact(&mut body).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => invalid_data("closed within the body"),
        _ => error,
    })?;
    Ok(body)
}

/// Reads a chunked body (RFC 9112, section 7.1). The last chunk is empty.
fn read_chunks(connection: &mut BufReader<impl Read>) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        connection.read_line(&mut line)?;
        let length =
            usize::from_str_radix(line.trim(), 16).map_err(|_| invalid_data("no chunk"))?;
        body.extend(read_body(connection, length)?);
        read_body(connection, "\r\n".len())?;
        if length == 0 {
            return Ok(body);
        }
    }
}
