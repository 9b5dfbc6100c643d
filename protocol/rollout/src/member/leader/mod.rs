//! The leader chooses the [`voters`], by the links between the members.

pub mod connectivity;
mod reach;
pub mod voters;
