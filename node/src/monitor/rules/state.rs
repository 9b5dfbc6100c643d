//! Rules that need only the state of the mesh. `baton status`, `baton doctor`, the web page and the metrics all run them.

use baton_protocol::fleet::health::AlarmKind;
use baton_protocol::fleet::settings::definition::GroupKind;
use baton_protocol::limits::REASON_BYTES_MAX;
use baton_protocol::text::shorten;

use super::Finding;
use baton_api::health::FollowerState;
use baton_api::view::{
    GroupView, Level, MaintenanceState, NAMED_MAX, Notice, RolloutState, RolloutView, ServiceState,
    Status, first_line, named,
};

/// Notice, and what `baton doctor` says instead if it is a problem.
pub(super) struct Judgment {
    pub(super) notice: Notice,
    pub(super) finding: Option<Finding>,
    /// Checks that find the cause with the help of all servers. If one of them has a finding, `baton doctor` shows only that.
    pub(super) explained_by: &'static [&'static str],
}

/// Runs all rules. The most important judgments come first.
pub(super) fn judge(status: &Status) -> Vec<Judgment> {
    let mut notices = Notices(Vec::new());
    notices.of_mesh(status);
    for group in &status.groups {
        notices.of_users(group);
        notices.of_servers(status, group);
        notices.of_balancers(status, group);
        notices.of_old_sites(group);
        notices.of_group(group);
        group.last_rollout.iter().for_each(|rollout| notices.of_rollout(group, rollout));
    }
    notices.of_work(status);
    status.caveats().for_each(|it| notices.advice(it));
    notices.0.sort_by_key(|it| it.notice.level);
    notices.0
}

/// Checks that know why a server or its service is away.
const OUTAGES: &[&str] = &["quorum", "connections", "services", "balancer"];

/// Next step for a problem whose own text names one.
const STATUS: &str = "afterwards: baton status";

struct Notices(Vec<Judgment>);

