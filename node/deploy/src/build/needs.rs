//! Question to all servers before a build, so that a person learns at once of all that is missing.

use baton_base::id::GroupName;
use baton_spec::service::{BuildSpec, ServiceFile};

use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::needs::NeedsRequest;
use baton_api::request::PlanRequest;
use baton_service::needs::demands;
use baton_service::needs::lacks::Lacks;

/// Refuses a build that would fail here, or whose release some server could not run. The plan for that release has the doubts about those.
pub(super) async fn check(
    caller: &Caller,
    group: &GroupName,
    file: &ServiceFile,
    build: &BuildSpec,
) -> Result<(), Failed> {
    let plan = PlanRequest {
        group: group.clone(),
        release: None,
        directory: None,
        service: None,
        allow_downtime: false,
    };
    let plan = caller.client.plan(&plan).await?;
    let servers =
        plan.installs.iter().chain(&plan.restarts).filter_map(|it| it.parse().ok()).collect();
    let request = NeedsRequest { servers, demands: Some(demands::before_build(file)) };
    let of_release = caller.client.needs(&group, &request).await?.refusal();
    let Lacks { certain, doubts, .. } =
        Lacks::here("the build", &demands::of_build(file, build)).await;
    let here = caller.client.status().await?.node.unwrap_or_default();
    doubts.iter().for_each(|it| caller.console.warn(&format!("warning: on {here}: {it}")));
    let lines =
        Vec::from_iter(certain.map(|it| format!("on {here}: {it}")).into_iter().chain(of_release));
    if lines.is_empty() {
        Ok(())
    } else {
        Err(Failed::refused(format!("nothing was built, because\n{}", lines.join("\n"))))
    }
}
