//! The file `mesh` in format 1. The daemon must recognize it, so that it can tell the admin to
//! migrate.

use baton_base::id::{MeshId, MeshName};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MeshFileV1 {
    pub mesh: MeshId,
    pub name: MeshName,
    /// Addresses of other members.
    pub bootstrap: Vec<String>,
    /// This node's certificate, in the encoding of format 1.
    pub certificate: String,
}

/// Returns whether `text` is a mesh file in format 1.
pub(crate) fn is_mesh_file_v1(text: &str) -> bool {
    toml::from_str::<MeshFileV1>(text).is_ok()
}
