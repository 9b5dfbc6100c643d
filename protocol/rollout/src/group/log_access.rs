//! Permission to read the logs of a group's service on another server. It needs a key, because logs
//! may contain secrets and user data.

use serde::{Deserialize, Serialize};

use crate::log::event::CommandRejection;
use crate::state::ClusterState;
use baton_base::codec;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::{Credential, Permission, SignedCredential, Signer};
use baton_mesh::trust::key::{self, Signature, SignaturePurpose};

/// An operator's signed statement that one server may read the logs of one group. It names the
/// reader, so the servers that it is shown to cannot use it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogAccessPass {
    credential: SignedCredential,
    signature: Signature,
}

impl LogAccessPass {
    /// Signs a pass for the server `reader`.
    pub fn sign(operator: &Signer, reader: NodeId, group: &GroupName) -> Self {
        let signature = operator.sign_output_pass(&codec::encode(&(reader, group)));
        Self { credential: operator.signed_credential().clone(), signature }
    }
}

impl ClusterState {
    /// Checks that `reader`, whose connection is authenticated, may read the logs of `group`.
    ///
    /// # Errors
    /// `reader` has no pass in its name from a currently valid key that may manage the group or
    /// read its logs.
    pub fn check_log_access(
        &self,
        now: UnixTime,
        reader: NodeId,
        group: &GroupName,
        pass: Option<&LogAccessPass>,
    ) -> Result<(), CommandRejection> {
        let operator = pass.and_then(|pass| self.signer_of(pass, reader, group));
        let may_read =
            |key: &Credential| self.credentials.newest(key).rights.permits(Permission::Logs, group);
        match self.check_operator(now, operator.as_ref(), Some(group)) {
            Err(CommandRejection::MissingRight { .. })
                if operator.as_ref().is_some_and(may_read) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// Returns whether `holder` has a pass from a key that may manage `group`, and not only read
    /// its logs.
    pub fn may_manage_with(
        &self,
        now: UnixTime,
        holder: NodeId,
        group: &GroupName,
        pass: &LogAccessPass,
    ) -> bool {
        self.check_operator(now, self.signer_of(pass, holder, group).as_ref(), Some(group)).is_ok()
    }

    fn signer_of(
        &self,
        pass: &LogAccessPass,
        reader: NodeId,
        group: &GroupName,
    ) -> Option<Credential> {
        let credential = pass.credential.verify(self.mesh()?.0).ok()?;
        let signed_bytes = codec::encode(&(reader, group));
        key::verify(
            &credential.key.0,
            SignaturePurpose::OutputPass,
            &signed_bytes,
            &pass.signature,
        )
        .ok()?;
        Some(credential)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::ClusterCommand;
    use crate::tests::{TestCluster, key, node, test_signer};
    use baton_mesh::trust::credential::{Rights, Scope};
    use baton_mesh::trust::key::SecretKey;

    #[test]
    fn pass_needs_a_valid_key_for_the_group_and_names_its_reader() {
        let (mut mesh, (root, _)) = (TestCluster::new(3, "1"), test_signer());
        let (group, other): (_, GroupName) = (mesh.group.clone(), "other".parse().unwrap());
        let appoint = |root: &SecretKey, rights| {
            Signer::issue(root, key(90), "bob".parse().unwrap(), rights, Some(UnixTime(100)))
        };
        let only = |group: &GroupName| Rights::for_commands(Scope::Only([group.clone()].into()));
        let reads = |mesh: &TestCluster, now, pass: Option<&LogAccessPass>| {
            mesh.cluster.check_log_access(UnixTime(now), node(2), &group, pass).is_ok()
        };

        let bob = appoint(&root, only(&group));
        let pass = LogAccessPass::sign(&bob, node(2), &group);
        assert!(reads(&mesh, 1, Some(&pass)));
        assert!(!reads(&mesh, 101, Some(&pass)) && !reads(&mesh, 1, None));
        for wrong in [
            LogAccessPass::sign(&bob, node(3), &group),
            LogAccessPass::sign(&bob, node(2), &other),
            LogAccessPass::sign(&appoint(&root, only(&other)), node(2), &group),
            LogAccessPass::sign(&appoint(&root, Rights::for_releases(Scope::All)), node(2), &group),
            LogAccessPass::sign(&appoint(&key(77), Rights::all()), node(2), &group),
        ] {
            assert!(!reads(&mesh, 1, Some(&wrong)), "{wrong:?}");
        }
        let credential = SignedCredential::issue(&root, &bob.credential().revocation());
        mesh.submit_ok(1, ClusterCommand::SetCredential { credential, person: String::new() });
        assert!(!reads(&mesh, 1, Some(&pass)));
    }
}
