//! Fuzzes the parsers for files with a service's environment variables.

#![no_main]
#![allow(dead_code, unused_imports)]

#[path = "../../../node/service/src/env_files/parser.rs"]
mod entries;
#[path = "../../../node/service/src/env_files/lint.rs"]
mod oddities;

use baton_files::saved;
use libfuzzer_sys::fuzz_target;
use oddities::EnvFileConsumer;

fuzz_target!(|data: &[u8]| {
    let text = saved::decode(data);
    assert_eq!(saved::encode(&text), data);
    let _ = entries::readings(&text);
    for reader in [EnvFileConsumer::Systemd, EnvFileConsumer::Docker] {
        let lines = oddities::lint_file(&text, reader);
        assert!(lines.iter().all(|odd| (1..=text.lines().count()).contains(&odd.line)));
    }
});
