//! Problems of groups, as the leader sees them at this moment.

use baton_rollout::cluster::health::AlarmKind;
use baton_rollout::cluster::settings::definition::GroupKind;
use baton_rollout::coordinator::singleton::Placement;

use super::{Observations, balancer, servers};
use baton_api::finding::{Finding, FindingKind};
use baton_api::fix::Fix;
use baton_api::view::{
    GroupView, NAMED_MAX, OnceView, RolloutState, RolloutView, ServiceState, first_line, named,
};

/// Share and number of the last minute's requests whose failure is a problem even without an alarm.
const FAILED_SHARE_MIN: f64 = 0.1;
const FAILED_MIN: u64 = 10;

pub fn check(seen: &Observations) -> Vec<Finding> {
    let mut found = Vec::new();
    for group in &seen.status.groups {
        found.extend(
            [of_users(group), of_servers(seen, group), of_balancers(seen, group), of_state(group)]
                .concat(),
        );
        found.extend(of_once(seen, group));
        found.extend(group.last_rollout.as_ref().and_then(|rollout| of_rollout(group, rollout)));
    }
    found
}

/// Returns the steps that restart a group. A single server first needs a second slot, or a consent.
pub fn restart(group: &GroupView) -> Vec<Fix> {
    let (name, restart) = (&group.name, Fix::restart(&group.name));
    if group.limit.is_some() || group.members != 1 {
        return vec![restart];
    }
    let consent = Fix::allow_downtime(name);
    match group
        .settings
        .port
        .and_then(|port| port.checked_add(1))
        .filter(|_| !group.watchers.is_empty())
    {
        Some(port) => vec![
            Fix::second_port(name, port).hint("to restart without an outage"),
            restart.hint("then"),
            consent.hint("instead of a second port, to accept short outages"),
        ],
        None => vec![consent.hint("to accept a short outage"), restart.hint("then")],
    }
}

fn of_once(seen: &Observations, group: &GroupView) -> Option<Finding> {
    let OnceView { server, placement } =
        group.once.as_ref().filter(|_| group.maintenance().is_none())?;
    let finding = |text: &str| FindingKind::Worker.of_group(&group.name, text).about("once");
    match (placement, server) {
(Placement::Stranded, Some(server)) if !seen.is_excused(server) || group.serving > Some(0) => Some(
finding(&format!("the workers with once may run nowhere, because {server} has them and does not answer"))
.fix(Fix::server_off(server).hint("only if that machine is powered off")),
),
(Placement::Nowhere, _) => Some(finding("the workers with once may run nowhere, because no server is ready").fix(Fix::logs(&group.name).hint("for the cause"))),
_ => None,
}
}

fn of_users(group: &GroupView) -> Vec<Finding> {
    let name = &group.name;
    let mut found = Vec::from_iter(group.alarms.iter().map(|(kind, text)| {
        FindingKind::Alarm.of_group(name, first_line(text)).about(format!("{kind:?}"))
    }));
    let Some(version) = &group.version else { return found };
    let requests = group
        .traffic
        .iter()
        .find(|traffic| traffic.version == *version)
        .and_then(|traffic| traffic.requests);
    if let Some(count) = requests.filter(|count| {
        found.is_empty() && count.failed >= FAILED_MIN && count.failure_rate() >= FAILED_SHARE_MIN
    }) {
        let problem = format!("{count} requests to {version} failed in the last minute");
        found.push(
            FindingKind::Requests
                .of_group(name, problem)
                .fix(Fix::logs(name).hint("for the cause")),
        );
    }
    if !group.stale.is_empty() {
        let quarantined = group.stale.iter().find(|server| group.quarantined.contains(server));
        let finding = FindingKind::Release.of_group(
            name,
            format!("users get another release than {version} on {}", named(&group.stale)),
        );
        found.push(
            finding
                .fixes(quarantined.map(|server| Fix::end_quarantine(server, name)))
                .fix(Fix::deploy(version, name).hint("if that lasts")),
        );
    }
    found
}

