//! Small tools of this machine that several folders need: users, programs, container engines, sockets and the modes of files.

pub(crate) mod http_client;
pub(crate) mod mounts;
pub(crate) mod older_systemd;
pub(crate) mod processes;
pub(crate) mod program;
pub(crate) mod shutdown;
pub mod systemctl;
pub(crate) mod tcp_table;
pub mod user;
