//! File `mesh` of the first format. The daemon must know it to name the migration.

use baton_base::id::{MeshId, MeshName};
use serde::Deserialize;

/// File `mesh` of the first format.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MeshFileV1 {
    /// Id of the mesh.
    pub mesh: MeshId,
    /// Name of the mesh.
    pub name: MeshName,
    /// Addresses of other members.
    pub bootstrap: Vec<String>,
    /// Certificate of this node, in the encoding of that format.
    pub certificate: String,
}

/// Returns whether this is the text of a file `mesh` of the first format.
pub(crate) fn is_mesh_file_v1(text: &str) -> bool {
    toml::from_str::<MeshFileV1>(text).is_ok()
}
