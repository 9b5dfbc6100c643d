//! Fuzzes the parsers for files with a service's environment variables.

#![no_main]
#![allow(dead_code, unused_imports)]

#[path = "../../../node/service/src/env_files/lint.rs"]
mod lint;
#[path = "../../../node/service/src/env_files/parser.rs"]
mod parser;

use baton_files::text_file;
use libfuzzer_sys::fuzz_target;
use lint::EnvFileConsumer;

fuzz_target!(|data: &[u8]| {
    let text = text_file::decode(data);
    assert_eq!(text_file::encode(&text), data);
    let _ = parser::interpretations(&text);
    for reader in [EnvFileConsumer::Systemd, EnvFileConsumer::Docker] {
        let lines = lint::lint_file(&text, reader);
        assert!(lines.iter().all(|lint| (1..=text.lines().count()).contains(&lint.line)));
    }
});
