//! Join tokens that the mesh knows, and how often each was used.

use serde::{Deserialize, Serialize};

use crate::fleet::Fleet;
use crate::fleet::event::{Event, Refusal};
use baton_base::id::KeyId;
use baton_base::time::UnixTime;
use baton_mesh::trust::certificate::{SignedGrant, TokenGrant};

/// Maximum number of tokens that the mesh remembers. Expired ones make room for new ones.
const TOKENS_MAX: usize = 1_000;

/// Join token that was announced or used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownToken {
    /// Conditions of the token.
    pub grant: TokenGrant,
    /// Number of nodes admitted with the token.
    pub admitted: u32,
    /// Whether the token admits nobody any more, by order of a person.
    pub is_withdrawn: bool,
}

impl KnownToken {
    /// Returns why the token admits nobody any more, if so.
    pub fn obstacle(&self, now: UnixTime) -> Option<Refusal> {
        if self.is_withdrawn {
            return Some(Refusal::TokenWithdrawn);
        }
        if self.grant.is_expired_at(now) {
            return Some(Refusal::TokenExpired);
        }
        (self.admitted >= self.grant.uses).then_some(Refusal::TokenUsedUp(self.grant.uses))
    }
}

impl Fleet {
    /// Returns the token with this public key.
    pub fn token(&self, token: KeyId) -> Option<&KnownToken> {
        self.tokens.get(&token)
    }

    /// Returns the tokens that were announced or used, with their public keys.
    pub fn tokens(&self) -> impl Iterator<Item = (KeyId, &KnownToken)> {
        self.tokens.iter().map(|(token, known)| (*token, known))
    }

    /// Adds a token, so that it can be listed and withdrawn before its first use.
    pub(super) fn announce_token(
        &mut self,
        signed: &SignedGrant,
        now: UnixTime,
    ) -> Result<Vec<Event>, Refusal> {
        let (mesh, _) = self.mesh.as_ref().ok_or(Refusal::NotMember)?;
        let grant = signed.verify(*mesh).map_err(|error| Refusal::Untrusted(error.to_string()))?;
        self.known_token(&grant, now).map(|_| Vec::new())
    }

    pub(super) fn withdraw_token(&mut self, token: KeyId) -> Result<Vec<Event>, Refusal> {
        let unknown = || Refusal::Unknown(format!("join token {}", token.short()));
        self.tokens.get_mut(&token).ok_or_else(unknown)?.is_withdrawn = true;
        Ok(Vec::new())
    }

    /// Returns the token of a grant, after adding it if it is new.
    pub(super) fn known_token(
        &mut self,
        grant: &TokenGrant,
        now: UnixTime,
    ) -> Result<&mut KnownToken, Refusal> {
        if !self.tokens.contains_key(&grant.token) && self.tokens.len() >= TOKENS_MAX {
            self.tokens.retain(|_, known| !known.grant.is_expired_at(now));
            if self.tokens.len() >= TOKENS_MAX {
                let text = format!("the mesh has {TOKENS_MAX} join tokens that have not expired");
                return Err(Refusal::Limit(text));
            }
        }
        let new = || KnownToken { grant: grant.clone(), admitted: 0, is_withdrawn: false };
        Ok(self.tokens.entry(grant.token).or_insert_with(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::command::Command;
    use crate::fleet::group::Ports;
    use crate::fleet::tests::{Mesh, key, new_token, node};
    use baton_base::id::Incarnation;
    use baton_mesh::trust::certificate::ServerRights;
    use baton_mesh::trust::credential::Scope;

    fn id(number: u8) -> KeyId {
        KeyId(key(number).public())
    }

    fn withdraw(mesh: &mut Mesh, token: u8) {
        mesh.ok(1, Command::WithdrawToken { token: id(token), person: String::new() });
    }

    #[test]
    fn a_withdrawn_token_admits_nobody_even_if_it_is_announced_again() {
        let mut mesh = Mesh::new(4, "1");
        let token = new_token(20, 3, ServerRights::all());
        let announce =
            Command::AnnounceToken { grant: token.signed_grant(), person: String::new() };
        mesh.ok(1, announce.clone());
        assert_eq!(mesh.join(21, &token), Ok(()));
        assert_eq!(mesh.fleet.token(id(20)).unwrap().admitted, 1);
        withdraw(&mut mesh, 20);
        mesh.ok(2, announce);
        assert_eq!(mesh.join(22, &token), Err(Refusal::TokenWithdrawn));
        assert!(mesh.fleet.members().contains_key(&node(21)));
    }

    #[test]
    fn the_token_of_a_removed_server_is_withdrawn() {
        let mut mesh = Mesh::new(4, "1");
        let token = new_token(20, 3, ServerRights::all());
        assert_eq!(mesh.join(21, &token), Ok(()));
        mesh.ok(1, Command::Remove { node: node(21), person: String::new() });
        assert_eq!(mesh.join(22, &token), Err(Refusal::TokenWithdrawn));
    }

    #[test]
    fn a_server_takes_part_only_in_the_groups_of_its_token_until_a_person_allows_more() {
        let mut mesh = Mesh::new(4, "1");
        let only = |group: &str| Scope::Only([group.parse().unwrap()].into());
        let rights = ServerRights { groups: only("db"), balancers: Scope::nothing() };
        assert_eq!(mesh.join(21, &new_token(20, 3, rights)), Ok(()));
        let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
        let join = |group: &str| Command::JoinGroup {
            group: group.parse().unwrap(),
            ports: Ports::default(),
            incarnation,
        };
        let watch = Command::WatchBalancer { group, on: true, incarnation };
        mesh.ok(21, join("db"));
        let refused = mesh.say(21, join("web")).outcome.unwrap_err().to_string();
        assert!(refused.ends_with("baton nodes allow n21 --group web"), "{refused}");
        let refused = mesh.say(21, watch.clone()).outcome.unwrap_err().to_string();
        assert!(refused.ends_with("baton nodes allow n21 --balancer web"), "{refused}");

        let rights = ServerRights { groups: only("web"), balancers: only("web") };
        let (node, person) = (node(21), String::new());
        mesh.ok(1, Command::ExtendRights { node, rights, person });
        mesh.ok(21, join("web"));
        mesh.ok(21, join("db"));
        mesh.ok(21, watch);
    }

    #[test]
    fn expired_tokens_make_room_for_new_ones() {
        let mut fleet = Fleet::default();
        let grant = |number: usize, expires| {
            let mut token = KeyId([0; 32]);
            token.0[..8].copy_from_slice(&number.to_le_bytes());
            let grant = new_token(1, 1, ServerRights::all()).verified_grant().unwrap();
            TokenGrant { token, expires: UnixTime(expires), ..grant }
        };
        for number in 0..TOKENS_MAX {
            let expires = if number < 10 { 5 } else { 100 };
            assert!(fleet.known_token(&grant(number, expires), UnixTime(1)).is_ok());
        }
        assert!(fleet.known_token(&grant(TOKENS_MAX, 100), UnixTime(1)).is_err());
        assert!(fleet.known_token(&grant(TOKENS_MAX, 100), UnixTime(6)).is_ok());
        assert_eq!(fleet.tokens().count(), TOKENS_MAX - 9);
    }
}
