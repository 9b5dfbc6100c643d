//! Signing keys and join tokens, which an admin issues with the mesh's root key.

pub mod credential;
pub mod token;
