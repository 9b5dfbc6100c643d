//! Handlers for the settings of a group, and for reloading this node's
//! configuration.

use std::path::PathBuf;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{GroupName, NodeName};
use baton_mesh::trust::key::SecretKey;
use baton_protocol::node::Operation;
use baton_rollout::settings::command::{SealedChange, SettingsActivation};
use baton_rollout::settings::edit::{self, SettingsEdit};
use baton_rollout::settings::state::VariableScope;

use super::plans::{Change, enforce_checks};
use super::{Body, NodeExtractor, Reply, inspect, parse_param, submit};
use crate::driver::NodeHandle;
use crate::monitor::build_inputs;
use crate::monitor::query::NodeQuery;
use crate::reload::Reloader;
use baton_api::error::{ApiError, ApiErrorKind};
use baton_api::fix::Fix;
use baton_api::request::Accepted;
use baton_api::settings::{
    self, BalancerSetup, BuildHistory, SettingsChangeResponse, SettingsRequest, VariableView,
};
use baton_balancer::remote_setup::BalancerSetupRequest;
use baton_files::file::replace_private;
use baton_host::keys;
use baton_service::systemd::{environment, unit_file};

/// The node beside the balancer has to call systemd before it responds.
const BALANCER_SETUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn unknown_group_error(group: &GroupName) -> ApiError {
    ApiError::refused(format!("there is no group {group}"))
        .suggest("; to list the groups: ", Fix::list_groups())
}

pub(crate) async fn set_up_balancer(
    State(node): NodeExtractor,
    Path((group, name)): Path<(String, String)>,
) -> Reply<BalancerSetup> {
    let (set_up_balancer, server_name): (GroupName, NodeName) =
        (parse_param(&group)?, parse_param(&name)?);
    let id_lookup = inspect(&node, move |node_state, _| {
        node_state
            .cluster()
            .members()
            .iter()
            .find(|(_, it)| it.name == server_name)
            .map(|(id, _)| *id)
    });
    let id = id_lookup
        .await?
        .0
        .ok_or_else(|| ApiError::refused(format!("there is no server {name}")))?;
    let query = NodeQuery::BalancerSetup(BalancerSetupRequest { set_up_balancer }).encode();
    let response = node
        .query_node(id, query, BALANCER_SETUP_TIMEOUT)
        .await
        .and_then(|it| serde_json::from_slice(&it).ok());
    response.map(Json).ok_or_else(|| ApiError::busy(format!("{name} does not answer")))
}

pub(crate) async fn change(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<SettingsRequest>,
) -> Reply<SettingsChangeResponse> {
    let group: GroupName = parse_param(&group)?;
    let last_rollout = async || {
        let name = group.clone();
        node.inspect(move |node_state, _| node_state.cluster().groups().get(&name)?.last_rollout())
            .await
    };
    let rollout_before = last_rollout().await;
    match submit_change(&node, &group, body.clone()).await {
        // The same change may have been applied first. The log cannot compare encrypted values, but
        // this node can, so try again.
        Err(error)
            if error.kind == ApiErrorKind::Conflict && last_rollout().await != rollout_before =>
        {
            submit_change(&node, &group, body).await
        }
        response => response,
    }
}

