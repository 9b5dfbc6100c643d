//! Grants (what a join token allows) and tokens in format 1. A grant is signed and cannot be
//! rewritten, so it is converted each time it is read.

use serde::Deserialize;

use crate::trust::certificate::{MemberRole, ServerRights, TokenGrant};
use crate::trust::key::Signature;
use baton_base::codec;
use baton_base::id::{KeyId, MeshId, MeshName};
use baton_base::time::UnixTime;

/// Returns whether `body` is a join token in format 1. Such a token names no voters, so nobody can
/// join with it.
pub(crate) fn is_token(body: &[u8]) -> bool {
    codec::decode::<(MeshName, Vec<u8>, Signature, [u8; 32], Vec<String>)>(body).is_ok()
}

#[derive(Deserialize)]
pub(crate) struct GrantV1(MeshId, KeyId, UnixTime, u32, MemberRole);

impl From<GrantV1> for TokenGrant {
    fn from(GrantV1(mesh, token, expires, uses, role): GrantV1) -> Self {
        Self { mesh, token, expires, uses_max: uses, role, rights: ServerRights::all() }
    }
}
