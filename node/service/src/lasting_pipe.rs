//! A pipe for the output of a command, which keeps a reader when the daemon stops reading or ends.
//!
//! A program that a hook has started in the background inherits the hook's output. Without a reader,
//! its next line would kill it with SIGPIPE.

use std::io::{self, PipeWriter};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use baton_host::executable;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::unix::pipe;
use tokio::process::Command;

/// Waits for the end of the pipe on descriptor 1, and then copies its input to the daemon's log. If
/// that log ends with the daemon, the rest is discarded.
const STANDBY_SCRIPT: &str = "read _ <&1; cat >&2; exec cat >/dev/null";

pub(crate) struct LastingPipe {
    pub(crate) reader: HandoverReader,
    pub(crate) writer: PipeWriter,
}

/// The daemon's end. Once it is dropped, a standby process reads on, until the last writer is gone.
pub(crate) struct HandoverReader {
    receiver: pipe::Receiver,
    _handover: PipeWriter,
}

impl LastingPipe {
    pub(crate) fn open() -> io::Result<Self> {
        let ((input, writer), (handover_signal, handover)) = (io::pipe()?, io::pipe()?);
        // A duplicate of the descriptor would make the reads of `cat` non-blocking, too.
        let path = format!("/proc/self/fd/{}", input.as_raw_fd());
        let receiver = pipe::OpenOptions::new().open_receiver(path)?;
        Command::new("/bin/sh")
            .args(["-c", STANDBY_SCRIPT])
            .current_dir("/")
            .env_clear()
            .envs(executable::environment())
            .process_group(0)
            .stdin(input)
            .stdout(handover_signal)
            .spawn()?;
        Ok(Self { reader: HandoverReader { receiver, _handover: handover }, writer })
    }
}

impl AsyncRead for HandoverReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.receiver).poll_read(context, buffer)
    }
}
