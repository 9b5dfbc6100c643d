//! The advice that comes with an alarm. It follows from the alarm's cause.

use baton_base::id::{GroupName, ReleaseId};
use baton_guard::alarm::AlarmKind;
use baton_guard::alarm::cause::AlarmCause;
use baton_problem::fix::{Fix, log_hint};
use baton_rollout::group::state::Group;
use baton_rollout::health::state::Alarm;
use baton_rollout::state::ClusterState;

/// Describes an alarm in one line, and returns the steps that can end it.
pub fn explain_alarm(
    cluster: &ClusterState,
    name: &GroupName,
    group: &Group,
    (kind, alarm): (&AlarmKind, &Alarm),
) -> (String, Vec<Fix>) {
    let logs = |hint: &str| match group.can_switch_files {
        true => Fix::manual(format!("{hint}: {}", log_hint(name, true))),
        false => Fix::logs(name).hint(hint),
    };
    let (cause, fixes) = match alarm.cause.unwrap_or(AlarmCause::AllReleases) {
        _ if *kind == AlarmKind::SharedFailure => {
            (None, vec![logs("check what they all depend on, such as the database")])
        }
        _ if group.is_rolling_back() => (Some("The group is going back".to_owned()), Vec::new()),
        AlarmCause::OneServer(node) => {
            let server = cluster.node_name(node);
            let restart =
                Fix::restart_server(name, &server).hint("to restore its files and start it anew");
            (Some(format!("Only {server} fails")), vec![logs("for the cause"), restart])
        }
        AlarmCause::AllReleases => (None, vec![logs("for the cause")]),
        AlarmCause::Deployment => undo_advice(cluster, name, group, alarm)
            .unwrap_or_else(|| (None, vec![logs("for the cause")])),
        AlarmCause::Task(better_release) => {
            let tasks = group.stable.and_then(|stable| cluster.describe_tasks_since(group, stable));
            let go_forward = better_release.map(|release| {
                let version = cluster.version_of(release);
                Fix::roll_back_to(name, &version)
                    .hint(format!("to return to {version}, which has served well"))
            });
            let correct =
                Fix::manual("deploy a release that fits the task's work, or undo that work");
            let fixes = go_forward.into_iter().chain([correct, logs("for the errors")]);
            (tasks.map(|it| format!("Likely cause: {it}")), fixes.collect())
        }
    };
    let counts_requests = matches!(kind, AlarmKind::ErrorRise | AlarmKind::ManyErrors);
    let lead = if counts_requests { "when the alarm began, " } else { "" };
    let cause = cause.map(|it| format!(". {it}")).unwrap_or_default();
    (format!("{lead}{}{cause}", alarm.description), fixes)
}

/// Names the group's last change, and the steps that undo it.
fn undo_advice(
    cluster: &ClusterState,
    name: &GroupName,
    group: &Group,
    alarm: &Alarm,
) -> Option<(Option<String>, Vec<Fix>)> {
    let change = group.active_rollout().filter(|it| !it.is_catch_up).or(group.last_change())?;
    let is_refused = |release: &ReleaseId| {
        cluster.rollback_problem((name, group), *release).is_some_and(|problem| problem.blocks)
    };
    let roll_back = change.previous.filter(|previous| !is_refused(previous)).map(|previous| {
        let version = cluster.version_of(previous);
        let tasks = cluster.describe_tasks_since(group, previous).map(|it| format!(" (but {it})"));
        let fix = match group.rollback_target() == Some(previous) {
            true => Fix::roll_back(name),
            false => Fix::roll_back_to(name, &version),
        };
        fix.hint(format!("to go back to {version}{}", tasks.unwrap_or_default()))
    });
    let (Some(settings), Some(ended_at)) = (&change.settings, change.ended_at) else {
        return Some((None, vec![roll_back?]));
    };
    // Without earlier settings to restore, the last change was itself an undo.
    let undo = match group.settings.undo_revision {
        Some(_) => Fix::undo_settings(name),
        None => Fix::set_variable("NAME").option("-g", name),
    };
    if !change.is_restart {
        return Some((
            None,
            vec![roll_back?, undo.hint(format!("for the previous {}", settings.names))],
        ));
    }
    let age = format_age(alarm.at.0.saturating_sub(ended_at.0));
    Some((
        Some(format!("The last change was that of {}, {age} before", settings.names)),
        vec![undo.hint("to bring the previous values back")],
    ))
}

fn format_age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
