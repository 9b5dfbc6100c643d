//! Decisions that build on the log and its rollouts, and that no rollout needs.
//!
//! - [`monitor`]: when something counts as a problem, and which node notifies the admins
//! - [`events`]: the changes that admins are notified of
//! - [`preview`]: what a change of a group's document would do
//! - [`deploy_queue`]: the order of the deployments that wait
//! - [`follow`]: which commit of a repository a follower deploys
//! - [`workflow`]: plans for work on several servers
//! - [`address_choice`], [`proxy_chain`]: how a balancer reaches a server, and whom it trusts
//! - [`shared_storage`]: whether servers see the same data

pub mod address_choice;
pub mod deploy_queue;
pub mod events;
pub mod follow;
pub mod monitor;
pub mod preview;
pub mod proxy_chain;
pub mod shared_storage;
pub mod workflow;
