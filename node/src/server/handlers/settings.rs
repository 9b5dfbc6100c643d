//! Calls about the settings of a group, and those of this node.

use std::path::PathBuf;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{GroupName, NodeName};
use baton_mesh::trust::key::SecretKey;
use baton_protocol::node::Operation;
use baton_rollout::cluster::settings::definition::ServiceLayout;
use baton_rollout::cluster::settings::edit::{self, SettingsEdit, VariableScope};
use baton_rollout::cluster::settings::revision::SealedChange;
use baton_rollout::cluster::settings::revision::SettingsActivation;

use super::{Body, Node, Reply, look, operate, parsed};
use crate::driver::NodeHandle;
use crate::monitor::query::Query;
use crate::monitor::{builder, fitness};
use crate::reload::Reloader;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::request::Accepted;
use baton_api::settings::{
    self, BalancerSetup, Builds, DefinitionRequest, Effects, SettingsChanged, SettingsRequest,
    VariableView,
};
use baton_balancer::invitation::Invitation;
use baton_files::file::replace_private;
use baton_host::keys;
use baton_service::systemd::{environment, unit_file};

/// Time for the node beside a balancer to answer. It asks systemd first.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

fn no_group(group: &GroupName) -> Problem {
    Problem::refused(format!("there is no group {group}; to list the groups: baton group list"))
}

pub(crate) async fn define(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<DefinitionRequest>,
) -> Reply<Accepted> {
    let DefinitionRequest {
        port,
        second_port,
        persist,
        kind,
        separate_files,
        disposable,
        servers,
        balancers,
        builder,
        domains,
        behind,
        person,
    } = body;
    let layout = ServiceLayout {
        port,
        second_port,
        persist,
        kind,
        separate_files,
        ..ServiceLayout::default()
    };
    operate(
        &node,
        Operation::DefineGroup {
            group: parsed(&group)?,
            layout,
            servers,
            balancers,
            builder,
            domains,
            external_balancer: behind,
            disposable,
            person,
        },
    )
    .await
}

pub(crate) async fn effects(State(node): Node, Path(group): Path<String>) -> Reply<Effects> {
    let group = parsed(&group)?;
    fitness::effects(&node, &group).await.map(Json).ok_or_else(|| no_group(&group))
}

pub(crate) async fn set_up_balancer(
    State(node): Node,
    Path((group, name)): Path<(String, String)>,
) -> Reply<BalancerSetup> {
    let (set_up_balancer, wanted): (GroupName, NodeName) = (parsed(&group)?, parsed(&name)?);
    let found = look(&node, move |this, _| {
        this.cluster().members().iter().find(|(_, it)| it.name == wanted).map(|(id, _)| *id)
    });
    let id =
        found.await?.0.ok_or_else(|| Problem::refused(format!("there is no server {name}")))?;
    let question = Query::Invitation(Invitation { set_up_balancer }).encode();
    let answer = node
        .ask(id, question, ANSWERS_WITHIN)
        .await
        .and_then(|it| serde_json::from_slice(&it).ok());
    answer.map(Json).ok_or_else(|| Problem::busy(format!("{name} does not answer")))
}

pub(crate) async fn change(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<SettingsRequest>,
) -> Reply<SettingsChanged> {
    let group: GroupName = parsed(&group)?;
    let last_rollout = async || {
        let name = group.clone();
        node.look(move |this, _| this.cluster().groups().get(&name)?.last_rollout()).await
    };
    let before = last_rollout().await;
    match order_change(&node, &group, body.clone()).await {
        // The same change may have come first. The log cannot compare encrypted values, but this node now can.
        Err(problem) if problem.kind == ProblemKind::Conflict && last_rollout().await != before => {
            order_change(&node, &group, body).await
        }
        answer => answer,
    }
}

