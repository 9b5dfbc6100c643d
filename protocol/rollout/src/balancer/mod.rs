//! What the log knows of a group's load balancers. `baton_traffic` interprets their readings.

mod apply;
mod leader;
pub mod port_access;
pub mod trusted_proxies;
