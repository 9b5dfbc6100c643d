//! Model of the network between the hosts.
//!
//! - `link`: connections, delays and partitions
//! - `bulk`: how chunk transfers share the bandwidth
//! - `traffic`: connects both models to the daemons
//! - `topology`: links that are missing for good
//! - `meter`: traffic counters

pub mod bulk;
pub mod link;
pub mod meter;
pub mod topology;
pub mod traffic;
