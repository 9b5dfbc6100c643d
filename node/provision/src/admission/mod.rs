//! Keys and tokens that a person makes with the key of the mesh.

pub mod credential;
pub mod token;
