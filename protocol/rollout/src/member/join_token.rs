//! Join tokens that the mesh knows, and how often each was used.

use super::state::KnownToken;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::KeyId;
use baton_base::time::UnixTime;
use baton_mesh::trust::certificate::{SignedGrant, TokenGrant};

/// Maximum number of tokens that the mesh remembers. Expired ones make room for new ones.
const TOKENS_MAX: usize = 1_000;

impl ClusterState {
    /// Returns the tokens that were announced or used, with their public keys.
    pub fn tokens(&self) -> impl Iterator<Item = (KeyId, &KnownToken)> {
        self.tokens.iter().map(|(token, known_token)| (*token, known_token))
    }

    /// Adds a token, so that it can be listed and withdrawn before its first use.
    pub(crate) fn announce_token(
        &mut self,
        signed: &SignedGrant,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (mesh, _) = self.mesh.as_ref().ok_or(CommandRejection::NotMember)?;
        let grant =
            signed.verify(*mesh).map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        self.get_or_insert_token(&grant, now).map(|_| Vec::new())
    }

    pub(crate) fn withdraw_token(
        &mut self,
        token: KeyId,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let unknown_token_error =
            || CommandRejection::Unknown(format!("join token {}", token.short()));
        self.tokens.get_mut(&token).ok_or_else(unknown_token_error)?.is_withdrawn = true;
        Ok(Vec::new())
    }

    /// Returns the token of a grant, after adding it if it is new.
    pub(crate) fn get_or_insert_token(
        &mut self,
        grant: &TokenGrant,
        now: UnixTime,
    ) -> Result<&mut KnownToken, CommandRejection> {
        if !self.tokens.contains_key(&grant.token) && self.tokens.len() >= TOKENS_MAX {
            self.tokens.retain(|_, known_token| !known_token.grant.is_expired_at(now));
            if self.tokens.len() >= TOKENS_MAX {
                let text = format!("the mesh has {TOKENS_MAX} join tokens that have not expired");
                return Err(CommandRejection::Limit(text));
            }
        }
        let new_token =
            || KnownToken { grant: grant.clone(), admitted_count: 0, is_withdrawn: false };
        Ok(self.tokens.entry(grant.token).or_insert_with(new_token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::ClusterCommand;
    use crate::tests::{TestCluster, key, new_token, node};
    use baton_base::id::Incarnation;
    use baton_mesh::trust::certificate::ServerRights;
    use baton_mesh::trust::credential::Scope;
    use baton_traffic::balancer::ports::Ports;

    fn id(number: u8) -> KeyId {
        KeyId(key(number).public())
    }

    fn withdraw(mesh: &mut TestCluster, token: u8) {
        mesh.submit_ok(
            1,
            ClusterCommand::WithdrawToken { token: id(token), person: String::new() },
        );
    }

    #[test]
    fn withdrawn_token_stays_withdrawn_when_announced_again() {
        let mut mesh = TestCluster::new(4, "1");
        let token = new_token(20, 3, ServerRights::all());
        let announce =
            ClusterCommand::AnnounceToken { grant: token.signed_grant(), person: String::new() };
        mesh.submit_ok(1, announce.clone());
        assert_eq!(mesh.join(21, &token), Ok(()));
        assert_eq!(mesh.cluster.tokens[&id(20)].admitted_count, 1);
        withdraw(&mut mesh, 20);
        mesh.submit_ok(2, announce);
        assert_eq!(mesh.join(22, &token), Err(CommandRejection::TokenWithdrawn));
        assert!(mesh.cluster.members().contains_key(&node(21)));
    }

    #[test]
    fn the_token_of_a_removed_server_is_withdrawn() {
        let mut mesh = TestCluster::new(4, "1");
        let token = new_token(20, 3, ServerRights::all());
        assert_eq!(mesh.join(21, &token), Ok(()));
        mesh.submit_ok(1, ClusterCommand::Remove { node: node(21), person: String::new() });
        assert_eq!(mesh.join(22, &token), Err(CommandRejection::TokenWithdrawn));
    }

    #[test]
    fn server_is_limited_to_its_tokens_groups_until_rights_are_extended() {
        let mut mesh = TestCluster::new(4, "1");
        let only = |group: &str| Scope::Only([group.parse().unwrap()].into());
        let rights = ServerRights { groups: only("db"), balancers: Scope::nothing() };
        assert_eq!(mesh.join(21, &new_token(20, 3, rights)), Ok(()));
        let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
        let join = |group: &str| ClusterCommand::JoinGroup {
            has_activation: false,
            group: group.parse().unwrap(),
            ports: Ports::default(),
            incarnation,
        };
        let watch = ClusterCommand::WatchBalancer { group, on: true, incarnation };
        mesh.submit_ok(21, join("db"));
        let refused = mesh.submit(21, join("web")).outcome.unwrap_err().to_string();
        insta::assert_snapshot!(refused, @"the join token of n21 does not allow that; to allow it, on a server that may give orders: baton nodes allow n21 --group web");
        let refused = mesh.submit(21, watch.clone()).outcome.unwrap_err().to_string();
        insta::assert_snapshot!(refused, @"the join token of n21 does not allow that; to allow it, on a server that may give orders: baton nodes allow n21 --balancer web");

        let rights = ServerRights { groups: only("web"), balancers: only("web") };
        let (node, person) = (node(21), String::new());
        mesh.submit_ok(1, ClusterCommand::ExtendRights { node, rights, person });
        mesh.submit_ok(21, join("web"));
        mesh.submit_ok(21, join("db"));
        mesh.submit_ok(21, watch);
    }

    #[test]
    fn expired_tokens_make_room_for_new_ones() {
        let mut cluster = ClusterState::default();
        let grant = |number: usize, expires| {
            let mut token = KeyId([0; 32]);
            token.0[..8].copy_from_slice(&number.to_le_bytes());
            let grant = new_token(1, 1, ServerRights::all()).verified_grant().unwrap();
            TokenGrant { token, expires: UnixTime(expires), ..grant }
        };
        for number in 0..TOKENS_MAX {
            let expires = if number < 10 { 5 } else { 100 };
            assert!(cluster.get_or_insert_token(&grant(number, expires), UnixTime(1)).is_ok());
        }
        assert!(cluster.get_or_insert_token(&grant(TOKENS_MAX, 100), UnixTime(1)).is_err());
        assert!(cluster.get_or_insert_token(&grant(TOKENS_MAX, 100), UnixTime(6)).is_ok());
        assert_eq!(cluster.tokens().count(), TOKENS_MAX - 9);
    }
}
