//! Upgrades and downgrades of the daemons, at any moment. A daemon's version is modelled by its
//! level: the highest version of the mesh's protocol that it supports.

use core::time::Duration;

use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_protocol::node::LEVEL_RISE_DELAY;

use crate::engine::event::Host;
use crate::engine::world::World;

/// Longest time for which a daemon is down while its package is replaced.
const UPGRADE_DOWNTIME_MAX: Duration = Duration::from_secs(2);

impl World {
    /// Installs the daemon of another level on a host, without a permit. Returns whether the level
    /// changed.
    pub(crate) fn install_daemon(&mut self, host: Host, level: Level) -> bool {
        if self.hosts[host].config.level == level || self.hosts[host].is_lost {
            return false;
        }
        self.note(&format!("host {host} gets a daemon of level {level}"));
        let downtime = self.random_up_to(UPGRADE_DOWNTIME_MAX);
        self.crash_for(host, downtime);
        // The level rises automatically a week after the last upgrade. Some meshes backdate the
        // upgrade, so that this happens after a minute.
        let backdated_seconds =
            if self.shape.has_quick_level_rise { LEVEL_RISE_DELAY - 60 } else { 0 };
        let upgraded_at = UnixTime(self.wall_clock(host).0.saturating_sub(backdated_seconds));
        let machine = &mut self.hosts[host];
        (machine.config.level, machine.config.upgraded_at) = (level, upgraded_at);
        machine.installed_at = self.now;
        true
    }

    /// Upgrades a host that is too old for the mesh, as its status advises the admin to do.
    pub(crate) fn upgrade_if_too_old(&mut self, host: Host) {
        if self.checker.is_too_old(&self.hosts[host]) {
            self.tally.record("daemon too old for the mesh");
            self.install_daemon(host, Level::HIGHEST);
        }
    }
}
