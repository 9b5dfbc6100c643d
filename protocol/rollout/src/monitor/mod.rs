//! Monitoring: which changes of the mesh people are told about, and which node tells them.
//!
//! Nothing here influences the mesh. Each node finds the events by itself, from its copy of the log.
//!
//! * [`event`]: events and their kinds; [`observer`]: finds them, by `rollouts`, `servers`, `health` and `jobs`
//! * [`problems`]: which changes in the list of problems have lasted; [`visits`]: when a site is asked; [`followers`]: when one is lost
//! * [`claims`]: lets one node send a notification, although many have the same destination

pub mod claims;
pub mod event;
pub mod followers;
mod health;
mod jobs;
pub mod observer;
pub mod problems;
mod rollouts;
mod servers;
#[cfg(test)]
mod tests;
pub mod visits;
