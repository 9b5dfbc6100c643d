//! Everything that baton keeps on, or reads from, the local Linux machine: configuration, keys, the
//! release store, nginx's files, and kernel state.
//!
//! The main modules are:
//! - [`config`]: `node.toml` and its overrides
//! - [`keys`]: the node's key files
//! - [`store`]: the releases on disk
//! - [`site`] and [`nginx`]: the nginx and PHP-FPM configuration of a group
//! - [`connection`]: TCP and TLS between nodes
//!
//! The other modules are small helpers for `/proc`, systemd, users and builds.

pub mod acl;
pub mod build_caches;
pub mod build_job;
pub mod clock;
pub mod config;
pub mod connection;
pub mod connection_limit;
pub mod daemon;
pub mod dir_handle;
pub mod executable;
pub mod external_address;
pub mod follower_state;
pub mod hash_cache;
pub mod kernel;
pub mod keys;
pub mod memory;
pub mod modified_files;
pub mod mounts;
pub mod nginx;
pub mod priority;
pub mod processes;
pub mod provisioning_records;
pub mod shutdown;
pub mod site;
pub mod snippet_files;
pub mod store;
pub mod systemd_compat;
pub mod tcp_table;
pub mod user;
pub mod versions;
