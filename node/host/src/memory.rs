//! Releases the memory that the daemon needed for its start, a deployment or a command, once it is
//! idle again.

/// Returns freed memory to the system. glibc would keep most of it for the life of the process.
#[allow(unsafe_code)] // no crate wraps malloc_trim(3)
pub fn trim_heap() {
    // SAFETY: the call takes no pointer, and locks the allocator itself.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::malloc_trim(0);
    }
}
