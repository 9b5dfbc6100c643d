//! Small tools of this machine that several folders need: users, programs, container engines, sockets and the modes of files.

pub mod daemon;
pub(crate) mod mounts;
pub(crate) mod older_systemd;
pub(crate) mod processes;
pub(crate) mod program;
pub(crate) mod shutdown;
pub(crate) mod tcp_table;
pub mod user;