/// Explains why not all servers of a group are in service.
fn of_servers(seen: &Observations, group: &GroupView) -> Vec<Finding> {
    let (name, mut found) = (&group.name, Vec::new());
    for (server, _) in group.states.iter().filter(|(server, state)| {
        **state == ServiceState::Down
            && !group.stopped.contains_key(*server)
            && !group.held.contains_key(*server)
    }) {
        let fixes = servers::service_fixes(seen, server, name);
        found.push(match group.unavailable.get(server) {
            // The alarm speaks for all of them, and they still get users.
            Some(_) if group.alarms.contains_key(&AlarmKind::SharedFailure) => continue,
            Some(why) if group.kept_in.contains(server) => FindingKind::Service
                .of_group(name, format!("{server} fails its health check, and stays in the balancer as the last server: {why}"))
                .on(server)
                .fixes(fixes),
            // The problem of a balancer that cannot be read speaks for them, too.
            Some(why) if group.front.unread.iter().any(|(_, reason)| reason == why) => continue,
            Some(why) => balancer::failed_check(group, server, why).unwrap_or_else(|| {
                FindingKind::Service
                    .of_group(name, format!("{server} is out of service: {why}"))
                    .on(server)
                    .fixes(fixes)
            }),
            // Its self-check says more.
            None if group.version.is_none() || !fixes.is_empty() => continue,
            None => FindingKind::Service
                .of_group(name, format!("the new server {server} is not ready yet"))
                .on(server)
                .fix(Fix::doctor()),
        });
    }
    found.extend(
        group
            .stopped
            .iter()
            .map(|(server, text)| FindingKind::Service.of_group(name, text).on(server)),
    );
    found.extend(group.held.iter().filter_map(|(server, lack)| super::held(name, server, lack)));
    found.extend(group.half_given_back.iter().map(|server| {
        let problem = format!("giving it back was interrupted on {server}, which takes no release");
        FindingKind::Adoption
            .of_group(name, problem)
            .on(server)
            .fix(Fix::unadopt(name).on(server).hint("to end that"))
    }));
    let worker = |text: &str| {
        FindingKind::Worker.of_group(name, text).fix(Fix::logs(name).hint("for the cause"))
    };
    found.extend(
        group
            .worker_failures
            .iter()
            .map(|(server, why)| worker(&format!("on {server}, {why}")).on(server)),
    );
    // An older leader has only sentences.
    found.extend(
        group
            .failed_workers
            .iter()
            .filter(|_| group.worker_failures.is_empty())
            .map(|text| worker(text)),
    );
    found.extend(
        group
            .failed_transfers
            .iter()
            .take(NAMED_MAX)
            .map(|text| FindingKind::Transfer.of_group(name, text)),
    );
    found.extend(group.unadmitted.iter().map(|server| {
        let problem = format!("{server} has joined by its own node.toml, and gets no secrets");
        FindingKind::Unadmitted
            .of_group(name, problem)
            .on(server)
            .fix(Fix::admit(server, name).hint("if it belongs to the group"))
    }));
    found
}

fn of_balancers(seen: &Observations, group: &GroupView) -> Vec<Finding> {
    let (name, front) = (&group.name, &group.front);
    let unread = front.unread.iter().filter(|(server, _)| !seen.is_excused(server));
    let mut found = Vec::from_iter(unread.map(|(server, why)| {
        FindingKind::Balancer.of_group(name, why).on(server).about(balancer::UNREADABLE)
    }));
    if let Some(server) =
        front.off.iter().chain(&front.lost).next().filter(|_| group.watchers.is_empty())
    {
        let other = front
            .off
            .is_empty()
            .then(|| Fix::drop_balancer(name).hint(format!("if another balancer sends to {name}")));
        let finding = FindingKind::Balancer
            .says(format!("{name} has lost its balancer {server}, so users may not reach it"));
        found.push(
            finding
                .in_group(name)
                .about("lost")
                .fix(Fix::replace_server(server).hint("for a new machine"))
                .fixes(other),
        );
    }
    if front.is_https && !front.lacking_proxies.is_empty() {
        let problem = format!(
            "the service on {} does not trust each balancer yet, so gunicorn and uvicorn take HTTPS for HTTP, and logins can fail",
            named(&front.lacking_proxies)
        );
        found.push(
            FindingKind::Balancer.of_group(name, problem).about("untrusted").fixes(restart(group)),
        );
    }
    let certificates = front.certificates.iter().filter_map(|certificate| {
        let problem = format!("on {}, {}", certificate.balancer, certificate.problem.as_ref()?);
        Some(
            FindingKind::Certificate
                .of_group(name, problem)
                .on(&certificate.balancer)
                .about(&certificate.domain),
        )
    });
    found.extend(certificates.take(NAMED_MAX));
    found.extend(
        old_site(group, "with which an uploaded script can run")
            .filter(|_| group.settings.kind == Some(GroupKind::Php)),
    );
    found
}

