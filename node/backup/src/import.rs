//! New mesh from an archive, and servers of the old mesh that follow. Their services are not touched.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::{MeshId, ReleaseId};
use baton_mesh::trust::credential::Signer;
use baton_release::header::ReadHeader as _;
use baton_release::trust::release;
use baton_rollout::agent::journal::{Journal, JournalStep};
use baton_rollout::cluster::release::RegisteredRelease;

use super::archive::MeshArchive;
use super::{
    INHERITED_STATE_FILE, MeshRestoreError, former_mesh_dir, io_error, set_aside, unreadable,
    write_initial_state,
};
use baton_host::clock;
use baton_host::keys::{self, MeshFile};
use baton_host::store::{self, ReleaseFile, Store};
use baton_node::state_db::{self, STATE_FILE};

/// File in the founder's data directory with the id of the mesh that was imported.
const PREDECESSOR_FILE: &str = "imported-from";

/// Release in an archive, for the person who decides whether to trust it.
pub struct ArchivedRelease {
    /// Id of the release.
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
    /// Returns the releases that can be signed anew, the oldest first.
    pub fn importable_releases(&self) -> Vec<ArchivedRelease> {
        let cluster = &self.cluster;
        let mut known: Vec<_> =
            cluster.releases().iter().filter(|(id, _)| self.releases.contains_key(id)).collect();
        known.sort_by_key(|(_, it)| it.registered_at);
        // The name comes from the signed bytes, like the id, so that a changed archive cannot give it to other files.
        let describe = |(id, known): (&ReleaseId, &RegisteredRelease)| {
            let header = known
                .signed
                .header()
                .ok()
                .filter(|header| known.signed.id() == *id && *header == known.header)?;
            let verified = release::verify(&known.signed, self.mesh, cluster.credentials());
            let is_trusted = verified.is_ok();
            let signer = match verified {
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
        known.into_iter().filter_map(describe).collect()
    }

    /// Stages the `confirmed` releases, and verifies each chunk. Nothing else changes.
    ///
    /// # Errors
    /// A release is damaged, or the disk fails.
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
            store.import(file, &[], true)?;
        }
        Ok(())
    }

    /// Signs the `confirmed` releases anew, and writes the state that the new mesh begins with.
    ///
    /// # Errors
    /// The disk fails.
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

/// Returns the mesh from whose archive the mesh of this founder was made.
pub fn predecessor(data_dir: &Path) -> Option<MeshId> {
    std::fs::read_to_string(data_dir.join(PREDECESSOR_FILE)).ok()?.trim().parse().ok()
}

/// Takes a server out of the mesh `old`, so that it can found or join its successor. Returns the directory that has its old keys and
/// state, if it had any.
///
/// The node gets a new key, too: whoever has stolen the root key may have the key of that server. Only the journals go on, which say
/// what runs in which slot.
///
/// # Errors
/// The server is in another mesh, or the disk fails.
pub fn leave(store: &Store, old: MeshId) -> Result<Option<PathBuf>, MeshRestoreError> {
    let (dir, aside) = (store.root(), former_mesh_dir(store.root(), old));
    let read = |path: &Path| {
        if path.exists() { state_db::read_copy(path) } else { Ok(Default::default()) }
    };
    let root = keys::load(dir, keys::KeyFile::Root)?;
    match MeshFile::read_mesh_id(dir)? {
        Some(mesh) if mesh == old => {}
        Some(_) => {
            return Err(MeshRestoreError::Refused(
                "this server is in another mesh than the one that was exported".to_owned(),
            ));
        }
        None if root.is_some_and(|root| MeshId(root.public()) == old) => {}
        None if read(&dir.join(STATE_FILE))?.contains_key(&DiskKey::Incarnation) => {}
        None => return Ok(aside.exists().then_some(aside)),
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
    // A server that has left this mesh before, and came back from a backup, keeps both sets of files.
    if aside.join("mesh").exists() {
        let earlier = aside.with_extension(clock::wall().0.to_string());
        std::fs::rename(&aside, earlier).map_err(io_error(&aside))?;
    }
    let state =
        if aside.join(STATE_FILE).exists() { aside.join(STATE_FILE) } else { dir.join(STATE_FILE) };
    let stored = read(&state)?;
    let mut journals = Vec::new();
    for (key, value) in stored.into_iter().filter(|(key, _)| matches!(key, DiskKey::Journal(_))) {
        let journal: Journal = codec::decode(&value).map_err(unreadable(&state))?;
        let journal = Journal { step: JournalStep::Nothing, weight: Default::default(), ..journal };
        journals.push((key, Some(codec::encode(&journal).into())));
    }
    set_aside(dir, &files, &aside)?;
    state_db::replace(&dir.join(STATE_FILE), journals)?;
    // Until this step, no daemon starts here.
    set_aside(dir, &["mesh"], &aside)?;
    Ok(Some(aside))
}
