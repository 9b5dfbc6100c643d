//! Notices: what is wrong, what is happening, and what a person should know. The rules are in `monitor/rules/`.

use baton_rollout::coordinator::user_impact::Trouble;
use serde::{Deserialize, Serialize};

use super::{Status, named};
use crate::fix::Reader;

/// Sentence about the mesh, with the command that helps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Notice {
    /// Importance of the notice.
    pub level: Level,
    /// Text in one line.
    pub text: String,
}

/// Importance of a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Level {
    /// A person should act.
    Problem,
    /// Something is under way.
    Activity,
    /// Nothing is urgent, but a person should know.
    Advice,
}

impl Level {
    /// All levels, the most important first, each with its heading.
    pub const HEADINGS: [(Self, &str); 3] = [
        (Self::Problem, "What needs you"),
        (Self::Activity, "What is happening"),
        (Self::Advice, "Good to know"),
    ];
}

impl Status {
    /// Returns the texts of the notices of one level.
    pub fn notices_of(&self, level: Level) -> impl Iterator<Item = &str> {
        self.notices.iter().filter(move |it| it.level == level).map(|it| it.text.as_str())
    }

    /// Words the notices of problems for a reader. Those of an older daemon, which has no list, stay.
    pub fn word_problems(&mut self, reader: &Reader) {
        if !self.problems.is_empty() {
            self.notices.retain(|notice| notice.level != Level::Problem);
            let texts = self.problems.iter().map(|problem| problem.lines(reader).join(". "));
            self.notices.splice(..0, texts.map(|text| Notice { level: Level::Problem, text }));
        }
    }

    /// Says whether all is well.
    pub fn verdict(&self) -> String {
        let rollouts = || self.groups.iter().flat_map(|it| &it.last_rollout);
        let troubles = || self.groups.iter().filter_map(|it| it.trouble);
        match self.notices_of(Level::Problem).count() {
            0 if self.groups.iter().any(|group| group.maintenance().is_some()) => {
                "A group is in maintenance".to_owned()
            }
            0 if rollouts().any(|it| it.goes_back) => "A rollback is under way".to_owned(),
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

    /// Says what keeps baton from knowing that users are served.
    pub fn caveats(&self) -> impl Iterator<Item = String> {
        let ports = self.groups.iter().filter_map(|group| {
            let (first, warning) = group.foreign_ports.first_key_value()?;
            let others = Vec::from_iter(group.foreign_ports.keys().skip(1).map(String::as_str));
            let also = (!others.is_empty()).then(|| format!(". The same on {}", named(&others)));
            Some(format!("{}: on {first}, {warning}{}", group.name, also.unwrap_or_default()))
        });
        ports.chain(self.unseen()).chain(self.unvisited())
    }

    /// Names the further groups for which no answer of the real site speaks.
    fn unvisited(&self) -> Option<String> {
        let groups = self.groups.iter().filter(|group| {
            group.version.is_some()
                && group.counted > 0
                && group.blind_spot.is_none()
                && group.maintenance().is_none()
        });
        let groups = Vec::from_iter(groups.filter_map(|group| match self.sites.get(&group.name) {
            Some(site) if site.has_answer() => None,
            Some(site) if site.is_off => Some(format!("{} (its visit is off)", group.name)),
            _ => Some(group.name.clone()),
        }));
        (!groups.is_empty())
            .then(|| format!("baton has no good answer from the site of {}", named(&groups)))
    }

    /// Names the groups in which requests could fail without baton noticing it.
    pub fn unseen(&self) -> Option<String> {
        let groups = self
            .groups
            .iter()
            .filter_map(|it| Some(format!("{} ({})", it.name, it.blind_spot.as_ref()?)))
            .map(crate::command_names::with_todays_names);
        let groups: Vec<_> = groups.collect();
        (!groups.is_empty())
            .then(|| format!("baton cannot see whether requests fail in {}", named(&groups)))
    }

    /// Says how many voters may fail. If none may, as with two servers and no witness, explains the consequence.
    pub fn to_spare(&self) -> String {
        match self.voters_to_spare {
            0 if self.members > 2 => {
                "none may fail yet: three running servers are needed".to_owned()
            }
            0 => format!(
                "none may fail: while {} is down, nothing can be deployed or rolled back; add a node, or a \
                 witness on a third machine: baton join --witness",
                self.voters.join(" or ")
            ),
            some => format!("any {some} may fail"),
        }
    }
}

impl Status {
    /// Explains why a node is not a member of a mesh yet.
    pub fn why_no_member(&self) -> String {
        let mut lines = vec!["not a member of a mesh yet".to_owned()];
        lines.extend(
            self.refused.iter().map(|why| format!("the mesh does not let this server join: {why}")),
        );
        lines.extend(self.unreachable.iter().map(ToString::to_string));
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
