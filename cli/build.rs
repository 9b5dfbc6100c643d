//! Enables identical code folding if the linker supports it. Many instances of generic functions
//! have the same machine code.

use std::env;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

const ICF_FLAG: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if links_with(ICF_FLAG) == Some(true) {
        println!("cargo::rustc-link-arg-bins={ICF_FLAG}");
    }
}

/// Returns whether an empty program links with `argument`, or `None` if that cannot be determined.
/// LLD supports the flag, and the GNU linker does not.
fn links_with(argument: &str) -> Option<bool> {
    // A custom linker, such as one for cross-compiling, may ignore an unknown flag or only warn
    // about it.
    if env::var_os("RUSTC_LINKER").is_some() {
        return None;
    }
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.args(["-", "--target", &env::var("TARGET").ok()?, &format!("-Clink-arg={argument}")]);
    rustc.args(env::var("CARGO_ENCODED_RUSTFLAGS").ok()?.split_terminator('\x1f'));
    rustc.arg("-o").arg(Path::new(&env::var_os("OUT_DIR")?).join("empty"));
    let mut child = rustc.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    child.stdin.take()?.write_all(b"fn main() {}").ok()?;
    Some(child.wait().ok()?.success())
}
