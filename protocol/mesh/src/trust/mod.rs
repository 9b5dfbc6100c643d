//! Authorization: keys, join tokens, certificates and signatures.
//!
//! The chain is root → token → node. The root key of the mesh signs the grant of a token. The token signs the key
//! that a node made for itself, and the node's connection proves that key. Publishers sign
//! releases, and operators sign orders, with keys to which the root key has given a credential.
//!
//! * [`key`]: secret keys, and signatures that are bound to a purpose
//! * [`certificate`], [`chain`]: proof of a node's membership, and its verification
//! * [`token`]: text that admits a server to the mesh
//! * [`credential`]: rights of signing keys
//! * [`recovery`]: root key as text on paper; [`takeover`]: return of a mesh that has lost the majority of its voters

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