async fn order_change(
    node: &NodeHandle,
    group: &GroupName,
    body: SettingsRequest,
) -> Reply<SettingsChanged> {
    let SettingsRequest {
        vars,
        variables,
        build,
        build_only,
        no_restart,
        no_error_guard,
        undo,
        dry_run,
        person,
    } = body;
    if undo && !(vars.is_empty() && variables.is_empty()) {
        return Err(Problem::refused("an undo takes no new values"));
    }
    edit::check_size(&vars, &variables).map_err(Problem::refused)?;
    let reach = match build {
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
    let edit =
        SettingsEdit { group: group.clone(), vars, variables, scope: reach, activation, person };
    let key = SecretKey::from_seed(keys::random().map_err(Problem::busy)?);
    let sealed = look(node, move |this, _| {
        let group =
            this.cluster().groups().get(&edit.group).ok_or_else(|| no_group(&edit.group))?;
        let refused =
            |it: baton_rollout::cluster::event::CommandRejection| Problem::refused(it.to_string());
        // Otherwise a key without the right could try out values.
        this.check_may_change_variables(&edit.group).map_err(refused)?;
        let waits = this.cluster().keeps_settings_for_retry(group);
        let activation = if waits { SettingsActivation::Deferred } else { activation };
        let edit = SettingsEdit { activation, ..edit };
        if undo && !group.is_undoing() {
            let (settings, name) = (&group.settings, &edit.group);
            let id = settings.undo_target().ok_or_else(|| {
                Problem::refused(format!(
                    "{name} has no change to undo: baton keeps the values from before the last one, with the features of baton 0.5 (level 5), and for one undo"
                ))
            })?;
            let changed = settings.revision(id).differences(&settings.revision(settings.newest));
            let change = SealedChange {
                restores: Some(id),
                ..this.cluster().seal(&edit, &key).map_err(refused)?
            };
            return Ok::<_, Problem>(Some((change, Vec::from_iter(changed))));
        }
        let is_for_builds = |name: &String| {
            let present = group.settings.variable_scope(name);
            edit.scope.or(present) == Some(VariableScope::Builds)
                && present.is_none_or(|it| it == VariableScope::Builds)
        };
        // No service gets these, so changes that wait for a deployment go on waiting.
        let restarts_nothing = edit.vars.is_empty()
            && !edit.variables.is_empty()
            && edit.variables.keys().all(is_for_builds);
        let activation = if restarts_nothing { SettingsActivation::Deferred } else { activation };
        let edit = this.without_unchanged(SettingsEdit { activation, ..edit });
        let is_unfinished = group.needs_new_settings()
            || group
                .active()
                .is_some_and(|rollout| rollout.is_settings_only() && !rollout.is_rolling_back());
        let applies = is_unfinished && activation != SettingsActivation::Deferred;
        let is_needed = applies || !edit.vars.is_empty() || !edit.variables.is_empty();
        let changed = edit.vars.keys().chain(edit.variables.keys()).cloned().collect();
        is_needed
            .then(|| Ok((this.cluster().seal(&edit, &key).map_err(refused)?, changed)))
            .transpose()
    });
    let Some((change, changed)) = sealed.await?.0? else {
        return Ok(Json(SettingsChanged::default()));
    };
    if dry_run {
        return Ok(Json(SettingsChanged { changed, rollout: None }));
    }
    let Json(Accepted { rollout, .. }) = operate(node, Operation::ChangeSettings(change)).await?;
    Ok(Json(SettingsChanged { changed, rollout }))
}

pub(crate) async fn variables(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<Vec<VariableView>> {
    let group: GroupName = parsed(&group)?;
    let views = look(&node, move |this, _| {
        this.cluster().groups().get(&group).map(settings::variables).ok_or_else(|| no_group(&group))
    });
    views.await?.0.map(Json)
}

pub(crate) async fn builds(State(node): Node, Path(group): Path<String>) -> Reply<Builds> {
    let group: GroupName = parsed(&group)?;
    look(&node, move |this, _| Builds::of(this, &group)).await
}

pub(crate) async fn build_variables(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<Option<PathBuf>> {
    let name: GroupName = parsed(&group)?;
    let variables = match builder::inputs(&node, &name).await? {
        Some(inputs) => inputs.variables,
        None => look(&node, move |this, _| this.build_variables(&name)).await?.0,
    };
    if let Some((name, _)) = variables.iter().find(|(_, (_, value))| value.is_none()) {
        return Err(Problem::refused(format!(
            "the build needs the variable {name}, which the server that builds for {group} cannot read. For the reason: baton status"
        )));
    }
    let text = unit_file::variables(
        variables
            .iter()
            .filter_map(|(name, (_, value))| Some((name.as_str(), value.as_ref()?.0.as_str()))),
    );
    let file = environment::of_builds(&group);
    if !text.is_empty() {
        replace_private(&file, &text)
            .map_err(|error| Problem::busy(format!("{}: {error}", file.display())))?;
    }
    Ok(Json((!text.is_empty()).then_some(file)))
}

pub(crate) async fn service_variables(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<PathBuf> {
    let name: GroupName = parsed(&group)?;
    let variables = look(&node, move |this, _| this.service_variables(&name)).await?.0;
    let variables = variables.ok_or_else(|| {
        Problem::refused(format!("this server does not have the variables of {group}"))
    })?;
    let text = unit_file::variables(
        variables.iter().map(|(name, value)| (name.as_str(), value.0.as_str())),
    );
    let file = environment::of_builds(&group);
    replace_private(&file, &text)
        .map_err(|error| Problem::busy(format!("{}: {error}", file.display())))?;
    Ok(Json(file))
}

pub(crate) async fn reload(State(reloader): State<Reloader>) -> Reply<Accepted> {
    reloader.reload().await.map(|()| Json(Accepted::default())).map_err(Problem::refused)
}
