//! Small tools of this machine that several folders need: users, programs, container engines, sockets and the modes of files.

pub mod access;
pub mod engine;
pub mod file;
pub(crate) mod http_client;
pub(crate) mod mounts;
pub(crate) mod older_systemd;
pub mod paths;
pub(crate) mod processes;
pub(crate) mod program;
pub mod saved;
pub(crate) mod shutdown;
pub mod systemctl;
pub(crate) mod tcp_table;
pub mod user;
