//! Simulated hosts. Each has a daemon, which may be dead, and the state that outlives the daemon.
//!
//! - `lifecycle`: starts, stops, crashes and losses
//! - `disk`, `store`: data that survives a crash, and the stored releases
//! - `service`, `service_steps`: the service, and the time that it takes to start, get ready and
//!   stop
//! - `shared_socket`: which instance answers a probe
//! - `balancer`, `users`: the load balancer, and the requests that reach it
//! - `tasks`, `jobs`, `gates`, `hooks`: commands and measurements that a host runs
//! - `shutdown`: the drain before the machine powers off
//! - `follower`: the process of `baton follow`

pub mod balancer;
pub mod disk;
pub mod follower;
pub mod gates;
mod hooks;
pub mod jobs;
pub mod lifecycle;
pub mod once;
mod portions;
mod real_site;
pub mod service;
pub mod service_steps;
pub mod shared_socket;
pub mod shutdown;
pub mod simulated_host;
mod site;
pub mod store;
pub mod tasks;
pub mod users;
