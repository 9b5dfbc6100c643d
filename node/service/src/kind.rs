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
    Files(Init),
}

/// Program that has started the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Init {
    /// systemd, which then runs all services.
    Systemd,
    /// Any other one.
    Other,
}

/// Way in which a service gets its release and starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The daemon asks the service's shim.
    Shim,
    /// baton writes the whole unit from `baton.toml`, also for each worker, and makes the user and the directories.
    WrittenUnit,
    /// baton adds a drop-in that mounts the release. The unit, its workers, its user and its directories are those of the server.
    DropIn,
}

/// Source of the signal and the time limit with which a service stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// `[run]` of the release that is stopped.
    AsRelease,
    /// The unit's own settings.
    AsUnit,
}

/// Way to see which release a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sight {
    /// The shim has a record of its child.
    Record,
    /// The release is mounted at the service's directory, unless the process has the files from before its adoption.
    Mount,
    /// The release is mounted, or the process is the client of an engine, and its arguments name the image.
    MountOrImage,
}

impl ServiceKind {
    /// Returns the kind of a group's service; `None` if its settings work only under systemd.
    pub fn of(config: &GroupConfig, init: Init) -> Option<Self> {
        match init {
            Init::Other if config.needs_systemd() => None,
            Init::Other if !config.unit.is_adopted() => Some(Self::Shim),
            Init::Other | Init::Systemd => Some(Self::under_systemd(config)),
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
    pub fn with(self, release: &ServiceSpec) -> Self {
        match self {
            _ if !release.is_files => self,
            Self::Shim => Self::Files(Init::Other),
            Self::Process | Self::Container | Self::Adopted => Self::Files(Init::Systemd),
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
    pub fn start(self) -> Start {
        match self {
            Self::Shim | Self::Files(Init::Other) => Start::Shim,
            Self::Process | Self::Container | Self::Files(Init::Systemd) => Start::WrittenUnit,
            Self::Adopted => Start::DropIn,
        }
    }

    /// Returns how the service stops.
    pub fn stop(self) -> Stop {
        match self {
            Self::Shim | Self::Process | Self::Container | Self::Files(_) => Stop::AsRelease,
            Self::Adopted => Stop::AsUnit,
        }
    }

    /// Returns how the release of a process is seen.
    pub fn sight(self) -> Sight {
        match self {
            Self::Shim | Self::Files(Init::Other) => Sight::Record,
            // The container of an earlier configuration may still run.
            Self::Process | Self::Container => Sight::MountOrImage,
            Self::Adopted | Self::Files(Init::Systemd) => Sight::Mount,
        }
    }
}

impl Init {
    /// Returns the program that has started this process.
    pub fn here() -> Self {
        if super::systemd::runs_this_process() { Self::Systemd } else { Self::Other }
    }
}
