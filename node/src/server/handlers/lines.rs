//! Calls about a group's own lines for nginx and PHP, and about new servers that lack them.

use std::path::PathBuf;

use axum::Json;
use axum::extract::{Path, State};
use baton_api::problem::Problem;
use baton_api::request::{Accepted, ByPerson};
use baton_api::settings::LinesRequest;
use baton_base::id::{ChunkHash, GroupName, NodeName};
use baton_files::file::replace_private;
use baton_host::keys;
use baton_mesh::trust::key::SecretKey;
use baton_protocol::node::Operation;
use baton_rollout::cluster::settings::consistency::{Consistency, ConsistencyReport};

use super::{Body, Node, Reply, look, operate, parsed};

/// Directory in memory through which a command of root gets the lines, so that no answer of the API has a password.
const HANDED_OVER: &str = "/run/baton-env";

pub(crate) async fn set(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<LinesRequest>,
) -> Reply<Accepted> {
    let (group, key): (GroupName, _) =
        (parsed(&group)?, SecretKey::from_seed(keys::random().map_err(Problem::busy)?));
    let order = look(&node, move |this, _| {
        this.check_all_rights()?;
        let is_new = !body.dry_run && this.snippets(&group).as_ref() != Some(&body.lines);
        is_new
            .then(|| {
                this.cluster().seal_snippets(&group, &body.lines, (&key, this.id()), body.person)
            })
            .transpose()
    });
    match order.await?.0.map_err(|refusal| Problem::refused(refusal.to_string()))? {
        Some(order) => operate(&node, Operation::SetSnippets(order)).await,
        None => Ok(Json(Accepted::default())),
    }
}

pub(crate) async fn file(State(node): Node, Path(group): Path<String>) -> Reply<Option<PathBuf>> {
    let group: GroupName = parsed(&group)?;
    let Some(lines) = look(&node, move |this, _| this.snippets(&group)).await?.0 else {
        return Ok(Json(None));
    };
    let file = PathBuf::from(format!(
        "{HANDED_OVER}/lines-{}",
        ChunkHash(keys::random().map_err(Problem::busy)?)
    ));
    replace_private(&file, &serde_json::json!(lines).to_string())
        .map_err(|error| Problem::busy(format!("{}: {error}", file.display())))?;
    Ok(Json(Some(file)))
}

pub(crate) async fn waive(
    State(handle): Node,
    Path((group, name)): Path<(String, String)>,
    Body(ByPerson { person }): Body<ByPerson>,
) -> Reply<Accepted> {
    let (group, wanted): (GroupName, NodeName) = (parsed(&group)?, parsed(&name)?);
    let found = look(&handle, move |this, _| {
        this.cluster().members().iter().find(|(_, member)| member.name == wanted).map(|(id, _)| *id)
    });
    let node =
        found.await?.0.ok_or_else(|| Problem::refused(format!("there is no server {name}")))?;
    operate(
        &handle,
        Operation::ReportConsistency(ConsistencyReport {
            group,
            node,
            lines: None,
            parity: Consistency::Waived,
            person,
        }),
    )
    .await
}
