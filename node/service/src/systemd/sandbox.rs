//! The protections of systemd for the units that run a release.
//!
//! They take nothing that an admin gives by the modes of files, and leave graphics cards, JIT compilers
//! and the sandbox of a headless browser working.

use std::path::Path;

use baton_host::{systemd_compat, user};

use crate::isolation::scratch;
use crate::launch::{Launch, Launcher};

/// The capabilities are those that an admin's `AmbientCapabilities=` usually names.
const PROTECTIONS: &str = "\
    CapabilityBoundingSet=CAP_NET_BIND_SERVICE CAP_NET_RAW CAP_IPC_LOCK CAP_SYS_NICE\n\
    ProtectProc=invisible\n\
    ProtectControlGroups=yes\n\
    ProtectKernelTunables=yes\n\
    ProtectKernelModules=yes\n\
    ProtectKernelLogs=yes\n\
    ProtectHostname=yes\n\
    LockPersonality=yes\n\
    SystemCallFilter=~@clock @cpu-emulation @module @obsolete @raw-io @reboot @swap\n\
    SystemCallErrorNumber=EPERM\n";

impl Launcher {
    /// Returns the lines for a unit that runs as `user`. A converted unit keeps the protections that
    /// its admin has chosen.
    pub(crate) fn sandbox_lines(&self, launch: &Launch, user: &str) -> String {
        if self.config.converted.is_some() || user == "root" {
            return String::new();
        }
        let (unit, local_files) = (&self.config.unit, self.directory().local_files());
        let data_paths =
            unit.persist.iter().filter_map(|it| local_files.join(it).canonicalize().ok());
        let data_paths = Vec::from_iter(data_paths.chain([unit.directory.clone()]));
        let has_data_in = |parents: &[&str]| {
            data_paths.iter().any(|path| parents.iter().any(|parent| path.starts_with(parent)))
        };
        let is_own = user == user::service_user(self.group.as_str());
        // A web server reaches such a socket from outside.
        let socket = launch.spec.ready.http_options.socket.as_deref().map(Path::new);
        let shares_tmp =
            socket.is_some_and(|it| it.starts_with("/tmp") || it.starts_with("/var/tmp"));
        let optional_lines = [
            (!has_data_in(&["/usr", "/etc"]), "ProtectSystem=full\n".to_owned()),
            (is_own && !has_data_in(&["/home", "/root"]), "ProtectHome=read-only\n".to_owned()),
            (is_own && !shares_tmp && !has_data_in(&["/tmp", "/var/tmp"]), scratch::tmp_line(user)),
        ];
        let supported = PROTECTIONS.split_inclusive('\n').filter(|it| systemd_compat::supports(it));
        let optional_lines = optional_lines.iter().filter(|(applies, _)| *applies);
        supported.chain(optional_lines.map(|(_, line)| line.as_str())).collect()
    }
}
