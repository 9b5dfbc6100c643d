//! Mesh and signing key of this server, as a command needs them.

use baton_base::id::NodeId;
use baton_mesh::trust::credential::Signer;

use super::{KeyFile, MeshFile, load_or_create, load_signer};
use baton_api::caller::Caller;
use baton_api::exit::Failed;

/// Refusal of a release on a server without a signing key.
pub const NOT_A_PUBLISHER: &str = "this server has no key to sign releases. To give it one: baton key new NAME --all-services --all-groups | \
     baton --ssh THIS_SERVER key use. If the server that founded the mesh is lost: baton recover";

/// Returns the mesh that this server is in.
pub fn mesh_here(caller: &Caller) -> Result<MeshFile, Failed> {
    let dir = &caller.data_dir;
    let node = load_or_create(dir, KeyFile::Node).map_err(Failed::error)?;
    let mesh = MeshFile::load(dir, NodeId(node.public())).map_err(Failed::error)?;
    mesh.ok_or_else(|| Failed::refused("this server is in no mesh yet: baton join"))
}

/// Returns the key with which this server signs releases and orders, if it has one.
pub fn signer_here(caller: &Caller) -> Result<Option<Signer>, Failed> {
    load_signer(&caller.data_dir, mesh_here(caller)?.mesh).map_err(Failed::refused)
}
