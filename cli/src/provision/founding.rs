//! Creates a new mesh on this machine, for `baton init` and `baton import`.

use std::path::Path;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::{MeshId, MeshName, NodeId};
use baton_host::daemon;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::MeshContacts;
use baton_mesh::trust::{self, recovery};
use serde::{Deserialize, Serialize};

use crate::options::global::GlobalOptions;
use crate::terminal::output::{OutputFormat, show};

/// Keys of a mesh that is about to be founded.
pub struct FounderKeys {
    node: NodeId,
    root: SecretKey,
    pub signer: Signer,
}

impl FounderKeys {
    /// Creates the keys, or reuses those of an interrupted attempt. Reuse is safe while there is no
    /// mesh file: the recovery key was never shown, and no mesh depends on the keys.
    pub fn create(dir: &Path) -> Result<Self, CommandError> {
        let node =
            NodeId(keys::load_or_create(dir, KeyFile::Node).map_err(CommandError::error)?.public());
        let root_key = keys::load_or_create(dir, KeyFile::Root).map_err(CommandError::error)?;
        let signer = match keys::load_signer(dir, MeshId(root_key.public()))
            .map_err(CommandError::error)?
        {
            Some(signer) => signer,
            None => {
                keys::create_signer(dir, &root_key, "founder".parse().map_err(CommandError::error)?)
                    .map_err(CommandError::error)?
            }
        };
        Ok(Self { node, root: root_key, signer })
    }

    /// Writes the mesh file, prints the recovery key, and starts the daemon. Returns whether the
    /// daemon runs.
    pub async fn create_mesh(
        self,
        globals: &GlobalOptions,
        name: MeshName,
    ) -> Result<bool, CommandError> {
        let Self { node, root, .. } = self;
        let secret = keys::random_seed().map_err(CommandError::error)?;
        let mesh = MeshFile {
            mesh: MeshId(root.public()),
            name,
            certificate: trust::founder_certificate(&root, secret, node),
            contacts: MeshContacts::default(),
            is_admitted: true,
        };
        mesh.store(&globals.data_dir).map_err(CommandError::error)?;
        let new_mesh_summary = NewMesh {
            mesh: mesh.name.to_string(),
            id: mesh.mesh.to_string(),
            recovery_key: recovery::to_text(&root),
        };
        // Print the recovery key before anything else can fail: it is never shown again.
        new_mesh_summary.show(globals.output, "this machine");
        start_daemon(globals).await
    }
}

/// Name, id and recovery key of a mesh that has just been created.
#[derive(Serialize, Deserialize)]
pub struct NewMesh {
    mesh: String,
    id: String,
    recovery_key: String,
}

impl NewMesh {
    /// Prints the recovery key. `founder` names the machine that created the mesh.
    pub fn show(&self, format: OutputFormat, founder: &str) {
        show(format, self, |new_mesh| {
            format!(
                "mesh {}. Recovery key, shown once; keep it off {founder}. If {founder} is lost, `{}` needs it:\n\n    {}\n",
                new_mesh.mesh,
                suggest(Fix::recover()),
                new_mesh.recovery_key
            )
        });
    }
}

/// Starts the daemon if its unit is installed, and returns whether it runs.
pub async fn start_daemon(globals: &GlobalOptions) -> Result<bool, CommandError> {
    let is_running = daemon::restart(&globals.client_context())?;
    if is_running {
        // The next command, such as `baton token`, needs a daemon that responds.
        daemon::await_admission(&globals.client_context()).await?;
    }
    Ok(is_running)
}
