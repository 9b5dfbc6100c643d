//! Grants and tokens of the first format. A grant is signed, so it stays as it is, and is converted whenever it is read.

use serde::Deserialize;

use crate::trust::certificate::{MemberRole, ServerRights, TokenGrant};
use crate::trust::key::Signature;
use baton_base::codec;
use baton_base::id::{KeyId, MeshId, MeshName};
use baton_base::time::UnixTime;

/// Returns whether these are the bytes of a join token of the first format. It names no voters, so nobody can join with it.
pub(crate) fn is_token(body: &[u8]) -> bool {
    codec::decode::<(MeshName, Vec<u8>, Signature, [u8; 32], Vec<String>)>(body).is_ok()
}

#[derive(Deserialize)]
pub(crate) struct GrantV1(MeshId, KeyId, UnixTime, u32, MemberRole);

impl From<GrantV1> for TokenGrant {
    fn from(GrantV1(mesh, token, expires, uses, role): GrantV1) -> Self {
        Self { mesh, token, expires, uses, role, rights: ServerRights::all() }
    }
}
