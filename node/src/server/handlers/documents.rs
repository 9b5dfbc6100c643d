//! Handlers that show and replace a group's document, which holds its whole configuration.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::error::{ApiError, ApiErrorKind};
use baton_api::fix::Fix;
use baton_api::request::{Accepted, GroupRequest};
use baton_api::settings::DefinitionRequest;
use baton_api::wait::{require, retry_while, wait_until};
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_document::policy::RolloutStrategy;
use baton_files::time_zone;
use baton_operations::preview::ChangePreview;
use baton_protocol::node::{Operation, OperationError};
use baton_rollout::log::event::CommandRejection;
use baton_spec::time_zone::TimeZone;

use super::{Body, NodeExtractor, Reply, inspect, parse_param, submit};
use crate::driver::NodeHandle;
use crate::monitor::preflight::definition::DefinitionPreflightQuery;
use crate::monitor::query::NodeQuery;
use baton_api::LeaderQuery;

/// How long a daemon that has just started may take to catch up with the log.
const LOG_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a daemon may take to respond again after provisioning has reloaded it.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) async fn show(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<DocumentView> {
    let name: GroupName = parse_param(&group)?;
    // Without a quorum, the last known document is better than none.
    let _ = wait_for_current_log(&node).await;
    inspect(&node, move |node_state, _| {
        let cluster = node_state.cluster();
        DocumentView {
            exists: cluster.groups().contains_key(&name),
            generation: cluster.document_generation(&name),
            document: cluster.document(&name),
        }
    })
    .await
}

pub(crate) async fn replace(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<DocumentRequest>,
) -> Reply<ChangePreview> {
    if body.document.name.as_str() != group {
        return Err(ApiError::refused(format!(
            "the document is that of {}, and not of {group}",
            body.document.name
        )));
    }
    let time_zone = time_zone::find(&body.document.policy.time_zone.name);
    submit_document(&node, body, time_zone).await.map(Json)
}

pub(crate) async fn change_policy(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(GroupRequest { change, person }): Body<GroupRequest>,
) -> Reply<Accepted> {
    edit(&node, &group, &person, |request| {
        request.document.policy = change.clone().applied_to(request.document.policy.clone());
        request.service.clone_from(&change.service);
    })
    .await
}

pub(crate) async fn add_settings(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<DefinitionRequest>,
) -> Reply<Accepted> {
    edit(&node, &group, &body.person, |request| {
        body.clone().add_to(&mut request.document);
        request.checks_certificates = body.domains.is_some() || !body.balancers.is_empty();
    })
    .await
}

/// Applies `change` to the current document, again if another change gets in first. The caller sees
/// no preview, so the change must not take anything from users.
async fn edit(
    node: &NodeHandle,
    group: &str,
    person: &str,
    change: impl Fn(&mut DocumentRequest),
) -> Reply<Accepted> {
    let attempt = || async {
        let Json(view) = show(State(node.clone()), Path(group.to_owned())).await?;
        let person = person.to_owned();
        let mut request = DocumentRequest::preview(view.document, view.generation);
        (request.dry_run, request.as_is, request.person) = (false, true, person);
        request.document.generation = None;
        change(&mut request);
        let document = request.document.clone();
        let refusal = inspect(node, move |state, _| state.cluster().check_unconfirmed(&document));
        refusal.await?.0.map_err(to_api_error)?;
        let time_zone = Ok(request.document.policy.time_zone.clone());
        submit_document(node, request, time_zone).await
    };
    let is_conflict = |error: &ApiError| error.kind == ApiErrorKind::Conflict;
    retry_while(is_conflict, attempt).await.map(|_| Json(Accepted::default()))
}

/// `time_zone` is the rule for the document's time zone, in case that changes.
async fn submit_document(
    node: &NodeHandle,
    request: DocumentRequest,
    time_zone: Result<TimeZone, String>,
) -> Result<ChangePreview, ApiError> {
    let DocumentRequest {
        document,
        replaces,
        dry_run,
        without_key,
        as_is,
        checks_certificates,
        service,
        person,
    } = request;
    wait_for_current_log(node).await?;
    let validation = inspect(node, move |node_state, _| {
        let (cluster, old_document) =
            (node_state.cluster(), node_state.cluster().document(&document.name));
        let mut replacement =
            cluster.replace_command((&document, replaces), |_| time_zone, person)?;
        (replacement.checks_certificates, replacement.service) = (checks_certificates, service);
        if !(dry_run && without_key) {
            node_state.check_may_submit(&replacement.clone().into())?;
        }
        cluster.check_change(&replacement)?;
        // An unreachable server must not delay a change that affects only the policy.
        let is_policy_only = old_document
            .differences(&document)
            .iter()
            .all(|change| change.key.starts_with("policy."));
        let needs_preflight = dry_run
            || !is_policy_only
            || (document.policy.strategy == RolloutStrategy::BlueGreen
                && old_document.policy.strategy != RolloutStrategy::BlueGreen);
        let members = cluster
            .groups()
            .get(&replacement.group)
            .into_iter()
            .flat_map(|group| group.present_members());
        let servers = members
            .chain(&replacement.document.servers | &replacement.document.balancers)
            .filter(|_| needs_preflight)
            .collect_set();
        let retry_timeout = if is_policy_only { Duration::ZERO } else { RELOAD_TIMEOUT };
        Ok((replacement, servers, retry_timeout))
    });
    let (replacement, servers, retry_timeout) = validation.await?.0.map_err(to_api_error)?;
    let responses = DefinitionPreflightQuery {
        group: replacement.group.clone(),
        definition: replacement.document.clone(),
    }
    .send_to(node, servers, retry_timeout)
    .await;
    let (name, policy) = (replacement.group.clone(), replacement.document.clone());
    let command = Box::new(replacement.clone().into());
    let has_balancers = !replacement.document.balancers.is_empty();
    let mut preview = inspect(node, move |node_state, _| {
        baton_operations::preview::preview(node_state.cluster(), &replacement, &responses)
    })
    .await?
    .0
    .map_err(to_api_error)?;
    if dry_run {
        // Only the leader knows the gates and the balancers.
        let query = LeaderQuery::PolicyBlockers { group: name, policy, has_balancers };
        let blockers = node.ask_leader::<Vec<String>>(&NodeQuery::Leader(query)).await;
        preview.warnings.extend(blockers.unwrap_or_default());
    } else if let Some(refusal) = preview.unlike_refusal(&name).filter(|_| !as_is) {
        return Err(OperationError::Refused(refusal).into());
    } else {
        let Json(_) = submit(node, Operation::EditGroup(command)).await?;
    }
    Ok(preview)
}

/// A comparison with an outdated log could miss a change.
async fn wait_for_current_log(node: &NodeHandle) -> Result<(), ApiError> {
    wait_until(LOG_CATCH_UP_TIMEOUT, || async {
        require(
            inspect(node, |node_state, _| node_state.agent().has_current_log()).await?.0,
            || {
                ApiError::new(
                    ApiErrorKind::NoQuorum,
                    "no quorum: this server has reached no majority of the voters since its start",
                )
                .suggest("; see ", Fix::status())
            },
        )
    })
    .await
}

fn to_api_error(rejection: CommandRejection) -> ApiError {
    let is_conflict =
        matches!(rejection, CommandRejection::Conflict { .. } | CommandRejection::Stale(_));
    ApiError::new(
        if is_conflict { ApiErrorKind::Conflict } else { ApiErrorKind::Refused },
        rejection,
    )
}
