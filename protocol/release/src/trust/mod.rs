//! Signatures of releases and of their portions, by the chain root → publisher.

pub mod portion;
pub mod release;
