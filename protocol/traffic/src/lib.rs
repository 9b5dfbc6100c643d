//! How users reach a service: its [`balancer`]s, its [`site`], and the [`visit`] that requests its
//! pages as a user would. Nothing here knows the log or a rollout.

pub mod balancer;
pub mod site;
pub mod visit;
