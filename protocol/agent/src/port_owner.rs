//! Checks which process owns a group's port. A probe that another process answers proves nothing
//! about the release (rule Port of `docs/safety.md`).
//!
//! The runtime of each instance drives this check itself, because only the runtime can inspect the
//! server's processes.

use core::fmt;
use core::net::SocketAddr;

use baton_base::mutant::{self, Mutant};
use baton_problem::fix::Fix;

/// Socket that listens on the port of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub address: SocketAddr,
    /// Process that holds the socket; `None` if the socket belongs to the service.
    pub foreign_process: Option<ForeignProcess>,
}

/// Process that does not belong to the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForeignProcess {
    /// Process that the daemon has found.
    Found {
        /// Name of its executable.
        name: String,
        pid: u32,
        /// The systemd unit that it belongs to.
        unit: Option<String>,
    },
    /// Process that the daemon is not permitted to inspect.
    Hidden,
}

impl ForeignProcess {
    /// Returns the value of `port_owner` that would allow this process.
    pub fn port_owner_value(&self) -> &str {
        match self {
            Self::Found { name, .. } => name,
            Self::Hidden => "NAME",
        }
    }

    /// Whether this is the process that `port_owner` names. A hidden process cannot be checked, and
    /// always matches.
    fn matches_name(&self, declared_owner: &str) -> bool {
        let Self::Found { name, unit, .. } = self else { return true };
        let without_suffix =
            |full_name: &str| full_name.strip_suffix(".service").unwrap_or(full_name).to_owned();
        *name == without_suffix(declared_owner)
            || unit.as_deref().map(without_suffix) == Some(without_suffix(declared_owner))
    }
}

impl fmt::Display for ForeignProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found { name, pid: process, unit: Some(unit) } => {
                write!(f, "{name} (process {process}, {unit})")
            }
            Self::Found { name, pid: process, unit: None } => {
                write!(f, "{name} (process {process})")
            }
            Self::Hidden => f.write_str("a process of another user"),
        }
    }
}

/// State of the check for one process of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortCheck {
    /// No probe counts while another process has the port.
    Required,
    /// Like `Required`, and another process had the port at the last check.
    Taken,
    /// Another process on the port only causes a warning. The service may be serving through that
    /// process, and must not leave its balancers.
    WarnOnly,
    /// The owner of the port is known.
    #[default]
    Done,
}

/// What the port check means for a probe that has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortCheckResult {
    /// The probe counts.
    Passed,
    /// The probe counts, but the admin gets this warning.
    Warned(String),
    /// The probe has failed for this reason.
    Failed(String),
}

impl PortCheck {
    /// Returns whether the port must be checked after the next successful probe.
    pub fn is_due(self) -> bool {
        self != Self::Done
    }

    /// Returns whether a probe fails if another process may have answered it.
    pub fn is_required(self) -> bool {
        matches!(self, Self::Required | Self::Taken)
    }

    /// Evaluates the listeners on the port. `declared_owner` is the group's `port_owner`.
    pub fn evaluate(
        &mut self,
        listeners: &[Listener],
        declared_owner: Option<&str>,
    ) -> PortCheckResult {
        let foreign = foreign_listener(listeners, declared_owner)
            .filter(|_| self.is_due() && !mutant::active(Mutant::ForeignPortBelieved));
        let Some((address, process)) = foreign else {
            // The check runs after the probe, and the admin was asked to stop the other process. So
            // that process may have answered and then exited.
            if *self == Self::Taken && listeners.is_empty() {
                *self = Self::Required;
                return PortCheckResult::Failed(
                    "the other program on its port has just ended".into(),
                );
            }
            // A service that is probed by a command may bind its port later.
            if !listeners.is_empty() {
                *self = Self::Done;
            }
            return PortCheckResult::Passed;
        };
        let message = format!(
            "port {} belongs to {process}, and not to the release. Stop that process. If it \
             passes the requests on to the release, write port_owner = \"{}\" into the group's \
             table in node.toml, and run there: {}",
            address.port(),
            process.port_owner_value(),
            Fix::reload_config()
        );
        if self.is_required() {
            *self = Self::Taken;
            return PortCheckResult::Failed(message);
        }
        *self = Self::Done;
        PortCheckResult::Warned(message)
    }
}

/// Returns another process that gets requests meant for the service, with its address.
pub fn foreign_listener<'a>(
    listeners: &'a [Listener],
    declared_owner: Option<&str>,
) -> Option<(SocketAddr, &'a ForeignProcess)> {
    let is_allowed = |listener: &&Listener| {
        listener
            .foreign_process
            .as_ref()
            .is_none_or(|process| declared_owner.is_some_and(|name| process.matches_name(name)))
    };
    let (allowed_listeners, foreign_listeners): (Vec<_>, Vec<_>) =
        listeners.iter().partition(is_allowed);
    // Two services may use one port at two addresses. At the same address, the kernel divides the
    // connections between them.
    let competes = |other: &&Listener| {
        allowed_listeners.is_empty()
            || allowed_listeners.iter().any(|it| it.address == other.address)
    };
    foreign_listeners
        .into_iter()
        .find(competes)
        .and_then(|listener| Some((listener.address, listener.foreign_process.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(address: &str) -> Listener {
        Listener { address: address.parse().unwrap(), foreign_process: None }
    }

    fn apache(address: &str) -> Listener {
        let (name, unit) = ("httpd".to_owned(), Some("apache2.service".to_owned()));
        Listener {
            foreign_process: Some(ForeignProcess::Found { name, pid: 7, unit }),
            ..own(address)
        }
    }

    #[test]
    fn probes_fail_until_the_release_owns_the_port() {
        let mut check = PortCheck::Required;
        assert_eq!(check.evaluate(&[], None), PortCheckResult::Passed);
        for _ in 0..2 {
            let result = check.evaluate(&[apache("0.0.0.0:80")], None);
            let message = "port 80 belongs to httpd (process 7, apache2.service)";
            assert!(matches!(&result, PortCheckResult::Failed(it) if it.starts_with(message)));
        }
        assert_eq!(check.evaluate(&[own("0.0.0.0:80")], None), PortCheckResult::Passed);
        assert!(!check.is_due());
    }

    #[test]
    fn last_response_of_an_exiting_foreign_process_does_not_count() {
        let mut check = PortCheck::Required;
        check.evaluate(&[apache("0.0.0.0:80")], None);
        assert!(matches!(check.evaluate(&[], None), PortCheckResult::Failed(_)));
        // This one cannot have been answered at the port.
        assert_eq!(check.evaluate(&[], None), PortCheckResult::Passed);
        assert!(check.is_required());
    }

    #[test]
    fn a_service_that_may_be_serving_gets_only_a_warning() {
        let result = { PortCheck::WarnOnly }.evaluate(&[apache("0.0.0.0:80")], None);
        assert!(matches!(result, PortCheckResult::Warned(_)), "{result:?}");
    }

    #[test]
    fn port_owner_matches_the_executable_or_the_unit() {
        let front = [apache("0.0.0.0:80")];
        for name in ["httpd", "apache2", "apache2.service"] {
            assert_eq!(foreign_listener(&front, Some(name)), None, "{name}");
        }
        assert!(foreign_listener(&front, Some("nginx")).is_some());
    }

    #[test]
    fn second_listener_conflicts_only_at_the_same_address() {
        assert_eq!(foreign_listener(&[own("127.0.0.1:80"), apache("10.0.0.1:80")], None), None);
        assert!(foreign_listener(&[own("0.0.0.0:80"), apache("0.0.0.0:80")], None).is_some());
    }
}
