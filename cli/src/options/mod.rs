//! Options that several commands have, and the parsers of their values.

pub mod behind;
pub mod document;
pub mod domain;
pub mod group;
pub mod lines;
pub mod node_config;
pub mod shared;
pub mod source;
pub mod value;
