//! Rules for the results of visits: baton's own test requests to each group's live site.

use baton_traffic::visit::usual_status::UsualStatus;

use super::Observations;
use baton_api::fix::Fix;
use baton_api::problems::{Problem, ProblemKind, Severity};
use baton_api::view::{GroupView, SiteRecord, SiteView};

pub fn check(observations: &Observations) -> Vec<Problem> {
    let records = observations
        .status
        .groups
        .iter()
        .filter_map(|group| Some((group, observations.status.sites.get(&group.name)?)));
    records.flat_map(|(group, record)| check_group(group, record)).collect()
}

/// Evaluates the visit through each balancer of a group.
pub fn check_group(group: &GroupView, record: &SiteRecord) -> Vec<Problem> {
    // The status with which the front page normally responds. It applies only to the version for
    // which it was recorded.
    let usual_status = UsualStatus(record.usual_status.filter(|_| record.version == group.version));
    let visit_problem = |view: &SiteView| {
        let (address, has_domain) =
            (view.address.as_ref()?, !group.settings.domains.names.is_empty());
        let rejection = view
            .status
            .filter(|status| !view.is_intended && usual_status.is_rejection(*status, has_domain));
        let (problem, hint) = match (&view.problem, rejection) {
            (Some(problem), _) => (problem.clone(), "for the cause"),
            (None, Some(status @ (400 | 421))) => (
                format!("{address} answers {status}"),
                "the service may have to allow that name, as in ALLOWED_HOSTS. For the cause",
            ),
            (None, Some(status)) => (
                format!("{address} answers {status}, and has worked before"),
                "if that is meant, name it in `intended` under [ready], and deploy. For the cause",
            ),
            (None, None) => (view.broken_file.clone()?, "for the cause"),
        };
        let site_problem =
            ProblemKind::Site.for_group(&group.name, format!("on {}, {problem}", view.balancer));
        // A missing style sheet must not hide a later outage from notifications.
        let site_problem = match view.problem.is_none() && rejection.is_none() {
            true => Problem { severity: Severity::Warning, ..site_problem.with_topic("files") },
            false => site_problem,
        };
        let good_version = record
            .last_good_version
            .as_ref()
            .filter(|good| group.version.as_ref() != Some(good) && record.version == group.version);
        let roll_back = good_version.map(|version| {
            Fix::roll_back_to(&group.name, version)
                .hint(format!("it has not worked since {version} was replaced. To go back"))
        });
        Some(
            site_problem
                .on_server(&view.balancer)
                .with_fixes(roll_back)
                .with_fix(Fix::logs(&group.name).hint(hint)),
        )
    };
    record.views.iter().filter_map(visit_problem).collect()
}
