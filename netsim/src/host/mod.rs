//! Simulated hosts: a daemon that may be dead, and what outlives it.
//!
//! * `lifecycle`: starts, stops, crashes and losses; `disk`: data that survives a crash
//! * `service`, `store`, `balancer`: models of the node's service, its releases, and the load balancer; `users`: their requests
//! * `tasks`, `jobs`: tasks and jobs of releases that the host runs; `gates`: gates that it measures; `hooks`: hooks that it runs
//! * `service_steps`: the time that a service takes to start, to get ready and to end; `shared_socket`: which instance answers a probe
//! * `shutdown`: the drain before the machine goes off; `follower`: the process of `baton follow`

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
