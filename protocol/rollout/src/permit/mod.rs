//! Permits and the cap. A permit is the right of one node, its holder, to take services down.
//!
//! The log grants a permit only within the [`cap`] and the rule for [`zones`]. The holder confirms
//! it by the handshake in [`agent`], and notes each step in its [`journal`].

pub mod agent;
mod apply;
pub mod cap;
pub mod journal;
pub mod state;
pub mod timing;
mod zones;
