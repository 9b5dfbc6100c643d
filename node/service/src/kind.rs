//! Kinds of services, and how each kind starts, stops and is seen. Other files ask here, and test no setting themselves.
//!
//! The server's settings choose the kind of a group. A release of files has a kind of its own, in every group but an adopted one.
//!
//! To add a kind, add it to [`ServiceKind`], and answer each question below.

use baton_spec::service::ServiceSpec;

use baton_host::config::{GroupConfig, UnitOrigin};

/// Kind of a group's service on this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceKind {
    /// Program of the release, on a server where systemd has not started the daemon.
    Shim,
    /// Program of the release, in a unit that baton writes.
    Process,
    /// Image of the release, in a unit that baton writes. Such a group also takes a release with a program, as after a rollback.
    Container,
    /// Unit that a person has written, and whose files baton replaces.
    Adopted,
    /// Files that a web server reads. Only their workers and tasks run, under this program.
    Files(InitSystem),
}

/// Program that has started the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitSystem {
    /// systemd, which then runs all services.
    Systemd,
    /// Any other one.
    Other,
}

/// Way in which a service gets its release and starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMethod {
    /// The daemon asks the service's shim.
    Shim,
    /// baton writes the whole unit from `baton.toml`, also for each worker, and makes the user and the directories.
    GeneratedUnit,
    /// baton adds a drop-in that mounts the release. The unit, its workers, its user and its directories are those of the server.
    DropIn,
}

/// Source of the signal and the time limit with which a service stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSettingsSource {
    /// `[run]` of the release that is stopped.
    Release,
    /// The unit's own settings.
    Unit,
}

/// Way to see which release a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseDetection {
    /// The shim has a record of its child.
    ShimRecord,
    /// The release is mounted at the service's directory, unless the process has the files from before its adoption.
    Mount,
    /// The release is mounted, or the process is the client of an engine, and its arguments name the image.
    MountOrImage,
}

impl ServiceKind {
    /// Returns the kind of a group's service; `None` if its settings work only under systemd.
    pub fn from_config(config: &GroupConfig, init: InitSystem) -> Option<Self> {
        match init {
            InitSystem::Other if config.needs_systemd() => None,
            InitSystem::Other if !config.unit.is_adopted() => Some(Self::Shim),
            InitSystem::Other | InitSystem::Systemd => Some(Self::under_systemd(config)),
        }
    }

    /// Returns the kind of a group's service on a server where systemd runs it.
    pub fn under_systemd(config: &GroupConfig) -> Self {
        match (&config.unit.origin, &config.container) {
            (UnitOrigin::Adopted, _) => Self::Adopted,
            (UnitOrigin::Generated { .. }, Some(_)) => Self::Container,
            (UnitOrigin::Generated { .. }, None) => Self::Process,
        }
    }

    /// Returns the kind of a release in a group of this kind.
    pub fn for_release(self, release: &ServiceSpec) -> Self {
        match self {
            _ if !release.is_files => self,
            Self::Shim => Self::Files(InitSystem::Other),
            Self::Process | Self::Container | Self::Adopted => Self::Files(InitSystem::Systemd),
            Self::Files(_) => self,
        }
    }

    /// Returns whether a process of the service answers its requests, and has its port.
    pub fn has_process(self) -> bool {
        match self {
            Self::Shim | Self::Process | Self::Container | Self::Adopted => true,
            Self::Files(_) => false,
        }
    }

    /// Returns how the service starts.
    pub fn start_method(self) -> StartMethod {
        match self {
            Self::Shim | Self::Files(InitSystem::Other) => StartMethod::Shim,
            Self::Process | Self::Container | Self::Files(InitSystem::Systemd) => {
                StartMethod::GeneratedUnit
            }
            Self::Adopted => StartMethod::DropIn,
        }
    }

    /// Returns how the service stops.
    pub fn stop_settings_source(self) -> StopSettingsSource {
        match self {
            Self::Shim | Self::Process | Self::Container | Self::Files(_) => {
                StopSettingsSource::Release
            }
            Self::Adopted => StopSettingsSource::Unit,
        }
    }

    /// Returns how the release of a process is seen.
    pub fn release_detection(self) -> ReleaseDetection {
        match self {
            Self::Shim | Self::Files(InitSystem::Other) => ReleaseDetection::ShimRecord,
            // The container of an earlier configuration may still run.
            Self::Process | Self::Container => ReleaseDetection::MountOrImage,
            Self::Adopted | Self::Files(InitSystem::Systemd) => ReleaseDetection::Mount,
        }
    }
}

impl InitSystem {
    /// Returns the program that has started this process.
    pub fn detect() -> Self {
        if super::systemd::runs_this_process() { Self::Systemd } else { Self::Other }
    }
}
