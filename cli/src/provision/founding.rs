//! Founding of a mesh, by `baton init` and `baton import`.

use std::path::Path;

use baton_api::exit::CommandError;
use baton_base::id::{MeshId, MeshName, NodeId};
use baton_host::daemon;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::MeshContacts;
use baton_mesh::trust::{self, recovery};
use serde::{Deserialize, Serialize};

use crate::options::shared::Shared;
use crate::terminal::output::{Format, show};

/// Keys of a mesh that is about to be founded.
pub struct Keys {
    node: NodeId,
    root: SecretKey,
    pub signer: Signer,
}

impl Keys {
    /// Creates the keys. Those without a mesh file are left over from an interrupted attempt. Its recovery key was never shown, and
    /// no mesh depends on them, so this attempt can use them.
    pub fn create(dir: &Path) -> Result<Self, CommandError> {
        let node =
            NodeId(keys::load_or_create(dir, KeyFile::Node).map_err(CommandError::error)?.public());
        let root = keys::load_or_create(dir, KeyFile::Root).map_err(CommandError::error)?;
        let signer =
            match keys::load_signer(dir, MeshId(root.public())).map_err(CommandError::error)? {
                Some(signer) => signer,
                None => {
                    keys::create_signer(dir, &root, "founder".parse().map_err(CommandError::error)?)
                        .map_err(CommandError::error)?
                }
            };
        Ok(Self { node, root, signer })
    }

    /// Writes the mesh file, and starts the daemon. Returns whether it runs.
    pub async fn found(self, shared: &Shared, name: MeshName) -> Result<bool, CommandError> {
        let Self { node, root, .. } = self;
        let secret = keys::random_seed().map_err(CommandError::error)?;
        let mesh = MeshFile {
            mesh: MeshId(root.public()),
            name,
            certificate: trust::founder_certificate(&root, secret, node),
            contacts: MeshContacts::default(),
            admitted: true,
        };
        mesh.store(&shared.data_dir).map_err(CommandError::error)?;
        let founded = Founded {
            mesh: mesh.name.to_string(),
            id: mesh.mesh.to_string(),
            recovery_key: recovery::to_text(&root),
        };
        // Print the recovery key before anything else can fail: it is never shown again.
        founded.show(shared.output, "this machine");
        start(shared).await
    }
}

/// Result of a founding.
#[derive(Serialize, Deserialize)]
pub struct Founded {
    mesh: String,
    id: String,
    recovery_key: String,
}

impl Founded {
    /// Prints the recovery key of the mesh, which `founder` has founded.
    pub fn show(&self, format: Format, founder: &str) {
        show(format, self, |it| {
            format!(
                "mesh {}. Recovery key, shown once; keep it off {founder}. If {founder} is lost, `baton recover` needs it:\n\n    {}\n",
                it.mesh, it.recovery_key
            )
        });
    }
}

/// Starts the daemon if its unit is installed, and returns whether it runs.
pub async fn start(shared: &Shared) -> Result<bool, CommandError> {
    let started = daemon::restart(&shared.context())?;
    if started {
        // The next command, such as `baton token`, needs a daemon that answers.
        daemon::await_admission(&shared.context()).await?;
    }
    Ok(started)
}
