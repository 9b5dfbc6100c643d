//! Operation of services on this host: start, supervision, probes, drain and end.
//!
//! * [`shim`]: a small process per service that outlives the daemon and owns the child
//! * [`exec`]: the daemon's handle on that shim
//! * [`systemd`]: services in an adopted unit, or in one that baton writes
//! * [`probe`]: whether a service answers
//! * [`drain`]: the connections that it still has, from the kernel; `tcp_table`: those of any process
//! * [`secrets`]: values that no report may quote
//! * [`agent_check`]: answers to HAProxy; `http_check`: answers to other balancers
//! * [`logs`]: its output; `command`: a short command whose end is waited for

pub mod agent_check;
mod check_request;
pub(crate) mod command;
pub mod drain;
pub mod exec;
mod http_check;
pub mod logs;
pub mod memory;
pub mod probe;
pub(crate) mod program;
pub mod secrets;
pub mod shim;
pub mod systemd;
pub(crate) mod tcp_table;
