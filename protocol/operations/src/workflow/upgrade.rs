//! The plan for the upgrade of baton on one server. It also resumes an interrupted upgrade.

/// What has become of an earlier request for the upgrade's permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradePermit {
    Requested,
    Granted,
    /// Its work has been reported as over.
    Spent,
}

/// The installed baton, compared with the package.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstalledBinary {
    Same,
    Different,
    /// The comparison has failed, as it does for a half-installed package.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermitSource {
    EarlierRequest,
    NewRequest,
    /// The only server of a group could never get a permit. An upgrade stops no service, so it
    /// goes on without one, if nothing else is under way in the mesh.
    Unneeded,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeStep {
    Skip,
    /// Only return the permit.
    Finish,
    /// Back up the installed baton, wait for the permit, and install.
    Install(PermitSource),
    /// Install without a new backup, which could be of a half-installed package.
    Reinstall,
    /// Change nothing, because it is unknown what is installed.
    Refuse,
}

#[derive(Clone, Copy, Debug)]
pub struct UpgradeObservation {
    pub permit: Option<UpgradePermit>,
    /// Whether an upgrade has made its backup, and has not ended.
    pub has_backup: bool,
    /// Whether a group that allows no downtime has no other server.
    pub is_only_server: bool,
}

impl UpgradeObservation {
    /// Whether an earlier command may have left the package manager in the middle of its work.
    pub fn was_interrupted(&self) -> bool {
        self.permit.is_some() || (self.is_only_server && self.has_backup)
    }

    pub fn next_step(&self, binary: InstalledBinary) -> UpgradeStep {
        use InstalledBinary::{Different, Same, Unknown};
        use UpgradePermit::{Granted, Requested};
        // A backup counts only if an installation has begun. A leftover one may be of an even older
        // version.
        match (binary, self.permit) {
            (Same, None) => UpgradeStep::Skip,
            (Same, Some(_)) => UpgradeStep::Finish,
            (_, Some(Granted)) if self.has_backup => UpgradeStep::Reinstall,
            (Unknown, None) if self.was_interrupted() => UpgradeStep::Reinstall,
            (Unknown, _) => UpgradeStep::Refuse,
            (Different, Some(Requested | Granted)) => {
                UpgradeStep::Install(PermitSource::EarlierRequest)
            }
            (Different, None) if self.is_only_server => {
                UpgradeStep::Install(PermitSource::Unneeded)
            }
            (Different, _) => UpgradeStep::Install(PermitSource::NewRequest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::InstalledBinary::{Different, Same, Unknown};
    use super::PermitSource::{EarlierRequest, NewRequest, Unneeded};
    use super::UpgradePermit::{Granted, Requested, Spent};
    use super::UpgradeStep::{Finish, Install, Refuse, Reinstall, Skip};
    use super::*;

    #[test]
    fn repetition_goes_on_from_each_interruption() {
        let moments = [
            ("before", None, false, Different, Install(NewRequest)),
            ("waiting", Some(Requested), false, Different, Install(EarlierRequest)),
            ("granted", Some(Granted), false, Different, Install(EarlierRequest)),
            ("backed up", Some(Granted), true, Different, Reinstall),
            ("installing", Some(Granted), true, Unknown, Reinstall),
            ("installed", Some(Granted), true, Same, Finish),
            ("reported", Some(Spent), true, Same, Finish),
            ("returned", None, true, Same, Skip),
            ("rolled back", Some(Spent), false, Different, Install(NewRequest)),
        ];
        for (moment, permit, has_backup, binary, step) in moments {
            let observation = UpgradeObservation { permit, has_backup, is_only_server: false };
            assert_eq!(observation.next_step(binary), step, "{moment}");
        }
    }

    #[test]
    fn only_server_needs_no_permit_and_resumes_by_its_backup() {
        let step = |has_backup, binary| {
            UpgradeObservation { permit: None, has_backup, is_only_server: true }.next_step(binary)
        };
        assert_eq!([step(false, Different), step(true, Different)], [Install(Unneeded); 2]);
        assert_eq!([step(false, Unknown), step(true, Unknown)], [Refuse, Reinstall]);
    }

    #[test]
    fn leftover_backup_does_not_excuse_an_unknown_installation() {
        for permit in [None, Some(Requested), Some(Spent)] {
            let observation =
                UpgradeObservation { permit, has_backup: true, is_only_server: false };
            assert_eq!(observation.next_step(Unknown), Refuse, "{permit:?}");
        }
    }
}
