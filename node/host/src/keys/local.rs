//! Loads this server's mesh file and signing key for CLI commands, with errors meant for the user.

use baton_base::id::NodeId;
use baton_mesh::trust::credential::Signer;

use super::{KeyFile, MeshFile, load_or_create, load_signer};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;

/// Error message for publishing a release on a server that has no signing key.
pub const NOT_A_PUBLISHER: &str = "this server has no key to sign releases. To give it one: baton key new NAME --all-services --all-groups | \
     baton --ssh THIS_SERVER key use. If the server that founded the mesh is lost: baton recover";

/// Returns the mesh that this server is in.
pub fn local_mesh(context: &ClientContext) -> Result<MeshFile, CommandError> {
    let dir = &context.data_dir;
    let node = load_or_create(dir, KeyFile::Node).map_err(CommandError::error)?;
    let mesh = MeshFile::load(dir, NodeId(node.public())).map_err(CommandError::error)?;
    mesh.ok_or_else(|| CommandError::refused("this server is in no mesh yet: baton join"))
}

/// Returns the key with which this server signs releases and operator commands, if it has one.
pub fn local_signer(context: &ClientContext) -> Result<Option<Signer>, CommandError> {
    load_signer(&context.data_dir, local_mesh(context)?.mesh).map_err(CommandError::refused)
}
