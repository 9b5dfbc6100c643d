//! Authentication and authorization: keys, join tokens, certificates and signatures.
//!
//! The chain of trust is root → token → node. The mesh's root key signs a grant, which states what
//! a join token allows. The token signs the key that a node generated for itself, and the node's
//! connection proves that it holds that key. Publishers sign releases and operators sign commands,
//! both with keys for which the root key has issued a credential.
//!
//! - [`key`]: secret keys, and signatures that are bound to a purpose
//! - [`certificate`], [`chain`]: proof of a node's membership, and its verification
//! - [`token`]: text that admits a server to the mesh
//! - [`credential`]: rights of signing keys
//! - [`sealing`]: encryption of secrets to a key
//! - [`recovery`]: the root key as text on paper
//! - [`takeover`]: recovery of a mesh that has lost the majority of its voters

mod armor;
pub mod certificate;
pub mod chain;
pub mod credential;
mod format_v1;
pub mod key;
pub mod recovery;
pub mod sealing;
mod signature_cache;
pub mod takeover;
pub mod token;

pub use token::founder_certificate;
