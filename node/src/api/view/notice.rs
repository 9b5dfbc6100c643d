//! Notices: what is wrong, what is happening, and what a person should know.

use baton_protocol::limits::REASON_BYTES_MAX;
use baton_protocol::text::shorten;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::words::{NAMED_MAX, named};
use super::{GroupView, MaintenanceState, RolloutState, RolloutView, ServiceState, Status};
use crate::api::health::FollowerState;

/// Sentence about the mesh, with the command that helps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notice {
    /// Importance of the notice.
    pub level: Level,
    /// Text in one line.
    pub text: String,
}

/// Importance of a notice.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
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

    /// Says whether all is well.
    pub fn verdict(&self) -> String {
        match self.notices_of(Level::Problem).count() {
            0 => "All is well".to_owned(),
            1 => "1 problem needs you".to_owned(),
            count => format!("{count} problems need you"),
        }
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

    /// Computes the notices from the other fields.
    #[must_use]
    pub fn with_notices(self) -> Self {
        let mut notices = Notices(Vec::new());
        notices.of_mesh(&self);
        for group in &self.groups {
            notices.of_servers(&self, group);
            notices.of_group(group);
            group.last_rollout.iter().for_each(|rollout| notices.of_rollout(group, rollout));
        }
        notices.of_work(&self);
        notices.0.sort_by_key(|notice| notice.level);
        Self { notices: notices.0, ..self }
    }
}

struct Notices(Vec<Notice>);

impl Notices {
    fn add(&mut self, level: Level, text: impl AsRef<str>) {
        let text = shorten(text.as_ref().lines().next().unwrap_or_default(), REASON_BYTES_MAX);
        self.0.push(Notice { level, text });
    }

    fn problem(&mut self, text: impl AsRef<str>) {
        self.add(Level::Problem, text);
    }

    fn of_mesh(&mut self, status: &Status) {
        match (&status.node, &status.leader, &status.silent) {
            (None, ..) => self.problem("this server is not a member of a mesh yet: baton status"),
            (_, None, _) => self.problem(
                "there is no leader, so no permit can be granted. For the cause and the next step: baton doctor",
            ),
            (.., None) => self.problem("the leader does not answer, or runs an older version of baton, so this state may be old: baton doctor"),
            _ => {}
        }
        if status.members > 1 && status.voters_to_spare == 0 {
            self.problem(format!("of the voters, {}", status.to_spare()));
        }
        let level = status.level.as_ref().filter(|_| status.node.is_some());
        level.iter().flat_map(|level| level.problems()).for_each(|it| self.problem(it));
        level.and_then(|level| level.outlook()).iter().for_each(|it| self.add(Level::Advice, it));
        let is_expected = |name: &str| {
            status.maintenance.iter().any(|it| it.node == name && it.permit.is_some())
                || level.is_some_and(|level| level.too_old.iter().any(|it| it == name))
        };
        let silent = status.silent.iter().flatten().map(String::as_str);
        let silent: Vec<_> = silent.filter(|name| !is_expected(name)).collect();
        if !silent.is_empty() {
            self.problem(format!("no answer from {}: baton doctor", named(&silent)));
        }
        let unreachable = status.unreachable.iter();
        let unreachable = unreachable.filter(|it| !it.node.as_deref().is_some_and(is_expected));
        unreachable.take(NAMED_MAX).for_each(|it| self.problem(it.to_string()));
        for name in status.there_twice.iter().flatten() {
            self.problem(format!(
                "{name} is running twice, from a cloned or restored disk, and gets no permit until one copy is stopped"
            ));
        }
        status.refused_groups.iter().chain(&status.undelivered).for_each(|it| self.problem(it));
    }

    /// Explains why not all servers of a group are in service, unless another notice does.
    fn of_servers(&mut self, status: &Status, group: &GroupView) {
        let name = &group.name;
        let is_off =
            |node: &str| group.switched_off.iter().any(|it| it.split(' ').next() == Some(node));
        let in_state = |state| {
            let out = group.unavailable.iter();
            out.filter(move |(node, _)| group.states.get(*node) == Some(&state) && !is_off(node))
        };
        for (state, level) in
            [(ServiceState::Down, Level::Problem), (ServiceState::Starting, Level::Activity)]
        {
            for (node, why) in in_state(state).take(NAMED_MAX) {
                self.add(level, format!("{name}: {node} is out of service: {why}"));
            }
            if let more @ 1.. = in_state(state).skip(NAMED_MAX).count() {
                self.add(level, format!("{name}: and {more} more: baton rollout status -g {name}"));
            }
        }
        for text in group
            .switched_off
            .iter()
            .chain(&group.failed_workers)
            .chain(group.failed_transfers.iter().take(NAMED_MAX))
        {
            self.problem(format!("{name}: {text}"));
        }
        let new = group.members.saturating_sub(group.counted + group.quarantined.len());
        if new > 0 && group.version.is_some() && status.silent.is_some() {
            let has_failed = group.states.iter().any(|(node, state)| {
                *state == ServiceState::Down && !group.unavailable.contains_key(node)
            });
            self.add(
                if has_failed { Level::Problem } else { Level::Activity },
                format!(
                    "{name}: new servers that are not ready yet: {new}. If that lasts: baton doctor"
                ),
            );
        }
    }

