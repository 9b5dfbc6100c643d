//! File `mesh` of the first format. The daemon must know it to name the migration.

use baton_protocol::id::{MeshId, MeshName};
use serde::Deserialize;

/// File `mesh` of the first format.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MeshText {
    pub(crate) mesh: MeshId,
    pub(crate) name: MeshName,
    pub(crate) bootstrap: Vec<String>,
    pub(crate) certificate: String,
}

/// Returns whether this is the text of a file `mesh` of the first format.
pub(crate) fn is_mesh_file(text: &str) -> bool {
    toml::from_str::<MeshText>(text).is_ok()
}
