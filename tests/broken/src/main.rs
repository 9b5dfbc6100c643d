//! Build of `baton` with injectable faults, for tests.
//!
//! `BATON_MUTANT` names a deliberate bug that the tests must detect. `BATON_FAILPOINT` names a
//! point in the code at which the process stops itself once with SIGSTOP. The test then kills it or
//! another process, or resumes it.
//!
//! This is a separate crate because its features would otherwise be enabled in the shipped binary.

use std::fmt::Debug;
use std::process::ExitCode;
use std::sync::Once;

use baton_base::failpoint::{Failpoint, arm};
use baton_base::mutant::{Mutant, set_for_all_threads};
use nix::sys::signal::{Signal, raise};

/// Bugs that are visible from outside: in the services' ports, the requests to them, or the traffic
/// between nodes.
const MUTANTS: [Mutant; 6] = [
    Mutant::ServesWrongBytes,
    Mutant::CapIgnored,
    Mutant::DrainLeftOut,
    Mutant::UnseenByBalancer,
    Mutant::PermitExpires,
    Mutant::GateWithoutResult,
];

fn main() -> ExitCode {
    match (
        variant_from_env("BATON_MUTANT", &MUTANTS),
        variant_from_env("BATON_FAILPOINT", &Failpoint::ALL),
    ) {
        (Ok(mutant), Ok(failpoint)) => {
            mutant.into_iter().for_each(set_for_all_threads);
            match failpoint {
                // Block only the reading thread, as a slow disk would.
                Some(at @ Failpoint::AllRead) => {
                    arm(at, || std::thread::sleep(std::time::Duration::MAX))
                }
                Some(at) => arm(at, freeze),
                None => {}
            }
            baton::main()
        }
        (Err(reason), _) | (_, Err(reason)) => {
            eprintln!("{reason}");
            ExitCode::from(2)
        }
    }
}

/// Returns the element of `all` that the environment variable names, or `None` if the variable is
/// not set.
fn variant_from_env<T: Copy + Debug>(variable: &str, all: &[T]) -> Result<Option<T>, String> {
    let Ok(name) = std::env::var(variable) else { return Ok(None) };
    let found = all.iter().find(|it| format!("{it:?}") == name);
    found.copied().map(Some).ok_or_else(|| format!("{variable}: nothing is called {name}"))
}

/// Stops the process by a signal to this very thread. A signal to the process goes to the main
/// thread first, and this thread would pass its failpoint before the main thread wakes up
/// (signal(7)).
fn freeze() {
    static FROZEN: Once = Once::new();
    FROZEN.call_once(|| {
        let _ = raise(Signal::SIGSTOP);
    });
}