impl Notices {
    fn push(
        &mut self,
        level: Level,
        text: &str,
        finding: Option<Finding>,
        explained_by: &'static [&'static str],
    ) {
        let notice = Notice { level, text: shorten(first_line(text), REASON_BYTES_MAX) };
        self.0.push(Judgment { notice, finding, explained_by });
    }

    fn activity(&mut self, text: impl AsRef<str>) {
        self.push(Level::Activity, text.as_ref(), None, &[]);
    }

    fn advice(&mut self, text: impl AsRef<str>) {
        self.push(Level::Advice, text.as_ref(), None, &[]);
    }

    /// Adds a problem: in one line, and as a finding with the command that helps.
    fn problem(&mut self, text: impl AsRef<str>, finding: Finding) {
        self.push(Level::Problem, text.as_ref(), Some(finding), &[]);
    }

    /// Adds a problem whose line says all that the state tells.
    fn symptom(
        &mut self,
        check: &'static str,
        text: &str,
        fix: &str,
        explained_by: &'static [&'static str],
    ) {
        // In the output of `baton doctor`, the advice to run it would be none.
        let finding =
            Finding::general(check, first_line(text).trim_end_matches(": baton doctor"), fix);
        self.push(Level::Problem, text, Some(finding), explained_by);
    }

    fn of_mesh(&mut self, status: &Status) {
        const JOURNAL: &str = "if that lasts: journalctl -u baton -n 20";
        match (&status.node, &status.leader, &status.silent) {
            (None, ..) => self.problem(
                "this server is not a member of a mesh yet: baton status",
                Finding::of("membership", "this server", status.why_no_member(), "open tcp/7400 on the servers of the mesh; for a new token, run there: baton token"),
            ),
            (_, None, _) => self.symptom("quorum", "there is no leader, so no permit can be granted. For the cause and the next step: baton doctor", JOURNAL, OUTAGES),
            (.., None) => self.symptom("quorum", "the leader does not answer, or runs an older version of baton, so this state may be old: baton doctor", JOURNAL, &["quorum", "connections", "versions"]),
            _ => {}
        }
        if status.members > 1 && status.voters_to_spare == 0 {
            let problem = format!(
                "while {} is down, nothing can be deployed or rolled back",
                status.voters.join(" or ")
            );
            let fix = match status.connected {
                ..=2 => {
                    "add a server, or a witness that runs no service: baton init MESH --with HOST, or --witness HOST"
                }
                _ => "further servers are about to vote. In a minute: baton doctor",
            };
            self.problem(
                format!("of the voters, {}", status.to_spare()),
                Finding::general("voters", problem, fix),
            );
        }
        let level = status.level.as_ref().filter(|_| status.node.is_some());
        for problem in level.iter().flat_map(|level| level.problems()) {
            self.symptom("level", &problem, "afterwards: baton level", &[]);
        }
        level.and_then(|level| level.outlook()).iter().for_each(|it| self.advice(it));
        let is_expected = |name: &str| {
            status.maintenance.iter().any(|it| it.node == name && it.permit.is_some())
                || level.is_some_and(|level| level.too_old.iter().any(|it| it == name))
        };
        let silent = status.silent.iter().flatten().map(String::as_str);
        let silent: Vec<_> = silent.filter(|name| !is_expected(name)).collect();
        if !silent.is_empty() {
            self.symptom(
                "connections",
                &format!("no answer from {}: baton doctor", named(&silent)),
                JOURNAL,
                OUTAGES,
            );
        }
        let unreachable = status.unreachable.iter();
        let unreachable = unreachable.filter(|it| !it.node.as_deref().is_some_and(is_expected));
        for it in unreachable.take(NAMED_MAX) {
            self.symptom("connections", &it.to_string(), JOURNAL, OUTAGES);
        }
        for name in status.there_twice.iter().flatten() {
            let problem = "runs twice, from a copied or restored disk, and gets no permit";
            let fix = "on the copy: systemctl disable --now baton, then rm -r /var/lib/baton. The original takes its place again by itself";
            self.problem(
                format!("{name} is running twice, from a cloned or restored disk, and gets no permit until one copy is stopped"),
                Finding::of("copies", name, problem, fix),
            );
        }
        status.full_disk.iter().for_each(|it| self.symptom("disks", it, STATUS, &["disks"]));
        status.refused_groups.iter().for_each(|it| self.symptom("groups", it, STATUS, &[]));
        for it in &status.undelivered {
            self.symptom("notifications", it, STATUS, &["notifications"]);
        }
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
        let details = format!("baton rollout show -g {name}");
        for state in [ServiceState::Down, ServiceState::Starting] {
            // One alarm speaks for all of them, and they still get users.
            if state == ServiceState::Down && group.alarms.contains_key(&AlarmKind::SharedFailure) {
                continue;
            }
            let out = if state == ServiceState::Down { "out of service: " } else { "" };
            let lines = in_state(state)
                .take(NAMED_MAX)
                .map(|(node, why)| format!("{name}: {node} is {out}{why}"));
            let more = in_state(state).skip(NAMED_MAX).count();
            for line in
                lines.chain((more > 0).then(|| format!("{name}: and {more} more: {details}")))
            {
                match state {
                    ServiceState::Down => self.symptom("services", &line, &details, OUTAGES),
                    _ => self.activity(line),
                }
            }
        }
        for text in &group.switched_off {
            self.symptom("services", &format!("{name}: {text}"), STATUS, &["services"]);
        }
        for server in &group.half_given_back {
            let text = format!(
                "{name}: giving it back was interrupted on {server}, which takes no release. To end that, there: baton unadopt -g {name}"
            );
            self.symptom("adoptions", &text, STATUS, &[]);
        }
        for text in &group.failed_workers {
            let finding =
                Finding::of("services", name, text, format!("there: baton logs -g {name}"));
            self.problem(format!("{name}: {text}"), finding);
        }
        for text in group.failed_transfers.iter().take(NAMED_MAX) {
            self.symptom("transfers", &format!("{name}: {text}"), STATUS, &["disks"]);
        }
        let new = group
            .members
            .saturating_sub(group.counted + group.quarantined.len() + group.absent.len());
        if new > 0 && group.version.is_some() && status.silent.is_some() {
            let has_failed = group.states.iter().any(|(node, state)| {
                *state == ServiceState::Down && !group.unavailable.contains_key(node)
            });
            let text = format!(
                "{name}: new servers that are not ready yet: {new}. If that lasts: baton doctor"
            );
            match has_failed {
                true => self.symptom("services", &text, &details, OUTAGES),
                false => self.activity(text),
            }
        }
    }

    fn of_balancers(&mut self, status: &Status, group: &GroupView) {
        let (name, front) = (&group.name, &group.front);
        let is_expected =
            |node: &str| status.maintenance.iter().any(|it| it.node == node && it.permit.is_some());
        for (_, why) in front.unread.iter().filter(|(node, _)| !is_expected(node)) {
            // Without any other balancer, that is the reason why each server is out of service.
            if !group.unavailable.values().any(|it| it == why) {
                self.symptom("balancer", &format!("{name}: {why}"), STATUS, &[]);
            }
        }
        match front.off.iter().chain(&front.lost).next() {
            Some(server) if group.watchers.is_empty() => {
                let other = match front.off.is_empty() {
                    true => format!(". If another balancer sends to {name}: baton group create {name} --balancer none"),
                    false => String::new(),
                };
                let text = format!("{name} has lost its balancer {server}, so users may not reach it. For a new machine: baton server replace USER@{server}{other}");
                self.symptom("balancer", &text, STATUS, &[]);
            }
            _ => front.off.iter().for_each(|it| {
                self.advice(format!("{name}: rollouts go on without the balancer on {it}, until that server is back. For a new machine: baton server replace USER@{it}"));
            }),
        }
        if front.is_https && !front.lacking_proxies.is_empty() {
            let text = format!(
                "{name}: the service on {} does not trust each balancer yet, so gunicorn and uvicorn take HTTPS for HTTP, and logins can fail: baton restart -g {name}",
                named(&front.lacking_proxies)
            );
            self.symptom("balancer", &text, STATUS, &[]);
        }
        let troubles =
            front.certificates.iter().filter_map(|it| Some((&it.balancer, it.problem.as_ref()?)));
        for (balancer, problem) in troubles.take(NAMED_MAX) {
            self.symptom("certificates", &format!("{name}: on {balancer}, {problem}"), STATUS, &[]);
        }
    }

    fn of_old_sites(&mut self, group: &GroupView) {
        let (name, settings) = (&group.name, &group.settings);
        if group.front.old_sites.is_empty() {
            return;
        }
        let options = [
            settings
                .kind
                .filter(|kind| kind.is_site())
                .map(|kind| format!(" --kind {}", kind.name())),
            settings.domains.names.first().map(|domain| format!(" --domain {domain}")),
            settings.behind.as_ref().map(|behind| format!(" --behind {}", behind.in_words())),
        ];
        let text = |harm: &str| {
            format!(
                "{name}: the site in nginx on {} is that of baton 0.5, {harm}. To see the difference and update it: baton group create {name}{}",
                named(&group.front.old_sites),
                String::from_iter(options.iter().flatten().map(String::as_str))
            )
        };
        match settings.kind {
            Some(GroupKind::Php) => self.symptom(
                "balancer",
                &text("with which an uploaded script can run"),
                STATUS,
                &[],
            ),
            _ => self.advice(text("with the limits of nginx's defaults")),
        }
    }

    fn of_group(&mut self, group: &GroupView) {
        let name = &group.name;
        if let (Some(why), Some(version)) = (&group.untrusted, &group.version) {
            self.symptom("releases", &format!("{name} runs {version}: {why}"), STATUS, &[]);
        }
        for text in group.job_problems.iter().take(NAMED_MAX) {
            self.symptom("jobs", &format!("{name}: {text}"), STATUS, &[]);
        }
        if let Some(first) = group.absent.first() {
            self.advice(format!(
                "{name}: rollouts go on without {}: an absent server catches up when it is back. If it is gone for good: baton server remove {first} --keep-token",
                named(&group.absent)
            ));
        }
        if !group.outdated.is_empty() {
            let names = named(&group.outdated);
            let text = format!(
                "{name}: settings have changed since the service was started on {names}; to apply them: baton restart -g {name}"
            );
            self.advice(text);
        }
        self.of_settings(group);
        for (permit, node) in &group.orphaned_permits {
            let text = format!(
                "{name}: {node} was removed, and its permit still uses up the cap. Once it is powered off: baton rollout override {permit} --fenced --reason WHY"
            );
            self.symptom("permits", &text, STATUS, &[]);
        }
    }

    fn of_settings(&mut self, group: &GroupView) {
        let name = &group.name;
        if !group.settings.pending.is_empty() {
            let names = named(&Vec::from_iter(group.settings.pending.iter().cloned()));
            self.advice(format!("{name}: a change of {names} waits for the next deployment; to apply it now: baton restart -g {name}"));
        }
        if !group.overrides.is_empty() {
            let servers = Vec::from_iter(
                group
                    .overrides
                    .iter()
                    .map(|(server, names)| format!("{server} ({})", names.join(", "))),
            );
            self.advice(format!(
                "{name}: node.toml or its env_file overrides settings of the group on {}",
                named(&servers)
            ));
        }
        for server in group.unadmitted.iter().take(NAMED_MAX) {
            let text = format!(
                "{name}: {server} has joined by its own node.toml, and gets no secrets. If it belongs to the group: baton server allow {server} --group {name}"
            );
            self.symptom("services", &text, STATUS, &[]);
        }
    }

    fn of_users(&mut self, group: &GroupView) {
        let name = &group.name;
        for text in group.alarms.values() {
            self.symptom("users", &format!("{name}: {text}"), STATUS, &[]);
        }
        if let Some(version) = group.version.as_ref().filter(|_| !group.stale.is_empty()) {
            let quarantined = group.stale.iter().find(|it| group.quarantined.contains(it));
            let remedy = match quarantined {
                Some(server) => {
                    format!("baton server quarantine {server} -g {name} --end. If that lasts")
                }
                None => "if that lasts".to_owned(),
            };
            let text = format!(
                "{name}: users get another release than {version} on {}: {remedy}: baton deploy {version} -g {name}",
                named(&group.stale)
            );
            self.symptom("releases", &text, STATUS, &[]);
        }
    }

    fn of_rollout(&mut self, group: &GroupView, rollout: &RolloutView) {
        let RolloutView { group: name, version, .. } = rollout;
        let reason = rollout.reason.as_deref().and_then(|it| it.lines().next()).unwrap_or_default();
        let (status, what) = (format!("baton rollout show -g {name}"), rollout.title());
        match rollout.phase {
            RolloutState::Forward | RolloutState::RollingBack => {
                self.activity(format!("{name}: {what}: {}", rollout.progress()));
            }
            RolloutState::Paused if rollout.awaits_approval => self.activity(format!("{name}: {what}: {reason}")),
            RolloutState::Paused | RolloutState::Blocked => {
                let more = if reason.contains("baton ") { String::new() } else { format!(". For the next step: {status}") };
                let cause = if reason.is_empty() { String::new() } else { format!(": {reason}") };
                let finding = Finding::of("rollouts", name, format!("the rollout is {}{cause}", rollout.phase), &status);
                self.problem(format!("{name}: the {what} is {}: {reason}{more}", rollout.phase), finding);
            }
            RolloutState::RolledBack => {
                let what = if rollout.changed_alone().is_some() { &format!("the {what}") } else { version };
                self.advice(format!("{name}: {what} was rolled back. For the reason: {status}"));
            }
            RolloutState::Aborted if !group.other_versions.is_empty() => self.symptom("rollouts", &format!(
                "{name} runs several versions, as the {what} was aborted. Deploy a release, or go back: baton rollback -g {name}"
            ), &status, &[]),
            RolloutState::Done | RolloutState::Aborted => {}
        }
    }

    fn of_work(&mut self, status: &Status) {
        for (group, servers) in &status.uncleared {
            let servers = named(&Vec::from_iter(servers.iter().map(String::as_str)));
            self.activity(format!(
                "{group} was removed, and its service has not stopped yet on {servers}"
            ));
        }
        for it in &status.spreading {
            self.activity(format!("{} {} is spreading: {}", it.service, it.version, it.spread));
        }
        for it in &status.maintenance {
            match it.state {
                MaintenanceState::Failed => {
                    self.symptom("maintenance", &it.to_string(), STATUS, &[])
                }
                _ => self.activity(it.to_string()),
            }
        }
        for FollowerState { group, source, waits, obstacle } in &status.followers {
            let follows = format!("{group}: this server follows {source}");
            match (obstacle, waits) {
                (Some(why), _) => self.symptom(
                    "follow",
                    &format!("{follows}; cannot deploy: {why}"),
                    STATUS,
                    &["follow"],
                ),
                (None, Some(why)) => self.activity(format!("{follows}; {why}")),
                (None, None) => self.advice(follows),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::WithNotices as _;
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
    fn an_untrusted_balancer_is_a_problem_if_users_come_by_https() {
        let with = |is_https| {
            status(json!({"front": {"is_https": is_https, "lacking_proxies": ["web1"]}}))
        };
        assert_eq!(with(false).verdict(), "All is well");
        assert_eq!(with(true).verdict(), "1 problem needs you");
        assert!(with(true).notices[0].text.ends_with("can fail: baton restart -g web"));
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
