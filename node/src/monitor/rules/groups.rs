//! Rules for groups, based on the leader's current view.

use baton_guard::alarm::AlarmKind;
use baton_rollout::worker::leader::Placement;

use super::{Observations, balancer, servers};
use baton_api::fix::Fix;
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::{
    AlarmCauseView, GroupView, LISTED_NAMES_MAX, OnceWorkersView, RolloutState, RolloutView,
    ServiceState, first_line, list_names,
};

pub fn check(observations: &Observations) -> Vec<Problem> {
    let mut problems = Vec::new();
    for group in &observations.status.groups {
        problems.extend(
            [
                traffic_problems(observations, group),
                server_problems(observations, group),
                balancer_problems(observations, group),
                state_problems(group),
            ]
            .concat(),
        );
        problems.extend(singleton_worker_problem(observations, group));
        problems.extend(
            group.last_rollout.as_ref().and_then(|rollout| rollout_problem(group, rollout)),
        );
    }
    problems
}

/// Returns the steps that restart a group. A group with a single server first needs a second slot,
/// or consent to downtime.
pub fn restart_fixes(group: &GroupView) -> Vec<Fix> {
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

fn singleton_worker_problem(observations: &Observations, group: &GroupView) -> Option<Problem> {
    let OnceWorkersView { server, placement } =
        group.once.as_ref().filter(|_| group.maintenance().is_none())?;
    let worker_problem =
        |text: &str| ProblemKind::Worker.for_group(&group.name, text).with_topic("once");
    match (placement, server) {
(Placement::Stranded, Some(server)) if !observations.is_expected_absent(server) || group.serving > Some(0) => Some(
worker_problem(&format!("the workers with once may run nowhere, because {server} has them and does not answer"))
.with_fix(Fix::server_off(server).hint("only if that machine is powered off")),
),
(Placement::Nowhere, _) => Some(worker_problem("the workers with once may run nowhere, because no server is ready").with_fix(Fix::logs(&group.name).hint("for the cause"))),
_ => None,
}
}

fn traffic_problems(observations: &Observations, group: &GroupView) -> Vec<Problem> {
    let name = &group.name;
    let mut problems = Vec::from_iter(group.alarm_details.iter().map(|(kind, alarm)| {
        let quote = match alarm.cause {
            Some(AlarmCauseView::Deployment) => String::new(),
            _ => quote_frequent_error(observations, name),
        };
        let (text, fixes) = (alarm.text.clone() + &quote, alarm.fixes.clone());
        ProblemKind::Alarm
            .for_group(name, first_line(&text))
            .with_topic(format!("{kind:?}"))
            .with_fixes(fixes)
    }));
    let Some(version) = &group.version else { return problems };
    if !group.stale.is_empty() {
        let quarantined_server =
            group.stale.iter().find(|server| group.quarantined.contains(server));
        let stale_problem = ProblemKind::Release.for_group(
            name,
            format!("users get another release than {version} on {}", list_names(&group.stale)),
        );
        problems.push(
            stale_problem
                .with_fixes(quarantined_server.map(|server| Fix::end_quarantine(server, name)))
                .with_fix(Fix::deploy(version, name).hint("if that lasts")),
        );
    }
    problems
}

fn quote_frequent_error(observations: &Observations, group: &str) -> String {
    let errors = observations.health.nodes.iter().flat_map(|node| &node.frequent_errors);
    let error = errors
        .filter(|(name, _)| name.as_str() == group)
        .map(|(_, it)| it)
        .max_by_key(|it| it.count);
    error.map(|it| format!(". Its most frequent error: \"{}\"", it.text)).unwrap_or_default()
}

/// Explains why not all servers of a group are in service.
fn server_problems(observations: &Observations, group: &GroupView) -> Vec<Problem> {
    let (name, mut problems) = (&group.name, Vec::new());
    for (server, _) in group.states.iter().filter(|(server, state)| {
        **state == ServiceState::Down
            && !group.stopped.contains_key(*server)
            && !group.held.contains_key(*server)
    }) {
        let fixes = servers::service_fixes(observations, server, name);
        problems.push(match group.unavailable.get(server) {
            // The alarm covers all these servers, and they still get traffic.
            Some(_) if group.alarms.contains_key(&AlarmKind::SharedFailure) => continue,
            Some(reason) if group.kept_in.contains(server) => ProblemKind::Service
                .for_group(name, format!("{server} fails its health check, and stays in the balancer as the last server: {reason}"))
                .on_server(server)
                .with_fixes(fixes),
            // The problem about the unreadable balancer covers these servers.
            Some(cause) if group.front.unread.iter().any(|(_, reason)| reason == cause) => continue,
            Some(reason) => balancer::failed_check(group, server, reason).unwrap_or_else(|| {
                ProblemKind::Service
                    .for_group(name, format!("{server} is out of service: {reason}"))
                    .on_server(server)
                    .with_fixes(fixes)
            }),
            // The server's self-check reports this in more detail.
            None if group.version.is_none() || !fixes.is_empty() => continue,
            None => ProblemKind::Service
                .for_group(name, format!("the new server {server} is not ready yet"))
                .on_server(server)
                .with_fix(Fix::doctor()),
        });
    }
    problems.extend(
        group
            .stopped
            .iter()
            .map(|(server, text)| ProblemKind::Service.for_group(name, text).on_server(server)),
    );
    problems.extend(
        group
            .held
            .iter()
            .filter_map(|(server, missing)| super::held_back_problem(name, server, missing)),
    );
    problems.extend(group.half_given_back.iter().map(|server| {
        let problem = format!("giving it back was interrupted on {server}, which takes no release");
        ProblemKind::Adoption
            .for_group(name, problem)
            .on_server(server)
            .with_fix(Fix::unadopt(name).on(server).hint("to end that"))
    }));
    let worker_problem = |text: &str| {
        ProblemKind::Worker.for_group(name, text).with_fix(Fix::logs(name).hint("for the cause"))
    };
    problems.extend(group.worker_failures.iter().map(|(server, reason)| {
        worker_problem(&format!("on {server}, {reason}")).on_server(server)
    }));
    problems.extend(
        group
            .failed_transfers
            .iter()
            .take(LISTED_NAMES_MAX)
            .map(|text| ProblemKind::Transfer.for_group(name, text)),
    );
    problems.extend(group.unadmitted.iter().map(|server| {
        let problem = format!("{server} has joined by its own node.toml, and gets no secrets");
        ProblemKind::Unadmitted
            .for_group(name, problem)
            .on_server(server)
            .with_fix(Fix::admit(server, name).hint("if it belongs to the group"))
    }));
    problems
}

fn balancer_problems(observations: &Observations, group: &GroupView) -> Vec<Problem> {
    let (name, frontend) = (&group.name, &group.front);
    let unreadable_balancers = frontend.unread.iter().filter(|(server, _)| {
        !observations.is_expected_absent(server) && !frontend.late.contains(*server)
    });
    let mut problems = Vec::from_iter(unreadable_balancers.map(|(server, reason)| {
        ProblemKind::Balancer
            .for_group(name, reason)
            .on_server(server)
            .with_topic(balancer::UNREADABLE)
    }));
    if let Some(server) =
        frontend.off.iter().chain(&frontend.lost).next().filter(|_| group.watchers.is_empty())
    {
        let drop_balancer_fix = frontend
            .off
            .is_empty()
            .then(|| Fix::drop_balancer(name).hint(format!("if another balancer sends to {name}")));
        let lost_problem = ProblemKind::Balancer.with_message(format!(
            "{name} has lost its balancer {server}, so users may not reach it"
        ));
        problems.push(
            lost_problem
                .in_group(name)
                .with_topic("lost")
                .with_fix(Fix::replace_server(server, "USER@HOST").hint("for a new machine"))
                .with_fixes(drop_balancer_fix),
        );
    }
    if frontend.is_https && !frontend.lacking_proxies.is_empty() {
        let problem = format!(
            "the service on {} does not trust each balancer yet, so gunicorn and uvicorn take HTTPS for HTTP, and logins can fail",
            list_names(&frontend.lacking_proxies)
        );
        problems.push(
            ProblemKind::Balancer
                .for_group(name, problem)
                .with_topic("untrusted")
                .with_fixes(restart_fixes(group)),
        );
    }
    let certificates = frontend.certificates.iter().filter_map(|certificate| {
        let problem = format!("on {}, {}", certificate.balancer, certificate.problem.as_ref()?);
        Some(
            ProblemKind::Certificate
                .for_group(name, problem)
                .on_server(&certificate.balancer)
                .with_topic(&certificate.domain),
        )
    });
    problems.extend(certificates.take(LISTED_NAMES_MAX));
    problems.extend(old_site_problem(group));
    problems
}

/// Returns the command that rewrites all sites of a group.
pub fn site_update_fix(group: &GroupView) -> Fix {
    let settings = &group.settings;
    let options = [
        ("--kind", settings.kind.filter(|kind| kind.is_site()).map(|kind| kind.name().to_owned())),
        ("--domain", settings.domains.names.first().map(ToString::to_string)),
        ("--behind", settings.behind.as_ref().map(|behind| behind.to_flag_value())),
    ];
    let options = options
        .into_iter()
        .filter_map(|(option, value)| Some([option.to_owned(), value?]))
        .flatten()
        .chain(settings.is_default_server().then(|| "--default-server".to_owned()));
    Fix::create_group(&group.name).with_options(options).hint("to see the difference and update it")
}

/// Reports a site of files that lacks baton's rules.
fn old_site_problem(group: &GroupView) -> Option<Problem> {
    let (name, servers, fix) = (&group.name, &group.front.old_sites, site_update_fix(group));
    let problem = format!(
        "the site in nginx on {} is that of baton 0.5, which serves private files",
        list_names(servers)
    );
    (!servers.is_empty()).then(|| {
        ProblemKind::Balancer.for_group(name, problem).with_topic("old site").with_fix(fix)
    })
}

fn state_problems(group: &GroupView) -> Vec<Problem> {
    let name = &group.name;
    let untrusted_releases = group.version.iter().zip(&group.untrusted);
    let untrusted_problems = untrusted_releases.map(|(version, reason)| {
        ProblemKind::Release
            .with_message(format!("{name} runs {version}: {reason}"))
            .in_group(name)
            .with_topic("key")
    });
    let jobs = group
        .job_problems
        .iter()
        .take(LISTED_NAMES_MAX)
        .map(|text| ProblemKind::Job.for_group(name, first_line(text)));
    // A permit lets one server be out of service, and the cap limits the open permits of a group.
    let permits = group.orphaned_permits.iter().map(|(permit, server)| {
        ProblemKind::Permit
            .for_group(name, format!("{server} was removed, and its permit still uses up the cap"))
            .with_topic(permit)
            .with_fix(Fix::override_permit(permit).hint("once it is powered off"))
    });
    untrusted_problems.chain(jobs).chain(permits).collect()
}

fn rollout_problem(group: &GroupView, rollout: &RolloutView) -> Option<Problem> {
    let (name, title) = (&group.name, rollout.title());
    match rollout.phase {
        RolloutState::Paused | RolloutState::Blocked if !rollout.awaits_approval => {
            let problem = format!(
                "the {title} is {}: {}",
                rollout.phase,
                rollout.reason.as_deref().unwrap_or_default()
            );
            Some(
                ProblemKind::Rollout
                    .for_group(name, problem)
                    .with_fix(Fix::show_rollout(name).hint("for details")),
            )
        }
        RolloutState::Aborted if !group.other_versions.is_empty() => {
            let problem = ProblemKind::Rollout
                .with_message(format!("{name} runs several versions, as the {title} was aborted"));
            Some(
                problem
                    .in_group(name)
                    .with_fix(Fix::roll_back(name).hint("deploy a release, or go back")),
            )
        }
        RolloutState::Aborted if group.has_aborted_change() => Some(
            ProblemKind::Rollout
                .for_group(name, format!("the {title} was aborted, and some servers may have it"))
                .with_fix(Fix::undo_settings(name).hint("to take it back")),
        ),
        _ => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::super::WithNotices as _;
    use baton_api::view::{MeshStatus, MessageLevel};

    /// Returns the status of three servers, with these changes to their group.
    pub fn status(changes: Value) -> MeshStatus {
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
        baton_sparse::from_value::<MeshStatus>(status).with_notices()
    }

    #[test]
    fn unready_server_is_a_problem_only_without_a_permit() {
        let with = |state| {
            status(json!({"unavailable": {"web2": "not ready"}, "states": {"web2": state}}))
        };
        assert_eq!(with("updating").headline(), "All is well");
        assert_eq!(with("down").headline(), "1 problem needs you");
        assert_eq!(with("down").notices[0].text, "web: web2 is out of service: not ready");
    }

    #[test]
    fn healthy_status_needs_a_site_response_and_no_alarm() {
        let unvisited = MeshStatus { sites: Default::default(), ..status(json!({})) };
        assert_eq!(unvisited.headline(), "All is well, as far as baton can see");
        let alarms = json!({"many-errors": {"text": "22 of 77 requests have failed", "fixes": []}});
        assert_eq!(status(json!({"alarm_details": alarms})).headline(), "1 problem needs you");
    }

    #[test]
    fn status_is_unhealthy_without_a_response_from_the_leader() {
        let status = MeshStatus { silent: None, ..status(json!({})) }.with_notices();
        assert!(status.notices[0].text.starts_with("the leader does not answer"), "{status:?}");
        assert_ne!(status.headline(), "All is well");
    }

    #[test]
    fn hundreds_of_unreachable_servers_fit_into_one_line() {
        let silent = Some((1..=300).map(|number| format!("n{number}")).collect());
        let status = MeshStatus { silent, ..status(json!({})) }.with_notices();
        let texts: Vec<_> = status.messages_at(MessageLevel::Problem).collect();
        assert_eq!(texts, ["no answer from n1, n2, n3, n4 and 296 more: baton doctor"]);
    }

    #[test]
    fn untrusted_balancer_is_a_problem_only_with_https() {
        let with = |is_https| {
            status(json!({"front": {"is_https": is_https, "lacking_proxies": ["web1"]}}))
        };
        assert_eq!(with(false).headline(), "All is well");
        assert_eq!(with(true).headline(), "1 problem needs you");
        assert!(with(true).notices[0].text.ends_with("can fail: baton restart -g web"));
    }

    #[test]
    fn single_server_group_gets_its_restart_steps_in_order() {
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
        let advice = status.messages_at(MessageLevel::Advice).next().unwrap();
        insta::assert_snapshot!(advice, @"web: settings have changed since the service was started on web1 (COLOR); to apply them: baton restart -g web");
    }
}