/// Names a site that baton 0.5 has written, and the `harm` that it does.
pub fn old_site(group: &GroupView, harm: &str) -> Option<Finding> {
    let (name, settings, servers) = (&group.name, &group.settings, &group.front.old_sites);
    let options = [
        ("--kind", settings.kind.filter(|kind| kind.is_site()).map(|kind| kind.name().to_owned())),
        ("--domain", settings.domains.names.first().map(ToString::to_string)),
        ("--behind", settings.behind.as_ref().map(|behind| behind.to_flag_value())),
    ];
    let options = options
        .into_iter()
        .filter_map(|(option, value)| Some([option.to_owned(), value?]))
        .flatten();
    let fix = Fix::renew_group(name).with(options).hint("to see the difference and update it");
    let problem = format!("the site in nginx on {} is that of baton 0.5, {harm}", named(servers));
    (!servers.is_empty())
        .then(|| FindingKind::Balancer.of_group(name, problem).about("old site").fix(fix))
}

fn of_state(group: &GroupView) -> Vec<Finding> {
    let name = &group.name;
    let untrusted = group.version.iter().zip(&group.untrusted);
    let untrusted = untrusted.map(|(version, why)| {
        FindingKind::Release
            .says(format!("{name} runs {version}: {why}"))
            .in_group(name)
            .about("key")
    });
    let jobs = group
        .job_problems
        .iter()
        .take(NAMED_MAX)
        .map(|text| FindingKind::Job.of_group(name, first_line(text)));
    let permits = group.orphaned_permits.iter().map(|(permit, server)| {
        FindingKind::Permit
            .of_group(name, format!("{server} was removed, and its permit still uses up the cap"))
            .about(permit)
            .fix(Fix::override_permit(permit).hint("once it is powered off"))
    });
    untrusted.chain(jobs).chain(permits).collect()
}

fn of_rollout(group: &GroupView, rollout: &RolloutView) -> Option<Finding> {
    let (name, what) = (&group.name, rollout.title());
    match rollout.phase {
        RolloutState::Paused | RolloutState::Blocked if !rollout.awaits_approval => {
            let problem = format!(
                "the {what} is {}: {}",
                rollout.phase,
                rollout.reason.as_deref().unwrap_or_default()
            );
            Some(
                FindingKind::Rollout
                    .of_group(name, problem)
                    .fix(Fix::show_rollout(name).hint("for details")),
            )
        }
        RolloutState::Aborted if !group.other_versions.is_empty() => {
            let finding = FindingKind::Rollout
                .says(format!("{name} runs several versions, as the {what} was aborted"));
            Some(
                finding
                    .in_group(name)
                    .fix(Fix::roll_back(name).hint("deploy a release, or go back")),
            )
        }
        RolloutState::Aborted if group.has_aborted_change() => Some(
            FindingKind::Rollout
                .of_group(name, format!("the {what} was aborted, and some servers may have it"))
                .fix(Fix::undo_settings(name).hint("to take it back")),
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::WithNotices as _;
    use baton_api::view::{Level, Status};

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
            "sites": {"web": {"is_off": false, "views": [{"balancer": "lb1", "status": 200, "milliseconds": 1, "files": 0, "missing": []}]}},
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
    fn all_is_well_only_with_an_answer_of_the_site_and_few_failed_requests() {
        let unvisited = Status { sites: Default::default(), ..status(json!({})) };
        assert_eq!(unvisited.verdict(), "All is well, as far as baton can see");
        let traffic = json!([{"version": "v1", "requests": {"served": 66, "failed": 11}, "restarts": 0, "steps": []}]);
        assert_eq!(status(json!({"traffic": traffic})).verdict(), "1 problem needs you");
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
    fn the_only_server_gets_the_steps_for_its_restart_in_their_order() {
        for (watchers, first) in
            [(json!(["lb1"]), "--second-port 8001"), (json!([]), "--allow-downtime")]
        {
            let front = json!({"is_https": true, "lacking_proxies": ["web1"]});
            let settings =
                baton_api::settings::SettingsView { port: Some(8000), ..Default::default() };
            let alone = status(
                json!({"members": 1, "limit": null, "watchers": watchers, "front": front, "settings": settings}),
            );
            let lines = alone.problems[0].lines(&Default::default());
            assert!(lines[0].ends_with(&format!("baton group set web {first}")), "{lines:?}");
            assert_eq!(lines[1], "Then: baton restart -g web");
        }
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
