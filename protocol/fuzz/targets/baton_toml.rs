//! Fuzzes the parser of `baton.toml` and the substitution of a server's variables.

#![no_main]

use baton_spec::service::{fill, parse, variables};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    match parse(&String::from_utf8_lossy(data)) {
        Ok(file) => {
            let Some(spec) = file.spec else { return };
            let values = variables(&spec).into_iter().map(|name| (name, "8000".to_owned()));
            let _ = fill(&spec, &values.collect());
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
});
