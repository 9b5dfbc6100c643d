//! Loads this server's mesh file and signing key for CLI commands, with errors meant for the user.

use baton_base::id::NodeId;
use baton_mesh::trust::credential::Signer;

use super::{KeyFile, MeshFile, load_or_create, load_signer};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;

/// Returns the error message for publishing a release on a server that has no signing key.
pub fn not_a_publisher() -> String {
    format!(
        "this server has no key to sign releases. To give it one: {} | {}. If the server that founded the mesh is lost: {}",
        suggest(Fix::new_key("NAME").flag("--all-services").flag("--all-groups")),
        "baton --ssh THIS_SERVER key use",
        suggest(Fix::recover())
    )
}

/// Returns the mesh that this server is in.
pub fn local_mesh(context: &ClientContext) -> Result<MeshFile, CommandError> {
    let dir = &context.data_dir;
    let node = load_or_create(dir, KeyFile::Node).map_err(CommandError::error)?;
    let mesh = MeshFile::load(dir, NodeId(node.public())).map_err(CommandError::error)?;
    mesh.ok_or_else(|| {
        CommandError::refused(format!("this server is in no mesh yet: {}", suggest(Fix::join())))
    })
}

/// Returns the key with which this server signs releases and operator commands, if it has one.
pub fn local_signer(context: &ClientContext) -> Result<Option<Signer>, CommandError> {
    load_signer(&context.data_dir, local_mesh(context)?.mesh).map_err(CommandError::refused)
}