    fn of_group(&mut self, group: &GroupView) {
        let name = &group.name;
        if let (Some(why), Some(version)) = (&group.untrusted, &group.version) {
            self.problem(format!("{name} runs {version}: {why}"));
        }
        if !group.outdated.is_empty() {
            let names = named(&group.outdated);
            let text = format!(
                "{name}: settings have changed since the service was started on {names}; to apply them: baton restart -g {name}"
            );
            self.add(Level::Advice, text);
        }
        // This is no fault if a group has no balancer.
        if group.counted > 0 && group.watchers.is_empty() {
            let text = format!(
                "{name}: no node reads its balancer, so baton cannot see whether that still sends requests: baton plan DIRECTORY -g {name}"
            );
            self.add(Level::Advice, text);
        }
    }

    fn of_rollout(&mut self, group: &GroupView, rollout: &RolloutView) {
        let RolloutView { group: name, version, .. } = rollout;
        let reason = rollout.reason.as_deref().and_then(|it| it.lines().next()).unwrap_or_default();
        let (status, what) = (format!("baton rollout status -g {name}"), rollout.title());
        match rollout.phase {
            RolloutState::Forward | RolloutState::RollingBack => {
                self.add(Level::Activity, format!("{name}: {what}: {}", rollout.progress()));
            }
            RolloutState::Paused | RolloutState::Blocked => {
                let more = if reason.contains("baton ") { String::new() } else { format!(". For the next step: {status}") };
                self.problem(format!("{name}: the {what} is {}: {reason}{more}", rollout.phase));
            }
            RolloutState::RolledBack => {
                self.add(Level::Advice, format!("{name}: {version} was rolled back. For the reason: {status}"));
            }
            RolloutState::Aborted if !group.other_versions.is_empty() => self.problem(format!(
                "{name} runs several versions, as the {what} was aborted. Deploy a release, or go back: baton rollout rollback -g {name}"
            )),
            RolloutState::Done | RolloutState::Aborted => {}
        }
    }

    fn of_work(&mut self, status: &Status) {
        for it in &status.spreading {
            self.add(
                Level::Activity,
                format!("{} {} is spreading: {}", it.service, it.version, it.spread),
            );
        }
        for it in &status.maintenance {
            let has_failed = it.state == MaintenanceState::Failed;
            self.add(if has_failed { Level::Problem } else { Level::Activity }, it.to_string());
        }
        for FollowerState { group, source, waits, obstacle } in &status.followers {
            let follows = format!("{group}: this server follows {source}");
            match (obstacle, waits) {
                (Some(why), _) => self.problem(format!("{follows}; cannot deploy: {why}")),
                (None, Some(why)) => self.add(Level::Activity, format!("{follows}; {why}")),
                (None, None) => self.add(Level::Advice, follows),
            }
        }
    }
}

impl Status {
    /// Explains why a node is not a member of a mesh yet.
    pub fn why_no_member(&self) -> String {
        let mut lines = vec!["not a member of a mesh yet".to_owned()];
        lines.extend(
            self.refused.iter().map(|why| format!("the mesh does not admit this node: {why}")),
        );
        lines.extend(self.unreachable.iter().map(ToString::to_string));
        if lines.len() == 1 {
            lines.push(match self.connected {
                0 | 1 => "looking for the mesh".to_owned(),
                _ => "connected; waiting for the quorum of the mesh to admit this node".to_owned(),
            });
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the status of three servers, with these changes to their group.
    fn status(changes: Value) -> Status {
        let mut group = json!({
            "name": "web", "version": "v1", "counted": 3, "serving": 3, "members": 3, "max_unavailable": "1",
            "limit": 1, "permits": 0, "watchers": ["lb1"],
        });
        group.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let status = json!({
            "mesh": "acme", "id": "x", "node": "web1", "members": 3, "connected": 3, "leader": "web1", "silent": [],
            "voters": ["lb1", "web1", "web2"], "voters_to_spare": 1, "applied": 9, "groups": [group],
        });
        serde_json::from_value::<Status>(status).unwrap().with_notices()
    }

    #[test]
    fn a_server_under_a_permit_is_no_problem_and_a_broken_one_is() {
        let with = |state| {
            status(json!({"unavailable": {"web2": "not ready"}, "states": {"web2": state}}))
        };
        assert_eq!(with("updating").verdict(), "All is well");
        assert_eq!(with("down").verdict(), "1 problem needs you");
        assert_eq!(with("down").notices[0].text, "web: web2 is out of service: not ready");
    }

    #[test]
    fn nothing_is_well_without_an_answer_of_the_leader() {
        let status = Status { silent: None, ..status(json!({})) }.with_notices();
        assert!(status.notices[0].text.starts_with("the leader does not answer"), "{status:?}");
        assert_ne!(status.verdict(), "All is well");
    }

    #[test]
    fn hundreds_of_silent_servers_fit_into_one_line() {
        let silent = Some((1..=300).map(|number| format!("n{number}")).collect());
        let status = Status { silent, ..status(json!({})) }.with_notices();
        let texts: Vec<_> = status.notices_of(Level::Problem).collect();
        assert_eq!(texts, ["no answer from n1, n2, n3, n4 and 296 more: baton doctor"]);
    }

    #[test]
    fn changed_settings_are_advice_with_their_command() {
        let status = status(json!({"outdated": ["web1 (COLOR)"]}));
        let advice = status.notices_of(Level::Advice).next().unwrap();
        assert!(
            advice.ends_with("on web1 (COLOR); to apply them: baton restart -g web"),
            "{advice}"
        );
    }
}
