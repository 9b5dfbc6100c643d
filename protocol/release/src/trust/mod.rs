//! Signing and verification of releases and portions. The mesh's root key certifies a publisher's
//! key, which signs the data.

pub mod portion;
pub mod release;
