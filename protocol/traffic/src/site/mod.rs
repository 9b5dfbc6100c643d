//! The domains of a site, and their certificates.

pub mod certificate;
pub mod closure;
pub mod domain;
pub mod snippets;
