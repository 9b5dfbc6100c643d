//! Lets a binary built on a recent Linux start on older servers, down to glibc 2.34.
//!
//! The linker binds each function to the glibc of the build machine, and a server refuses to load
//! the binary if its glibc lacks one of them. A hidden symbol is never bound to a shared library.
//! To find other such symbols: `objdump -T baton | grep -E 'GLIBC_2\.(3[5-9]|[4-9][0-9])'`.

#![allow(unsafe_code)] // Rust has no attribute for hidden or weak symbols

use std::arch::global_asm;

// These functions require glibc 2.39. The standard library uses them only if they exist.
global_asm!(".weak pidfd_spawnp, pidfd_getpid", ".hidden pidfd_spawnp, pidfd_getpid");

/// Defines a function that jumps to an older one with the same arguments.
macro_rules! forward {
    ($new:literal => $old:literal) => {
        #[cfg(target_arch = "x86_64")]
        forward!($new, concat!("jmp ", $old, "@PLT"));
        #[cfg(target_arch = "aarch64")]
        forward!($new, concat!("b ", $old));
    };
    ($new:literal, $jump_instruction:expr) => {
        global_asm!(
            concat!(".pushsection .text.", $new, ",\"ax\""),
            ".balign 4",
            concat!(".globl ", $new),
            concat!(".hidden ", $new),
            concat!($new, ":"),
            $jump_instruction,
            ".popsection",
        );
    };
}

// The headers of glibc 2.38 redirect calls in aws-lc to these names. They differ from the older
// functions only in accepting the prefix `0b`.
forward!("__isoc23_sscanf" => "__isoc99_sscanf");
forward!("__isoc23_strtol" => "strtol");
