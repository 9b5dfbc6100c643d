//! A member of the mesh, and the join token with which it came.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::log::event::CommandRejection;
use baton_base::codec::Field;
use baton_base::id::{GroupName, Incarnation, NodeName, VoterId, ZoneName};
use baton_base::time::UnixTime;
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights, TokenGrant};
use baton_mesh::trust::credential::Scope;

/// Join token that was announced or used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownToken {
    /// Conditions of the token.
    pub grant: TokenGrant,
    /// Number of nodes admitted with the token.
    pub admitted_count: u32,
    /// Whether an admin has withdrawn the token.
    pub is_withdrawn: bool,
}

impl KnownToken {
    /// Returns why the token cannot be used, or `None` if it can.
    pub fn rejection(&self, now: UnixTime) -> Option<CommandRejection> {
        if self.is_withdrawn {
            return Some(CommandRejection::TokenWithdrawn);
        }
        if self.grant.is_expired_at(now) {
            return Some(CommandRejection::TokenExpired);
        }
        (self.admitted_count >= self.grant.uses_max)
            .then_some(CommandRejection::TokenUsedUp(self.grant.uses_max))
    }
}

pub const ADDRESSES_MAX: usize = 4;

/// Member of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Human-readable name of the node.
    pub name: NodeName,
    /// Role, which says whether the node runs services.
    pub role: MemberRole,
    /// Failure domain.
    pub zone: Option<ZoneName>,
    /// Addresses for other nodes.
    pub addresses: Vec<NodeAddress>,
    /// Last confirmed incarnation: the number of the current start of its daemon.
    pub incarnation: Incarnation,
    /// Proof of membership.
    pub certificate: NodeCertificate,
    /// Groups in which the node may take part.
    pub rights: ServerRights,
    /// Id of the voter that the member is or will become.
    pub voter: Option<VoterId>,
    /// Number of the last request for maintenance that this member sent.
    #[serde(rename = "last_maintenance")]
    pub last_maintenance_request: u64,
    /// Groups to which an operator has explicitly admitted the member.
    #[serde(with = "Field::<4>")]
    pub admitted_to: BTreeSet<GroupName>,
    /// Whether the member has left, and waits for its removal.
    #[serde(with = "Field::<4>")]
    pub has_left: bool,
}

impl Member {
    /// Returns whether an operator or a join token has named this specific group for the member. A
    /// right to all groups is not enough, because root on a staging server could then get
    /// production traffic.
    pub fn is_admitted_to(&self, group: &GroupName) -> bool {
        self.admitted_to.contains(group)
            || matches!(&self.rights.groups, Scope::Only(groups) if groups.contains(group))
    }
}

/// What happens to the join token of a removed member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenOnRemoval {
    /// The token is withdrawn, because whoever controls the server may have it.
    Withdrawn,
    Kept,
}
