//! Signed build requests from another machine, such as a CI runner: which server builds, and which
//! keys may request a build.

use serde::{Deserialize, Serialize};

use crate::group::state::MemberState;
use crate::log::ownership::KeyRejection;
use crate::state::ClusterState;
use baton_base::codec;
use baton_base::id::{GroupName, KeyName, NodeId};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::{Credential, Permission, SignedCredential, Signer};
use baton_mesh::trust::key::{self, Signature, SignaturePurpose};
use baton_release::trust::release::{self, ReleaseError};

/// How long a signed request stays valid, and so could be replayed by a server that forwarded it.
/// It is long because the clock of a CI runner may be hours off.
const REQUEST_TTL_SECS: u64 = 24 * 3600;

/// A signed request to the server that builds. Any member may forward it, but none can change it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignedBuildRequest {
    pub builder: NodeId,
    pub group: GroupName,
    /// Request, in the format of the daemon's API.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    signed_at: UnixTime,
    credential: SignedCredential,
    signature: Signature,
}

/// Why a server rejects a build request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildRejection {
    /// The signature is wrong, or the request is for another server.
    #[error("no key of this mesh has signed the request for this server")]
    Unsigned,
    /// The request is a replay, or a clock is wrong.
    #[error("the clocks of this machine and of the server that builds differ by more than a day")]
    Stale,
    /// The key is no longer valid.
    #[error("the key {0} was revoked, or has expired")]
    Invalid(KeyName),
    /// The key lacks a permission.
    #[error(transparent)]
    Key(#[from] KeyRejection),
    /// The group, and so its variables, belong to a service that the key may not release.
    #[error(transparent)]
    Service(#[from] ReleaseError),
    /// The group's servers or its builder have changed.
    #[error("the server that builds for {0} has just changed; run the same command again")]
    OtherServer(GroupName),
}

impl SignedBuildRequest {
    pub fn sign(
        signer: &Signer,
        at: UnixTime,
        builder: NodeId,
        group: GroupName,
        body: Vec<u8>,
    ) -> Self {
        let credential = signer.signed_credential().clone();
        let request = Self {
            builder,
            group,
            body,
            signed_at: at,
            credential,
            signature: Signature(Vec::new()),
        };
        Self { signature: signer.sign_build_call(&request.signed_bytes()), ..request }
    }

    fn signed_bytes(&self) -> Vec<u8> {
        codec::encode(&(
            self.builder,
            &self.group,
            self.signed_at,
            blake3::hash(&self.body).as_bytes(),
        ))
    }
}

impl ClusterState {
    /// Returns the server that runs a build submitted on the node `local_node`: the group's
    /// builder, or else one of the group's servers. The choice is stable, because that server has
    /// the build cache, and the job that a repeated command refers to.
    pub fn choose_builder(
        &self,
        group: &GroupName,
        local_node: NodeId,
        is_connected: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        self.builder_of(group).or_else(|| {
            let members = self.groups.get(group)?.members.iter();
            let reachable_members =
                members.filter(|(node, _)| **node == local_node || is_connected(**node));
            // Prefer this node, and then a member that has proved ready and is neither quarantined
            // nor absent.
            let builder = reachable_members.min_by_key(|(node, member)| {
                (**node != local_node, member.state != MemberState::Counted)
            });
            builder.map(|(node, _)| *node)
        })
    }

    /// Checks that the server `local_node` may serve the request, and returns the newest credential
    /// of the key that signed it.
    pub fn check_build_request(
        &self,
        now: UnixTime,
        local_node: NodeId,
        request: &SignedBuildRequest,
    ) -> Result<Credential, BuildRejection> {
        let has_signed = |signer: &Credential| {
            key::verify(
                &signer.key.0,
                SignaturePurpose::BuildCall,
                &request.signed_bytes(),
                &request.signature,
            )
            .is_ok()
        };
        let signer = self.mesh().and_then(|mesh| request.credential.verify(mesh.0).ok());
        let signer = signer
            .filter(|signer| request.builder == local_node && has_signed(signer))
            .ok_or(BuildRejection::Unsigned)?;
        let (key, group) = (self.credentials.newest(&signer), &request.group);
        if now.0.abs_diff(request.signed_at.0) > REQUEST_TTL_SECS {
            return Err(BuildRejection::Stale);
        }
        if key.is_revoked() || key.is_expired_at(now) {
            return Err(BuildRejection::Invalid(key.name.clone()));
        }
        // A key that both manages the group and publishes releases needs no build permission: it
        // can already run any code by setting variables.
        if !key.rights.groups.contains(group) || key.rights.services.is_empty() {
            crate::log::ownership::check_permission(key, Permission::Build, group)?;
        }
        if let Some(service) = self.groups.get(group).and_then(|group| group.service.as_ref()) {
            release::check_publisher(key, service)?;
        }
        if self.choose_builder(group, local_node, |_| false) != Some(local_node) {
            return Err(BuildRejection::OtherServer(group.clone()));
        }
        Ok(key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::ClusterCommand;
    use crate::tests::{TestCluster, key, node, test_signer};
    use baton_mesh::trust::credential::{Rights, Scope};

    #[test]
    fn build_needs_a_valid_key_with_permission_and_a_matching_signature() {
        let (mut mesh, root) = (TestCluster::new(3, "1"), test_signer().0);
        let group = mesh.group.clone();
        let appoint = |rights| Signer::issue(&root, key(90), "ci".parse().unwrap(), rights, None);
        let request = |rights| {
            SignedBuildRequest::sign(&appoint(rights), UnixTime(1), node(2), group.clone(), vec![1])
        };
        let check = |mesh: &TestCluster, request: &SignedBuildRequest| {
            mesh.cluster.check_build_request(UnixTime(1), node(2), request).map(drop)
        };
        let old = Rights::deployer(Scope::All, Scope::All);
        let new = Rights { permissions: [Permission::Build].into(), ..old.clone() };
        let valid = request(new.clone());
        assert_eq!(
            [&valid, &request(Rights::all())].map(|request| check(&mesh, request)),
            [Ok(()), Ok(())]
        );
        for wrong in [
            request(old.clone()),
            request(Rights::for_commands(Scope::All)),
            request(Rights {
                deployments: Scope::Only(["other".parse().unwrap()].into()),
                ..new.clone()
            }),
            request(Rights { services: Scope::Only(["other".parse().unwrap()].into()), ..new }),
            SignedBuildRequest { body: vec![2], ..valid.clone() },
        ] {
            assert!(check(&mesh, &wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(
            mesh.cluster.check_build_request(UnixTime(1), node(3), &valid),
            Err(BuildRejection::Unsigned)
        );
        assert_eq!(
            mesh.cluster.check_build_request(UnixTime(REQUEST_TTL_SECS + 2), node(2), &valid),
            Err(BuildRejection::Stale)
        );
        let credential = SignedCredential::issue(&root, &appoint(old).credential().revocation());
        mesh.submit_ok(1, ClusterCommand::SetCredential { credential, person: String::new() });
        assert!(matches!(check(&mesh, &valid), Err(BuildRejection::Invalid(_))));
    }
}
