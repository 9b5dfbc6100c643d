//! The Linux implementations of the platform-specific system calls.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, FallocateFlags, Mode, OFlags, ResolveFlags};
use rustix::process::{Pid, PidfdFlags, Signal};
use rustix::time::ClockId;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::Instruction;

#[path = "sock_diag.rs"]
mod sock_diag;
pub use sock_diag::established_connections;

/// Whether this build can run as a server's daemon.
pub const CAN_SERVE: bool = true;

/// Monotonic clock that keeps advancing while the machine is suspended.
pub const SINCE_BOOT: ClockId = ClockId::Boottime;

/// Syncs the whole file system that holds `file`.
pub fn sync_file_system(file: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(file)?)
}

/// Starts to write a range to the disk.
pub fn start_writeback(file: &File, range: Range<u64>) -> io::Result<()> {
    sync_range(file, range, libc::SYNC_FILE_RANGE_WRITE)
}

/// Waits until a range has been written to the disk, which does not make it durable. Do not ignore
/// an error: the kernel reports a failed write only once, so the final sync would succeed.
pub fn await_writeback(file: &File, range: Range<u64>) -> io::Result<()> {
    match sync_range(file, range, libc::SYNC_FILE_RANGE_WAIT_BEFORE) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
        result => result,
    }
}

/// Starts or awaits the writeback of a range.
fn sync_range(file: &File, range: Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let [start, len] = [range.start, range.end - range.start].map(u64::cast_signed);
    // SAFETY: the descriptor is open as long as `file` is borrowed, and no memory is passed.
    #[allow(unsafe_code)] // rustix has no sync_file_range
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), start, len, flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Frees the blocks of a range, which then reads as zeros.
pub fn punch_hole(file: &File, range: Range<u64>) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(rustix::fs::fallocate(file, flags, range.start, range.end - range.start)?)
}

/// Makes `to` a reflink copy of `from`.
pub fn share_blocks(from: &File, to: &File) -> io::Result<()> {
    Ok(rustix::fs::ioctl_ficlone(to, from)?)
}

/// Opens an entry of any type, including a symlink, without access to its content (`O_PATH`).
pub fn open_entry(path: &Path) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// Opens a subdirectory without following a symlink or crossing a mount point. Fails before Linux
/// 5.6.
pub fn open_below(directory: &File, path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    Ok(rustix::fs::openat2(directory, path, flags, Mode::empty(), resolve_flags)?.into())
}

/// Tries to take a write lease, which succeeds only if no other process has the file open or is
/// waiting to open it. The kernel then blocks other openers until `file` is closed.
#[allow(unsafe_code)] // rustix has no leases
pub fn lease(file: &File) -> bool {
    /// The libc crate does not define this fcntl(2) command for every target.
    const F_SETSIG: libc::c_int = 10;
    let descriptor = file.as_raw_fd();
    // SAFETY: the descriptor is open as long as `file` is borrowed, and no memory is passed.
    unsafe {
        // By default the kernel signals a waiting opener with SIGIO, which would kill the daemon.
        // SIGURG is ignored.
        libc::fcntl(descriptor, F_SETSIG, libc::SIGURG) == 0
            && libc::fcntl(descriptor, libc::F_SETLEASE, libc::F_WRLCK) == 0
    }
}

/// Creates a named pipe that only this user can access.
pub fn make_pipe(path: &Path) -> rustix::io::Result<()> {
    rustix::fs::mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR)
}

/// Sets the capacity of a pipe.
pub fn resize_pipe(pipe: impl AsFd, bytes: usize) -> io::Result<()> {
    Ok(rustix::pipe::fcntl_setpipe_size(pipe, bytes).map(drop)?)
}

/// Returns a pidfd, which keeps referring to the same process even if its ID is reused.
pub fn open_process(pid: Pid) -> rustix::io::Result<OwnedFd> {
    rustix::process::pidfd_open(pid, PidfdFlags::empty())
}

/// Sends a signal through a pidfd.
pub fn signal_process(handle: impl AsFd, signal: Signal) -> io::Result<()> {
    Ok(rustix::process::pidfd_send_signal(handle, signal)?)
}

/// Makes this process a subreaper, so that its orphaned descendants become its children.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?)
}

/// Sets the name that tools such as `ps` show.
pub fn name_process(name: &CStr) -> io::Result<()> {
    Ok(rustix::thread::set_name(name)?)
}

/// Returns all groups of a user with this primary group.
pub fn groups_of(user: &CStr, group: u32) -> io::Result<Vec<u32>> {
    Ok(nix::unistd::getgrouplist(user, group.into())?.into_iter().map(Into::into).collect())
}

/// Opens a socket that gets a copy of each packet which a filter accepts. This needs the capability
/// `CAP_NET_RAW`.
pub fn watch_packets(filter: &[Instruction]) -> io::Result<Socket> {
    let all_protocols =
        Protocol::from(i32::from(u16::try_from(libc::ETH_P_ALL).unwrap_or_default().to_be()));
    let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(all_protocols))?;
    let instructions = filter.iter().map(|&(code, jump_if_true, jump_if_false, value)| {
        SockFilter::new(code, jump_if_true, jump_if_false, value)
    });
    socket.attach_filter(&Vec::from_iter(instructions)).map(|()| socket)
}
