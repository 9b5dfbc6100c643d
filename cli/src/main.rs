//! Entry point of the program; the library beside it has all the code.

#[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
mod glibc_compat;

use std::process::ExitCode;

fn main() -> ExitCode {
    baton::main()
}
