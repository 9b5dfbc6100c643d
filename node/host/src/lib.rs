//! A Linux machine with baton on it: its configuration, its keys, its store of releases, and what its kernel tells.
//!
//! * [`config`]: `node.toml`; [`keys`]: the node's files of keys; [`store`]: the releases on its disk; [`hash_cache`]: files that need not be read again; [`modified_files`]: files that the scrub has not repaired; [`daemon`]: baton's own unit
//! * [`follower_state`]: what `baton follow` tells the daemon; [`build_job`]: deployments with a build, which outlast their command
//! * [`build_caches`]: the home of builds; [`versions`]: automatic versions of releases
//! * [`site`]: the files of nginx and PHP-FPM for a group; [`nginx`]: that program and its configuration; [`dir_handle`]: the way through directories that other users can change
//! * [`connection`]: TCP and TLS with a key; [`connection_limit`]: bounds on connections; [`clock`]: time since the boot; [`kernel`]: calls that macOS lacks
//! * [`user`], [`processes`], [`mounts`], [`tcp_table`], [`executable`], [`shutdown`], [`systemd_compat`]: facts of the machine; [`memory`]: what an idle daemon gives back

pub mod build_caches;
pub mod build_job;
pub mod clock;
pub mod config;
pub mod connection;
pub mod connection_limit;
pub mod daemon;
pub mod dir_handle;
pub mod executable;
pub mod follower_state;
pub mod hash_cache;
pub mod kernel;
pub mod keys;
pub mod memory;
pub mod modified_files;
pub mod mounts;
pub mod nginx;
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
