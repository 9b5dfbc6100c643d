//! View of the tokens with which servers join the mesh.

use baton_base::id::KeyId;
use baton_mesh::trust::certificate::MemberRole;
use baton_protocol::node::Node;
use baton_rollout::member::state::KnownToken;
use serde::{Deserialize, Serialize};

use super::credential::scope_names;

/// Join token, without the secret that admits servers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TokenView {
    /// Public key of the token, which is its id.
    pub token: String,
    /// Role of the servers that it admits.
    pub role: MemberRole,
    /// Number of servers that it may admit.
    pub uses: u32,
    /// Number of servers that it has admitted.
    pub admitted: u32,
    /// Time after which it admits nobody, in seconds since 1970.
    pub expires: u64,
    /// Whether it was withdrawn.
    pub is_withdrawn: bool,
    /// Groups whose services the servers may run; `None` for all.
    pub groups: Option<Vec<String>>,
    /// Groups whose balancers the servers may read; `None` for all.
    pub balancers: Option<Vec<String>>,
}

/// Returns the join tokens that were made or used, latest expiry first.
pub fn join_tokens(node: &Node) -> Vec<TokenView> {
    let view = |(token, known_token): (KeyId, &KnownToken)| TokenView {
        token: token.to_string(),
        role: known_token.grant.role,
        uses: known_token.grant.uses_max,
        admitted: known_token.admitted_count,
        expires: known_token.grant.expires.0,
        is_withdrawn: known_token.is_withdrawn,
        groups: scope_names(&known_token.grant.rights.groups),
        balancers: scope_names(&known_token.grant.rights.balancers),
    };
    let mut views: Vec<_> = node.cluster().tokens().map(view).collect();
    views.sort_by(|a, b| (b.expires, &a.token).cmp(&(a.expires, &b.token)));
    views
}
