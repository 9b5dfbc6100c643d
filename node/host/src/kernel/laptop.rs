//! Stand-ins for the system calls in `linux.rs`, for a laptop: a machine that runs only the command
//! line. See `linux.rs` for their documentation.
//!
//! A laptop packs releases in a temporary store, which needs neither hole punching nor reflinks,
//! and need not survive a power cut. Only the daemon makes the other calls, and it never starts on
//! a laptop.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Pid, Signal};
use rustix::time::ClockId;
use socket2::Socket;

use super::Instruction;

pub const CAN_SERVE: bool = false;

pub const SINCE_BOOT: ClockId = ClockId::Monotonic;

pub fn sync_file_system(file: &File) -> io::Result<()> {
    file.sync_all()
}

pub fn await_writeback(_: &File, _: Range<u64>) -> io::Result<()> {
    Ok(()) // none was started
}

pub fn lease(_: &File) -> bool {
    false
}

macro_rules! unsupported {
    ($($name:ident($($argument:ty),*) -> $result:ty;)*) => {$(
        pub fn $name($(_: $argument),*) -> $result {
            Err(Errno::NOSYS)?
        }
    )*};
}

unsupported! {
    start_writeback(&File, Range<u64>) -> io::Result<()>;
    punch_hole(&File, Range<u64>) -> io::Result<()>;
    share_blocks(&File, &File) -> io::Result<()>;
    open_entry(&Path) -> io::Result<File>;
    open_below(&File, &Path) -> io::Result<File>;
    make_pipe(&Path) -> rustix::io::Result<()>;
    resize_pipe(impl AsFd, usize) -> io::Result<()>;
    open_process(Pid) -> rustix::io::Result<OwnedFd>;
    signal_process(impl AsFd, Signal) -> io::Result<()>;
    adopt_orphans() -> io::Result<()>;
    groups_of(&CStr, u32) -> io::Result<Vec<u32>>;
    name_process(&CStr) -> io::Result<()>;
    established_connections(u16) -> io::Result<Vec<super::TcpConnection>>;
    watch_packets(&[Instruction]) -> io::Result<Socket>;
}
