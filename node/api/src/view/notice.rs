//! The status messages ("notices") of a mesh: problems, activities in progress, and advice. The
//! rules that produce them are in `monitor/rules/`.

use baton_mesh::diagnosis::TargetState;
use baton_rollout::health::leader::status::Trouble;
use serde::{Deserialize, Serialize};

use super::{MeshStatus, list_names};
use crate::fix::{Fix, ShellContext};
use crate::shell::suggest;

/// Sentence about the mesh, with the command that helps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Notice"))]
pub struct StatusMessage {
    /// Importance of the notice.
    pub level: MessageLevel,
    /// Text in one line.
    pub text: String,
}

/// Importance of a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Level"))]
pub enum MessageLevel {
    /// A person should act.
    Problem,
    /// Something is under way.
    Activity,
    /// Nothing is urgent, but a person should know.
    Advice,
}

impl MessageLevel {
    /// All levels, the most important first, each with its heading.
    pub const HEADINGS: [(Self, &str); 3] = [
        (Self::Problem, "What needs you"),
        (Self::Activity, "What is happening"),
        (Self::Advice, "Good to know"),
    ];
}

impl MeshStatus {
    /// Returns the texts of the status messages at one level.
    pub fn messages_at(&self, level: MessageLevel) -> impl Iterator<Item = &str> {
        self.notices.iter().filter(move |it| it.level == level).map(|it| it.text.as_str())
    }

    /// Renders the problem messages again, with commands for the admin's shell.
    pub fn render_problems(&mut self, shell: &ShellContext) {
        if !self.problems.is_empty() {
            self.notices.retain(|notice| notice.level != MessageLevel::Problem);
            let texts = self.problems.iter().map(|problem| problem.lines(shell).join(". "));
            self.notices.splice(
                ..0,
                texts.map(|text| StatusMessage { level: MessageLevel::Problem, text }),
            );
        }
    }

    /// Returns a one-line summary, such as "All is well" or "2 problems need you".
    pub fn headline(&self) -> String {
        let rollouts = || self.groups.iter().flat_map(|it| &it.last_rollout);
        let troubles = || self.groups.iter().filter_map(|it| it.trouble);
        match self.messages_at(MessageLevel::Problem).count() {
            0 if self.groups.iter().any(|group| group.maintenance().is_some()) => {
                "A group is in maintenance".to_owned()
            }
            0 if rollouts().any(|it| it.goes_back && !it.catches_up) => {
                "A rollback is under way".to_owned()
            }
            0 if rollouts().any(|it| it.awaits_approval) => {
                "A rollout awaits your approval".to_owned()
            }
            0 if rollouts().any(|it| it.suspicion.is_some()) => "A rollout is in doubt".to_owned(),
            0 if troubles().any(|it| it != Trouble::GoingBack) => {
                "Not every server is known to serve".to_owned()
            }
            0 if troubles().next().is_some() => "A rollout is under way".to_owned(),
            0 if self.caveats().next().is_some() => {
                "All is well, as far as baton can see".to_owned()
            }
            0 => "All is well".to_owned(),
            1 => "1 problem needs you".to_owned(),
            count => format!("{count} problems need you"),
        }
    }

    /// Lists the reasons why baton cannot be sure that users are served.
    pub fn caveats(&self) -> impl Iterator<Item = String> {
        let port_caveats = self.groups.iter().filter_map(|group| {
            let (first_server, warning) = group.foreign_ports.first_key_value()?;
            let others = Vec::from_iter(group.foreign_ports.keys().skip(1).map(String::as_str));
            let other_servers_text =
                (!others.is_empty()).then(|| format!(". The same on {}", list_names(&others)));
            Some(format!(
                "{}: on {first_server}, {warning}{}",
                group.name,
                other_servers_text.unwrap_or_default()
            ))
        });
        port_caveats.chain(self.blind_spot_caveat()).chain(self.unvisited_caveat())
    }

