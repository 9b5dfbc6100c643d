//! The phases of a deployment, and what each server does in its turn.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_rollout::health::report::{ServiceCondition, ServiceReport};
use baton_rollout::legacy_text::parse_step;
use serde::{Deserialize, Serialize};

/// Part of a deployment's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum DeployPhase {
    /// The files travel from a laptop or a CI runner to a server.
    Upload,
    /// The deployment waits for other rollouts.
    Queue,
    /// The files are fetched, checked and made into a release.
    Pack,
    /// A server builds the sources, and makes the release.
    Build,
    /// The servers fetch the release.
    Transfer,
    /// A task runs, such as a migration.
    Tasks,
    /// Old instances finish their requests, and stop.
    Drain,
    /// New instances start, or files are switched and activated.
    Start,
    /// New instances stay ready for `min_healthy`.
    MinHealthy,
    /// A stage soaks, or its gates are measured.
    Soak,
    /// The rollout observes the release's requests.
    Watch,
    /// The rollout waits for a blocker, a leader or the next decision.
    Wait,
}

baton_base::display_as_serialized!(DeployPhase);

/// Time that a command has spent in one phase.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PhaseTime {
    /// Phase.
    pub phase: DeployPhase,
    /// Sum of its times.
    pub seconds: f64,
}

/// What a server does on its way to a release.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServerActivity {
    /// Phase to which it belongs.
    pub phase: DeployPhase,
    /// Words that follow "web1 is". They stay the same as long as the activity lasts.
    pub text: String,
}

impl ServerActivity {
    pub(super) fn new(service: &ServiceReport, target: ReleaseId, min_healthy: Duration) -> Self {
        use DeployPhase::{Drain, MinHealthy, Start};
        let spare = service.spare_on(target).filter(|condition| !condition.is_available());
        let (phase, text) = match spare.unwrap_or(&service.condition) {
            ServiceCondition::Settling if spare.is_some() || service.release == Some(target) => {
                let seconds = min_healthy.as_secs_f64();
                (MinHealthy, format!("ready; proving it for {seconds} s (--min-healthy)"))
            }
            ServiceCondition::Moving { step } => {
                let step = parse_step(step);
                (if step.ends_old_instance { Drain } else { Start }, step.activity.to_owned())
            }
            ServiceCondition::AwaitsBalancer => {
                (Start, "ready; waiting for the balancer to send to it".to_owned())
            }
            ServiceCondition::Available | ServiceCondition::Settling => {
                (Start, "changing to the release".to_owned())
            }
            _ => (Start, "not ready yet".to_owned()),
        };
        Self { phase, text }
    }
}
