//! Memory that a daemon has needed for its start, a deployment or a command, and does not need while it is idle.

use std::sync::atomic::{AtomicBool, Ordering};

/// Whether code that an idle daemon does not need may have run since the program was unmapped.
static HAS_WORKED: AtomicBool = AtomicBool::new(false);

/// Notes that the daemon does more than an idle one.
pub fn note_work() {
    HAS_WORKED.store(true, Ordering::Relaxed);
}

/// Returns the memory that earlier work has needed.
pub fn give_back() {
    give_back_heap();
    if HAS_WORKED.swap(false, Ordering::Relaxed) {
        unmap_program();
    }
}

/// Returns freed memory to the system. glibc would keep most of it for the life of the process.
#[allow(unsafe_code)] // no crate wraps malloc_trim(3)
fn give_back_heap() {
    // SAFETY: the call takes no pointer, and locks the allocator itself.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Unmaps the code and the constants of this program. The kernel maps 64 KiB around each page that is used once, which soon adds up
/// to most of the file. The pages stay in the page cache, and each is mapped again at its next use.
#[allow(unsafe_code)] // no crate wraps dl_iterate_phdr(3)
fn unmap_program() {
    // SAFETY: the function takes no data of its own.
    #[cfg(all(target_os = "linux", target_pointer_width = "64"))]
    unsafe {
        libc::dl_iterate_phdr(Some(unmap_first), std::ptr::null_mut());
    }
}

/// Unmaps the read-only segments of the first loaded object, which is the program, and ends the iteration.
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
#[allow(unsafe_code)]
unsafe extern "C" fn unmap_first(
    object: *mut libc::dl_phdr_info,
    _: usize,
    _: *mut libc::c_void,
) -> libc::c_int {
    // SAFETY: the loader passes a valid description. A segment without `PF_W` equals its file, so its pages get the same bytes again.
    // Only pages that lie wholly within it are named.
    unsafe {
        let (object, page) = (&*object, libc::sysconf(libc::_SC_PAGESIZE).cast_unsigned());
        let segments = std::slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into());
        for segment in
            segments.iter().filter(|it| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_W == 0)
        {
            let start = object.dlpi_addr + segment.p_vaddr;
            let (first, end) =
                (start.next_multiple_of(page), (start + segment.p_filesz) / page * page);
            libc::madvise(first as *mut _, end.saturating_sub(first) as usize, libc::MADV_DONTNEED);
        }
    }
    1
}