    /// Names the groups whose site has given no good response to a visit (baton's own test
    /// request). Leaves out those that [`Self::blind_spot_caveat`] names.
    fn unvisited_caveat(&self) -> Option<String> {
        let groups = self.groups.iter().filter(|group| {
            group.version.is_some()
                && group.counted > 0
                && group.blind_spot.is_none()
                && !group.is_plain
                && group.maintenance().is_none()
        });
        let groups = Vec::from_iter(groups.filter_map(|group| match self.sites.get(&group.name) {
            Some(site) if site.has_response() => None,
            Some(site) if site.is_off => Some(format!("{} (its visit is off)", group.name)),
            _ => Some(group.name.clone()),
        }));
        (!groups.is_empty())
            .then(|| format!("baton has no good answer from the site of {}", list_names(&groups)))
    }

    /// Names the groups in which requests could fail without baton noticing it.
    pub fn blind_spot_caveat(&self) -> Option<String> {
        let groups = self
            .groups
            .iter()
            .filter_map(|group| Some(format!("{} ({})", group.name, group.blind_spot.as_ref()?)))
            .map(crate::command_names::with_current_names);
        let groups: Vec<_> = groups.collect();
        (!groups.is_empty())
            .then(|| format!("baton cannot see whether requests fail in {}", list_names(&groups)))
    }

    /// Returns the running members that have no connection to `server`. If there are any, another
    /// member hears `server`.
    pub fn unlinked_from(&self, server: &str) -> Vec<&str> {
        let pairs = self.missing_links.iter().filter(|pair| pair.iter().any(|it| it == server));
        pairs.flatten().map(String::as_str).filter(|it| *it != server).collect()
    }

    /// Returns the voters that do not answer the leader.
    pub fn silent_voters(&self) -> Vec<&str> {
        let silent = self.silent.iter().flatten().filter(|name| self.voters.contains(name));
        silent.map(String::as_str).collect()
    }

    /// Says how many voters may still fail. If none may, as with two servers and no witness, explains the
    /// consequence.
    pub fn describe_fault_tolerance(&self) -> String {
        let silent = self.silent_voters().join(", ");
        match self.voters_to_spare {
            _ if self.leader.is_none() || self.silent.is_none() => "no leader answers".to_owned(),
            0 if !silent.is_empty() => format!("{silent} silent, so no other may fail"),
            count if !silent.is_empty() => format!("{silent} silent, and {count} more may fail"),
            0 if self.voters.len() > 2 && !self.missing_links.is_empty() => {
                let is_between_voters =
                    |pair: &&[String; 2]| pair.iter().all(|it| self.voters.contains(it));
                let links = self.missing_links.iter().filter(is_between_voters);
                let links = Vec::from_iter(links.map(|pair| pair.join(" and ")));
                format!("not each one may fail: no connection between {}", links.join(", "))
            }
            0 if self.members > 2 => {
                "none may fail yet: three running servers are needed".to_owned()
            }
            0 => format!(
                "none may fail: while {} is down, nothing can be deployed or rolled back; add a server, or a \
                 witness on a third machine: {}",
                self.voters.join(" or "),
                suggest(Fix::join().flag("--witness"))
            ),
            count => format!("any {count} may fail"),
        }
    }
}

impl MeshStatus {
    /// Explains why a node is not a member of a mesh yet.
    pub fn describe_pending_join(&self) -> String {
        self.describe_pending_join_to(TargetState::Unknown)
    }

    /// Like [`Self::describe_pending_join`], for a caller that knows the state of the voters.
    pub fn describe_pending_join_to(&self, voters: TargetState) -> String {
        let mut lines = vec!["not a member of a mesh yet".to_owned()];
        lines.extend(
            self.refused
                .iter()
                .map(|reason| format!("the mesh does not let this server join: {reason}")),
        );
        lines.extend(self.unreachable.iter().map(|it| it.explain(voters)));
        if lines.len() == 1 {
            lines.push(match self.connected {
                0 | 1 => "looking for the mesh".to_owned(),
                _ => "connected; waiting for a majority of the voters to let this server join"
                    .to_owned(),
            });
        }
        lines.join("\n")
    }
}
