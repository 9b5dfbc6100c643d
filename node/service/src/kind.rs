//! Kinds of services, and how each kind is started, stopped and matched to its release. Other
//! modules call these methods instead of inspecting the settings.
//!
//! The server's settings determine the kind of a group. A release that consists only of files has
//! its own kind, except in an adopted group.
//!
//! To add a kind, add a variant to [`ServiceKind`] and handle it in each method below.

use baton_spec::service::ServiceSpec;

use baton_host::config::{GroupConfig, UnitOrigin};

/// Kind of a group's service on this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceKind {
    /// The release's executable under a shim, on a server where systemd has not started the daemon.
    Shim,
    /// The release's executable, in a unit that baton generates.
    Process,
    /// The release's image, in a unit that baton generates. Such a group also accepts a release
    /// with an executable, for example in a rollback.
    Container,
    /// A unit that an admin has written. baton replaces only the service's files.
    Adopted,
    /// Files that a web server reads. Only their workers and tasks run, under this init system.
    Files(InitSystem),
}

/// Program that has started the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitSystem {
    /// systemd, which then runs all services.
    Systemd,
    Other,
}

/// How a service gets its release and starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMethod {
    /// The daemon sends a request to the service's shim.
    Shim,
    /// baton generates the units of the service and its workers from `baton.toml`, and creates the
    /// user and the directories.
    GeneratedUnit,
    /// baton adds a drop-in that mounts the release. The unit, its workers, its user and its
    /// directories already exist on the server.
    DropIn,
}

/// Where the stop signal and the stop timeout come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSettingsSource {
    /// `[run]` of the release that is stopped.
    Release,
    /// The unit's own settings.
    Unit,
}

/// How to find out which release a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseDetection {
    /// The shim has a record of its child.
    ShimRecord,
    /// The release is mounted at the service's directory, unless the process still uses the files
    /// from before its adoption.
    Mount,
    /// The release is mounted, or the process is a container engine's client whose arguments name
    /// the image.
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
            _ if !release.is_files_only => self,
            Self::Shim => Self::Files(InitSystem::Other),
            Self::Process | Self::Container | Self::Adopted => Self::Files(InitSystem::Systemd),
            Self::Files(_) => self,
        }
    }

    /// Returns whether the service has a process that listens on its port and handles requests.
    pub fn has_process(self) -> bool {
        match self {
            Self::Shim | Self::Process | Self::Container | Self::Adopted => true,
            Self::Files(_) => false,
        }
    }

    pub fn start_method(self) -> StartMethod {
        match self {
            Self::Shim | Self::Files(InitSystem::Other) => StartMethod::Shim,
            Self::Process | Self::Container | Self::Files(InitSystem::Systemd) => {
                StartMethod::GeneratedUnit
            }
            Self::Adopted => StartMethod::DropIn,
        }
    }

    pub fn stop_settings_source(self) -> StopSettingsSource {
        match self {
            Self::Shim | Self::Process | Self::Container | Self::Files(_) => {
                StopSettingsSource::Release
            }
            Self::Adopted => StopSettingsSource::Unit,
        }
    }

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
    pub fn detect() -> Self {
        if super::systemd::runs_this_process() { Self::Systemd } else { Self::Other }
    }
}
