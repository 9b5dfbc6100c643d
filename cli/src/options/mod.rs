//! Command-line options that several commands share, and the parsers of their values.

pub mod document;
pub mod domain;
pub mod external_balancer;
pub mod global;
pub mod group;
pub mod node_config;
pub mod root_calls;
pub mod snippets;
pub mod source;
pub mod value;
