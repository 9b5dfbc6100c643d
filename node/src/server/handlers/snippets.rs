//! Handlers for a group's custom config snippets for nginx and PHP, and for waiving the consistency
//! check of a new server.

use std::path::PathBuf;

use axum::Json;
use axum::extract::{Path, State};
use baton_api::error::ApiError;
use baton_api::request::{Accepted, AdminRequest};
use baton_api::settings::SnippetsRequest;
use baton_base::id::{ChunkHash, GroupName, NodeName};
use baton_files::file::replace_private;
use baton_host::keys;
use baton_mesh::trust::key::SecretKey;
use baton_protocol::node::Operation;
use baton_rollout::settings::consistency::ConsistencyReport;
use baton_rollout::settings::state::Consistency;

use super::{Body, NodeExtractor, Reply, inspect, parse_param, submit};

/// In-memory directory through which a command running as root receives the snippets, so that no
/// API response contains a password.
const HANDOFF_DIR: &str = "/run/baton-env";

pub(crate) async fn set(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<SnippetsRequest>,
) -> Reply<Accepted> {
    let (group, key): (GroupName, _) =
        (parse_param(&group)?, SecretKey::from_seed(keys::random_seed().map_err(ApiError::busy)?));
    let encryption = inspect(&node, move |node_state, _| {
        node_state.check_all_rights()?;
        let is_new = !body.dry_run && node_state.snippets(&group).as_ref() != Some(&body.lines);
        is_new
            .then(|| {
                node_state.cluster().seal_snippets(
                    &group,
                    &body.lines,
                    (&key, node_state.id()),
                    body.person,
                )
            })
            .transpose()
    });
    match encryption.await?.0.map_err(|rejection| ApiError::refused(rejection.to_string()))? {
        Some(encrypted_snippets) => submit(&node, Operation::SetSnippets(encrypted_snippets)).await,
        None => Ok(Json(Accepted::default())),
    }
}

pub(crate) async fn write_handoff_file(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<Option<PathBuf>> {
    let group: GroupName = parse_param(&group)?;
    let Some(snippets) = inspect(&node, move |node_state, _| node_state.snippets(&group)).await?.0
    else {
        return Ok(Json(None));
    };
    let file = PathBuf::from(format!(
        "{HANDOFF_DIR}/lines-{}",
        ChunkHash(keys::random_seed().map_err(ApiError::busy)?)
    ));
    replace_private(&file, &serde_json::json!(snippets).to_string())
        .map_err(|error| ApiError::busy(format!("{}: {error}", file.display())))?;
    Ok(Json(Some(file)))
}

pub(crate) async fn waive_consistency_check(
    State(handle): NodeExtractor,
    Path((group, name)): Path<(String, String)>,
    Body(AdminRequest { person }): Body<AdminRequest>,
) -> Reply<Accepted> {
    let (group, server_name): (GroupName, NodeName) = (parse_param(&group)?, parse_param(&name)?);
    let id_lookup = inspect(&handle, move |node_state, _| {
        node_state
            .cluster()
            .members()
            .iter()
            .find(|(_, member)| member.name == server_name)
            .map(|(id, _)| *id)
    });
    let node = id_lookup
        .await?
        .0
        .ok_or_else(|| ApiError::refused(format!("there is no server {name}")))?;
    submit(
        &handle,
        Operation::ReportConsistency(ConsistencyReport {
            group,
            node,
            snippets_key: None,
            consistency: Consistency::Waived,
            person,
        }),
    )
    .await
}
