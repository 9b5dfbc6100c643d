//! Load balancers: what they do with each server, and how they share out the users.

pub mod cookie;
pub mod external;
pub mod reading;
pub mod upstream_selection;
pub mod weight;
