//! Words the end of a group's first deployment that has failed: the service's last output, what baton
//! has seen, and one next step.

use baton_api::fix::Fix;
use baton_api::shell::{self, suggest};
use baton_api::view::{RolloutView, list_names};
use baton_rollout::health::report::StartFailureKind;
use baton_service::excerpt::extract_for_start;
use baton_service::logs::HINT_PREFIX;

const QUOTED_LINES: usize = 8;

/// Returns `None` unless a server reports such a failure. Only the first server is quoted, because all
/// run the same release.
pub fn describe(view: &RolloutView) -> Option<String> {
    let failures =
        view.nodes.iter().filter_map(|it| Some((it.name.as_str(), it.start_failure.as_ref()?)));
    let (first_server, failure) = failures.clone().next()?;
    let servers = Vec::from_iter(failures.filter(|it| it.1.kind == failure.kind).map(|it| it.0));
    let (finding, output) = failure.reason.split_once('\n').unwrap_or((&failure.reason, ""));
    let (hints, output): (Vec<_>, Vec<_>) =
        output.lines().partition(|it| it.starts_with(HINT_PREFIX));
    let output = extract_for_start(&output.join("\n"), QUOTED_LINES);

    let mut lines = Vec::from_iter(
        (!output.is_empty()).then(|| format!("the service on {first_server} has printed:")),
    );
    lines.extend(output.iter().map(|line| format!("  {line}")));
    let symptom = match failure.kind {
        StartFailureKind::Crashes => "does not stay up",
        StartFailureKind::ServerErrors => "fails its health check",
        StartFailureKind::Deadline => "has not passed its health check within ready.deadline",
        StartFailureKind::FrontPage => "runs, but its front page fails",
    };
    lines.push(format!(
        "blocked: {} {symptom} on {}: {finding}",
        view.version,
        list_names(&servers)
    ));
    lines.push(match (hints.first(), failure.kind) {
        (Some(hint), _) => shell::adapt(hint, &[]),
        (None, StartFailureKind::FrontPage) => {
            "Correct that, and deploy again. If this answer is meant, name it in `intended` under [ready]".to_owned()
        }
        (None, _) => format!("Correct that, and deploy again. All its output: {}", suggest(Fix::logs(&view.group))),
    });
    Some(lines.join("\n"))
}
