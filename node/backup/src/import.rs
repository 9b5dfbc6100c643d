//! Restores a mesh: founds a new mesh from an archive, and lets servers leave the old mesh to join
//! it. Running services are not touched.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::{MeshId, ReleaseId};
use baton_mesh::trust::credential::Signer;
use baton_release::header::ReadHeader as _;
use baton_release::trust::release;
use baton_rollout::permit::journal::{Journal, JournalStep};
use baton_rollout::release::state::RegisteredRelease;

use super::archive::MeshArchive;
use super::{
    INHERITED_STATE_FILE, MeshRestoreError, former_mesh_dir, io_error, set_aside, unreadable,
    write_initial_state,
};
use baton_host::clock;
use baton_host::keys::{self, MeshFile};
use baton_host::store::{self, ReleaseFile, Store};
use baton_node::state_db::{self, STATE_FILE, StateDbError};

/// File in the founder's data directory that holds the id of the imported mesh.
const PREDECESSOR_FILE: &str = "imported-from";

/// Release in an archive, described for the admin who decides whether to trust it.
pub struct ArchivedRelease {
    pub id: ReleaseId,
    /// `SERVICE@VERSION`.
    pub name: String,
    /// Name and id of the key that has signed it, or what is wrong with the signature.
    pub signer: String,
    /// Whether the signature is valid, and its key was not revoked.
    pub is_trusted: bool,
    /// Groups that run it.
    pub groups: Vec<String>,
}

impl MeshArchive {
    /// Returns the releases that can be signed again for the new mesh, the oldest first.
    pub fn importable_releases(&self) -> Vec<ArchivedRelease> {
        let cluster = &self.cluster;
        let mut archived_releases: Vec<_> =
            cluster.releases().iter().filter(|(id, _)| self.releases.contains_key(id)).collect();
        archived_releases.sort_by_key(|(_, it)| it.registered_at);
        // Like the id, the name comes from the signed header, so a tampered archive cannot attach
        // the name to other files.
        let describe = |(id, registered): (&ReleaseId, &RegisteredRelease)| {
            let header =
                registered.signed.header().ok().filter(|header| {
                    registered.signed.id() == *id && *header == registered.header
                })?;
            let verification =
                release::verify(&registered.signed, self.mesh, cluster.credentials());
            let is_trusted = verification.is_ok();
            let signer = match verification {
                Ok(trusted) => {
                    format!("{} ({})", trusted.publisher.name, trusted.publisher.key.short())
                }
                Err(release::ReleaseError::Revoked(name)) => format!("{name}, REVOKED"),
                Err(_) => "NO VALID SIGNATURE".to_owned(),
            };
            let groups = cluster.groups().iter().filter(|(_, group)| group.stable == Some(*id));
            let groups = groups.map(|(name, _)| name.to_string()).collect();
            Some(ArchivedRelease {
                id: *id,
                name: format!("{}@{}", header.service, header.version),
                signer,
                is_trusted,
                groups,
            })
        };
        archived_releases.into_iter().filter_map(describe).collect()
    }

    /// Stages the `confirmed` releases in the store, verifying each chunk. Changes nothing else.
    pub fn stage(
        &self,
        store: &Store,
        confirmed: &BTreeSet<ReleaseId>,
    ) -> Result<(), MeshRestoreError> {
        for (id, path) in self.releases.iter().filter(|(id, _)| confirmed.contains(id)) {
            let file = ReleaseFile::open(path)?;
            if file.signed.id() != *id {
                return Err(unreadable(path)("it is another release"));
            }
            store.import(file, &[], true, &|_| None)?;
        }
        Ok(())
    }

    /// Signs the `confirmed` releases again with the new mesh's key, and writes the new mesh's
    /// initial state.
    pub fn prepare_new_mesh(
        &self,
        store: &Store,
        signer: &Signer,
        confirmed: &BTreeSet<ReleaseId>,
    ) -> Result<(), MeshRestoreError> {
        let cluster = self.cluster.for_new_mesh(signer, confirmed, clock::wall());
        for (id, release) in cluster.releases().iter().filter(|(_, release)| release.is_inherited) {
            store.set_signatures(*id, release.signed.signatures.clone())?;
        }
        store::write_atomically(
            &store.root().join(PREDECESSOR_FILE),
            format!("{}\n", self.mesh).as_bytes(),
        )?;
        write_initial_state(store.root(), &cluster)
    }
}

/// On the founder of a restored mesh, returns the id of the mesh whose archive it imported.
pub fn predecessor(data_dir: &Path) -> Option<MeshId> {
    std::fs::read_to_string(data_dir.join(PREDECESSOR_FILE)).ok()?.trim().parse().ok()
}

/// Takes this server out of the mesh `old`, so that it can found or join the restored mesh. Returns
/// the directory to which its old keys and state were moved, if it had any.
///
/// The node gets a new key too, because whoever stole the root key may also have this server's key.
/// Only the journals are kept: they record what runs in which slot.
///
/// # Errors
/// The server is in another mesh, or the disk fails.
pub fn leave(store: &Store, old: MeshId) -> Result<Option<PathBuf>, MeshRestoreError> {
    let (dir, backup_dir) = (store.root(), former_mesh_dir(store.root(), old));
    // An import is the way out if the only state is damaged. That file moves aside with the others.
    let read_records = |path: &Path| match path.exists().then(|| state_db::read_copy(path)) {
        None | Some(Err(StateDbError::Damaged { .. })) => Ok(Default::default()),
        Some(records) => records,
    };
    let root = keys::load(dir, keys::KeyFile::Root)?;
    // Without a mesh file, go on only if the old root key or a node's state is still here.
    match MeshFile::read_mesh_id(dir)? {
        Some(mesh) if mesh == old => {}
        Some(_) => {
            return Err(MeshRestoreError::Refused(
                "this server is in another mesh than the one that was exported".to_owned(),
            ));
        }
        None if root.is_some_and(|root| MeshId(root.public()) == old) => {}
        None if read_records(&dir.join(STATE_FILE))?.contains_key(&DiskKey::Incarnation) => {}
        None => return Ok(backup_dir.exists().then_some(backup_dir)),
    }
    let files = [
        "node.key",
        "signing.key",
        "signing.old",
        "root.key",
        "founded",
        INHERITED_STATE_FILE,
        PREDECESSOR_FILE,
        STATE_FILE,
    ];
    // The server has left this mesh before, and was then restored from a backup. Keep both sets of
    // old files.
    if backup_dir.join("mesh").exists() {
        let earlier_backup_dir = backup_dir.with_extension(clock::wall().0.to_string());
        std::fs::rename(&backup_dir, earlier_backup_dir).map_err(io_error(&backup_dir))?;
    }
    let state_path = if backup_dir.join(STATE_FILE).exists() {
        backup_dir.join(STATE_FILE)
    } else {
        dir.join(STATE_FILE)
    };
    let records = read_records(&state_path)?;
    let mut journals = Vec::new();
    for (key, value) in records.into_iter().filter(|(key, _)| matches!(key, DiskKey::Journal(_))) {
        let journal: Journal = codec::decode(&value).map_err(unreadable(&state_path))?;
        let journal = Journal { step: JournalStep::Nothing, weight: Default::default(), ..journal };
        journals.push((key, Some(codec::encode(&journal).into())));
    }
    set_aside(dir, &files, &backup_dir)?;
    state_db::replace(&dir.join(STATE_FILE), journals)?;
    // `mesh` moves last: no daemon starts here until it has.
    set_aside(dir, &["mesh"], &backup_dir)?;
    Ok(Some(backup_dir))
}