async fn submit_change(
    node: &NodeHandle,
    group: &GroupName,
    body: SettingsRequest,
) -> Reply<SettingsChangeResponse> {
    let SettingsRequest {
        vars,
        variables,
        build,
        build_only,
        for_builds,
        no_restart,
        no_error_guard,
        undo,
        dry_run,
        person,
    } = body;
    if undo && !(vars.is_empty() && variables.is_empty()) {
        return Err(ApiError::refused("an undo takes no new values"));
    }
    edit::check_size(&vars, &variables).map_err(ApiError::refused)?;
    let scope = match build {
        _ if build_only => Some(VariableScope::Builds),
        Some(true) => Some(VariableScope::Both),
        Some(false) => Some(VariableScope::Service),
        None => None,
    };
    let activation = match (no_restart, no_error_guard) {
        (true, _) => SettingsActivation::Deferred,
        (false, true) => SettingsActivation::Unguarded,
        (false, false) => SettingsActivation::Now,
    };
    let edit = SettingsEdit {
        group: group.clone(),
        vars,
        variables,
        scope,
        for_builds,
        activation,
        person,
    };
    let key = SecretKey::from_seed(keys::random_seed().map_err(ApiError::busy)?);
    // Seals the change: encrypts its values for the log. Yields `None` if nothing would change.
    let encryption = inspect(node, move |node_state, _| {
        let group = node_state
            .cluster()
            .groups()
            .get(&edit.group)
            .ok_or_else(|| unknown_group_error(&edit.group))?;
        let to_api_error =
            |it: baton_rollout::log::event::CommandRejection| ApiError::refused(it.to_string());
        // Check first, or a key without this right could guess values.
        node_state.check_may_change_variables(&edit.group).map_err(to_api_error)?;
        let is_kept_for_retry = node_state.cluster().keeps_settings_for_retry(group);
        let activation = if is_kept_for_retry { SettingsActivation::Deferred } else { activation };
        let edit = SettingsEdit { activation, ..edit };
        if undo && !group.is_undoing() {
            let (settings, name) = (&group.settings, &edit.group);
            if let Some(kept) = node_state.cluster().restorable_variables(name) {
                let change = node_state.cluster().seal(&edit, &key).map_err(to_api_error)?;
                let names = kept.newest_with_build_only().variables.into_keys().collect();
                return Ok(Some((SealedChange { restores: Some(kept.newest), ..change }, names)));
            }
            let id = settings.undo_target().ok_or_else(|| {
                ApiError::refused(format!(
                    "{name} has no change to undo: baton keeps the values from before the last one, for one undo"
                ))
            })?;
            let changed_names =
                settings.revision(id).differences(&settings.revision(settings.newest));
            let change = SealedChange {
                restores: Some(id),
                ..node_state.cluster().seal(&edit, &key).map_err(to_api_error)?
            };
            return Ok::<_, ApiError>(Some((change, Vec::from_iter(changed_names))));
        }
        let is_for_builds = |name: &String| {
            let current_scope = group.settings.variable_scope(name);
            edit.scope.or(current_scope) == Some(VariableScope::Builds)
                && current_scope.is_none_or(|it| it == VariableScope::Builds)
        };
        // No service receives these variables, so changes that wait for a deployment keep waiting.
        let restarts_nothing = edit.vars.is_empty()
            && !edit.variables.is_empty()
            && edit.variables.keys().all(is_for_builds);
        let activation = if restarts_nothing { SettingsActivation::Deferred } else { activation };
        let edit = node_state.without_unchanged(SettingsEdit { activation, ..edit });
        let is_unfinished = group.needs_new_settings()
            || group
                .active_rollout()
                .is_some_and(|rollout| rollout.is_settings_only() && !rollout.is_rolling_back());
        let applies_pending_settings = is_unfinished && activation != SettingsActivation::Deferred;
        let is_needed =
            applies_pending_settings || !edit.vars.is_empty() || !edit.variables.is_empty();
        let changed_names = edit.vars.keys().chain(edit.variables.keys()).cloned().collect();
        is_needed
            .then(|| {
                Ok((node_state.cluster().seal(&edit, &key).map_err(to_api_error)?, changed_names))
            })
            .transpose()
    });
    let Some((change, changed)) = encryption.await?.0? else {
        return Ok(Json(SettingsChangeResponse::default()));
    };
    if dry_run {
        return Ok(Json(SettingsChangeResponse { changed, rollout: None }));
    }
    // An undo is a way back, and waits for no admin.
    if change.activation != SettingsActivation::Deferred && !undo {
        enforce_checks(node, group, Change::Restart(None)).await.map_err(|refusal| {
            let advice = "Nothing was changed. To set values without a restart, add --no-restart";
            ApiError { error: format!("{}\n{advice}", refusal.error), ..refusal }
        })?;
    }
    let Json(Accepted { rollout, .. }) = submit(node, Operation::ChangeSettings(change)).await?;
    Ok(Json(SettingsChangeResponse { changed, rollout }))
}

pub(crate) async fn variables(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<Vec<VariableView>> {
    let group: GroupName = parse_param(&group)?;
    let views = inspect(&node, move |node_state, _| {
        node_state
            .cluster()
            .groups()
            .get(&group)
            .map(settings::variables)
            .ok_or_else(|| unknown_group_error(&group))
    });
    views.await?.0.map(Json)
}

pub(crate) async fn builds(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<BuildHistory> {
    let group: GroupName = parse_param(&group)?;
    inspect(&node, move |node_state, _| BuildHistory::for_group(node_state, &group)).await
}

pub(crate) async fn build_variables(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<Option<PathBuf>> {
    let name: GroupName = parse_param(&group)?;
    let variables = match build_inputs::fetch(&node, &name).await? {
        Some(inputs) => inputs.variables,
        None => inspect(&node, move |node_state, _| node_state.build_variables(&name)).await?.0,
    };
    if let Some((name, _)) = variables.iter().find(|(_, (_, value))| value.is_none()) {
        return Err(ApiError::refused(format!("the build needs the variable {name}, which the server that builds for {group} cannot read")).suggest(". For the reason: ", Fix::status()));
    }
    let text = unit_file::render_env_file(
        variables
            .iter()
            .filter_map(|(name, (_, value))| Some((name.as_str(), value.as_ref()?.0.as_str()))),
    );
    let file = environment::build_env_file(&group);
    if !text.is_empty() {
        replace_private(&file, &text)
            .map_err(|error| ApiError::busy(format!("{}: {error}", file.display())))?;
    }
    Ok(Json((!text.is_empty()).then_some(file)))
}

pub(crate) async fn service_variables(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<PathBuf> {
    let name: GroupName = parse_param(&group)?;
    let variables =
        inspect(&node, move |node_state, _| node_state.service_variables(&name)).await?.0;
    let variables = variables.ok_or_else(|| {
        ApiError::refused(format!("this server does not have the variables of {group}"))
    })?;
    let text = unit_file::render_env_file(
        variables.iter().map(|(name, value)| (name.as_str(), value.0.as_str())),
    );
    let file = environment::build_env_file(&group);
    replace_private(&file, &text)
        .map_err(|error| ApiError::busy(format!("{}: {error}", file.display())))?;
    Ok(Json(file))
}

pub(crate) async fn reload(State(reloader): State<Reloader>) -> Reply<Accepted> {
    reloader.reload().await.map(|()| Json(Accepted::default())).map_err(ApiError::refused)
}
