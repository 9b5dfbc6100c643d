//! Options that several commands have, and the parsers of their values.

pub mod document;
pub mod domain;
pub mod external_balancer;
pub mod global;
pub mod group;
pub mod node_config;
pub mod snippets;
pub mod source;
pub mod value;
