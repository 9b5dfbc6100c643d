//! Checks the requirements on all servers before a build, so that the user learns of everything
//! that is missing at once.

use baton_base::id::GroupName;
use baton_spec::service::{BuildSpec, ServiceFile};

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::request::PlanRequest;
use baton_api::requirements::RequirementsRequest;
use baton_service::requirements::detection;
use baton_service::requirements::missing::RequirementsReport;

/// Rejects a build that would fail here, or whose release some server could not run. Uncertain
/// requirements of the release are reported later, by its plan.
pub(super) async fn check(
    context: &ClientContext,
    group: &GroupName,
    file: &ServiceFile,
    build: &BuildSpec,
) -> Result<(), CommandError> {
    let plan_request = PlanRequest::new(group.clone());
    let plan = context.client.plan(&plan_request).await?;
    let servers =
        plan.installs.iter().chain(&plan.restarts).filter_map(|it| it.parse().ok()).collect();
    let request = RequirementsRequest { servers, demands: Some(detection::before_build(file)) };
    let missing_for_release = context.client.needs(&group, &request).await?.rejection_message();
    let RequirementsReport {
        missing_message: certain_problem, warnings: possible_problems, ..
    } = RequirementsReport::check("the build", &detection::for_build(file, build)).await;
    let server_name = context.client.status().await?.node.unwrap_or_default();
    possible_problems
        .iter()
        .for_each(|doubt| context.console.warn(&format!("warning: on {server_name}: {doubt}")));
    let lines = Vec::from_iter(
        certain_problem
            .map(|it| format!("on {server_name}: {it}"))
            .into_iter()
            .chain(missing_for_release),
    );
    if lines.is_empty() {
        Ok(())
    } else {
        Err(CommandError::refused(format!("nothing was built, because\n{}", lines.join("\n"))))
    }
}
