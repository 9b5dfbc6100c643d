//! Carries an upload over the standard input and output of `baton receive`, which a laptop runs on a
//! server through ssh.
//!
//! After a greeting, each request is prefixed with its length. Each response is a line of JSON with
//! a prefix, because the login shell may print other lines.

use std::io::{self, BufRead, Read, Write};

use baton_api::exit::CommandError;
use baton_api::upload::{
    OUTDATED_CLIENT, REQUEST_BYTES_MAX, UploadRequest, UploadResponse, with_length,
};
use tokio::sync::mpsc;

use crate::receiver::{UploadReceiver, failure};

/// First bytes that the client sends.
pub const GREETING: &[u8; 15] = b"baton upload 2\n";

const RESPONSE_PREFIX: &str = "baton responds ";

/// Limit on a response, together with what the login shell's startup files print before it.
const OUTPUT_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Sends requests, and reads the response to the last one. It blocks on the two streams.
///
/// # Errors
/// The server has ended without a response. Its standard error says why.
pub async fn exchange(
    server: &mut impl Write,
    responses: &mut impl BufRead,
    mut requests: mpsc::Receiver<Vec<u8>>,
) -> io::Result<UploadResponse> {
    // A server with a full disk responds early and exits, so its output is read even after a failed
    // write.
    while let Some(request) = requests.recv().await {
        if server.write_all(&with_length(&request)).is_err() {
            break;
        }
    }
    drop(requests);
    // The server responds to this empty message. So it also does if the requests have ended early.
    let _ = server.write_all(&with_length(&[])).and_then(|()| server.flush());
    Ok(serde_json::from_slice(&read_line(responses, RESPONSE_PREFIX)?)?)
}

/// Skips lines until one has this prefix, and returns the rest of that line.
fn read_line(responses: &mut impl BufRead, prefix: &str) -> io::Result<Vec<u8>> {
    let mut lines = responses.take(OUTPUT_BYTES_MAX).split(b'\n').map_while(Result::ok);
    let rest = lines.find_map(|line| line.strip_prefix(prefix.as_bytes()).map(<[u8]>::to_vec));
    Ok(rest.ok_or(io::ErrorKind::UnexpectedEof)?)
}

/// Serves requests until the input ends. Does blocking I/O.
///
/// # Errors
/// The input is truncated or malformed, or the disk fails.
pub fn serve(
    receiver: &UploadReceiver,
    mut input: impl BufRead,
    mut output: impl Write,
) -> Result<(), CommandError> {
    if read_exact(&mut input, GREETING.len()).map_err(failure)? != GREETING {
        return Err(failure(OUTDATED_CLIENT));
    }
    let mut response = None;
    while !input.fill_buf().map_err(failure)?.is_empty() {
        let request = read_request(&mut input)?;
        if let (Some(request), None | Some(UploadResponse::Stored)) = (&request, &response) {
            response = Some(receiver.handle(request)?);
        }
        let is_disk_full = matches!(response, Some(UploadResponse::DiskFull(_)));
        if request.is_none() || is_disk_full {
            let response = response.take().unwrap_or(UploadResponse::Incomplete);
            let json = serde_json::to_string(&response).map_err(failure)?;
            writeln!(output, "\n{RESPONSE_PREFIX}{json}")
                .and_then(|()| output.flush())
                .map_err(failure)?;
        }
        if is_disk_full {
            break;
        }
    }
    Ok(())
}

/// Returns the next request, or `None` for the empty message.
fn read_request(input: &mut impl Read) -> Result<Option<UploadRequest>, CommandError> {
    let mut length = [0; size_of::<u32>()];
    input.read_exact(&mut length).map_err(failure)?;
    match u32::from_le_bytes(length) as usize {
        0 => Ok(None),
        length @ ..=REQUEST_BYTES_MAX => {
            UploadReceiver::decode_request(&read_exact(input, length).map_err(failure)?).map(Some)
        }
        _ => Err(failure("a request is too large")),
    }
}

fn read_exact(input: &mut impl Read, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes).map(|()| bytes)
}
