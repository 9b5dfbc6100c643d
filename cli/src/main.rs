//! Entry point of the `baton` binary. All the code is in this crate's library.

#[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
mod glibc_compat;

use std::process::ExitCode;

fn main() -> ExitCode {
    baton::main()
}
