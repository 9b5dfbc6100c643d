//! Load balancers: what they do with each server, and how they share out the users.

pub mod config_warning;
pub mod cookie;
pub mod external;
pub mod group;
pub mod local;
pub mod ports;
pub mod reading;
pub mod state;
pub mod upstream_selection;
pub mod weight;
