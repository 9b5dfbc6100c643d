//! Mesh of a command that sets up or upgrades servers: it asks the daemon of its own machine, or from a laptop that of a server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::context::user_name;
use baton_api::document::DocumentRequest;
use baton_api::exit::{CommandError, Exit};
use baton_api::settings::SnippetsRequest;
use baton_api::view::{MeshStatus, NodeView};
use baton_backup::import;
use baton_base::id::{ChunkHash, GroupName, KeyId, KeyName, NodeName};
use baton_host::keys;
use baton_mesh::trust::certificate::{MemberRole, ServerRights};
use baton_mesh::trust::credential::Rights;
use baton_node::monitor::rules::{Observations, RenderedProblem, connections};
use baton_provision::admission::{credential, token};
use baton_provision::conversion::{ConversionProposal, ConversionTarget, ServiceConverter};
use baton_provision::provisioning::server_template::ServerTemplate;
use baton_provision::provisioning::{PlanSummary, ProvisionRequest, apply, frontend, plan};
use baton_rollout::cluster::settings::snippets::ConfigSnippets;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::{Input, Remote};
use crate::laptop::relay;
use crate::options::shared::Shared;
use crate::provision::succession::{Succession, make_room};

/// Time limit for the new servers to connect to each other and to become voters.
const COMPLETE_WITHIN: Duration = Duration::from_secs(20);

/// Pause between two looks at the mesh.
pub const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Way to a daemon of the mesh. Cheap to clone.
#[derive(Clone)]
pub enum Mesh {
    Here(Shared),
    There(Arc<Remote>),
}

impl Mesh {
    /// Returns the mesh of this machine, or that of the laptop's project.
    pub fn of(shared: &Shared) -> Result<Self, CommandError> {
        Ok(match &shared.laptop {
            Some(laptop) => Self::There(Arc::new(laptop.enter()?)),
            None => Self::Here(shared.clone()),
        })
    }

    /// Returns the status. Every released baton answers this and [`Self::nodes`], so an upgrade needs nothing else.
    pub async fn status(&self) -> Result<MeshStatus, CommandError> {
        match self {
            Self::Here(shared) => shared.client().status().await,
            Self::There(server) => server.ask("status", Input::Nothing),
        }
    }

    pub async fn nodes(&self) -> Result<Vec<NodeView>, CommandError> {
        match self {
            Self::Here(shared) => shared.client().nodes().await,
            Self::There(server) => server.ask("nodes", Input::Nothing),
        }
    }

    /// Takes a step of the setup, and returns its result.
    pub async fn take<T: DeserializeOwned>(&self, step: Step) -> Result<T, CommandError> {
        match self {
            Self::Here(shared) => {
                serde_json::from_slice(step.take(shared).await?.to_string().as_bytes())
                    .map_err(CommandError::error)
            }
            Self::There(server)
                if matches!(step, Step::Plan(_) | Step::Prepare { .. } | Step::Undo(_)) =>
            {
                super::progress::ask(server, "setup-step", &json!(step).to_string())
            }
            // Its refusal is that of the mesh, whichever server is asked.
            Self::There(server) if matches!(step, Step::Preview(_)) => server
                .ask("setup-step", Input::Text(&json!(step).to_string()))
                .map_err(|mut failed| {
                    if matches!(failed.exit, Exit::Refused | Exit::Conflict) {
                        failed.message = failed
                            .message
                            .trim_start_matches(&format!("{}: ", server.host))
                            .to_owned();
                    }
                    failed
                }),
            Self::There(server) => server.ask("setup-step", Input::Text(&json!(step).to_string())),
        }
    }
}

/// Step of a setup, which root takes on one server.
#[derive(Serialize, Deserialize)]
pub enum Step {
    /// Says whether this server can let others in.
    CanAdmit,
    /// Gives the id of the mesh from which this one was imported, if any.
    Predecessor,
    /// Makes a token for one server.
    Token(MemberRole),
    /// Makes a signing key.
    Key(KeyName, Rights),
    /// Gives the id and the rights of this server's signing key, if it has one.
    OwnKey,
    /// Gives the servers that can deploy.
    Deployers,
    /// Lets a key deploy to a group. Says whether that is new.
    LetDeploy(KeyId, GroupName),
    /// Waits until all servers reach each other, and until enough of them vote. Gives the status.
    Complete,
    /// Like `Complete`, without these servers, which were silent before.
    CompleteWithout(Vec<String>),
    /// Gives what a group needs on this server.
    Describe(GroupName),
    /// Gives the certificate that a person has given to a group on this server, if any.
    Certificate(GroupName),
    /// Gives the roles of a dead or removed server.
    Roles(NodeName),
    /// Removes a dead server. Gives the permit that it still holds.
    MakeRoom(NodeName),
    /// Gives roles to the successor of a dead server. Gives the lines for a person.
    Succeed(Succession),
    /// Ends the build of an upload.
    CancelBuild(ChunkHash),
    /// Gives the changes that a request would make.
    Plan(Box<ProvisionRequest>),
    /// Makes those changes, if they still are the ones that were shown.
    Prepare { request: Box<ProvisionRequest>, shown: PlanSummary, reloads: bool },
    /// Undoes those for a removed group. Gives what stays.
    Undo(GroupName),
    /// Gives the own lines that the mesh has for a group, if this server can read them.
    StoredLines(GroupName),
    /// Gives those on this server's disk.
    LinesHere(GroupName),
    /// Replaces those of the mesh.
    StoreLines { group: GroupName, lines: ConfigSnippets, dry_run: bool },
    /// Gives the conversion of this server, in words.
    ProposeConversion(GroupName, ConversionTarget),
    /// Makes it, under a permit.
    Convert(GroupName, ConversionTarget, Box<ConversionProposal>),
    /// Gives the setup of each server that answers.
    LocalSetups,
    /// Gives the ports at which programs of this server listen.
    ListeningPorts,
    /// Gives the document of a group.
    Document(GroupName),
    /// Gives the effect of another one.
    Preview(Box<DocumentRequest>),
    /// Gives the effect of a group's settings on its servers.
    Effects(GroupName),
}

impl Step {
    /// Takes the step on this server.
    pub async fn take(self, shared: &Shared) -> Result<Value, CommandError> {
        let context = shared.context();
        Ok(match self {
            Self::CanAdmit => json!(token::can_issue(&context)),
            Self::Predecessor => {
                json!(import::predecessor(&shared.data_dir).map(|it| it.to_string()))
            }
            Self::Token(role) => json!(
                token::issue(
                    &context,
                    token::JoinTokenOptions::for_one(role, &ServerRights::all())
                )
                .await?
                .to_string()
            ),
            Self::Key(name, rights) => {
                json!(credential::issue(&context, name, rights, None).await?.to_secret_text())
            }
            Self::OwnKey => json!(
                keys::local_signer(&context)?
                    .map(|it| (it.credential().key, it.credential().rights.clone()))
            ),
            Self::Deployers => json!(shared.client().deployers().await?),
            Self::LetDeploy(key, group) => {
                json!(credential::grant_deploy(&context, key, &group).await?)
            }
            Self::ListeningPorts => {
                let sockets = baton_host::tcp_table::listening().map_err(CommandError::error)?;
                json!(Vec::from_iter(sockets.iter().map(|socket| socket.local.port())))
            }
            Self::Document(group) => json!(context.client.document(&group).await?),
            Self::Effects(group) => json!(context.client.effects(&group).await?),
            Self::Preview(request) => {
                let request = DocumentRequest { person: user_name(), ..*request };
                json!(context.client.replace_document(&request.document.name, &request).await?)
            }
            Self::ProposeConversion(group, target) => json!(
                ServiceConverter::inspect(&group, target)
                    .await
                    .map_err(CommandError::refused)?
                    .proposal(target)
            ),
            Self::Convert(group, target, seen) => {
                crate::provision::conversion::here(shared, &group, target, &seen)
                    .await
                    .map(|()| Value::Null)?
            }
            Self::Complete => json!(complete(shared, &[]).await?),
            Self::CompleteWithout(silent) => json!(complete(shared, &silent).await?),
            Self::Describe(group) => {
                json!(
                    block_in_place(|| ServerTemplate::from_this_server(&group))
                        .map_err(CommandError::refused)?
                )
            }
            Self::Certificate(group) => json!(frontend::local_certificate(&group)),
            Self::Roles(name) => json!(shared.client().roles(&name).await?),
            Self::MakeRoom(name) => json!(make_room(shared, &name).await?),
            Self::Succeed(succession) => json!(succession.carry_out(shared).await?),
            Self::CancelBuild(upload) => {
                baton_deploy::job::cancel(upload).await.map(|()| Value::Null)?
            }
            Self::Undo(group) => json!(
                crate::provision::removal::undo_here(shared, &group, Default::default()).await?
            ),
            Self::StoredLines(group) => json!(stored_lines(shared, &group).await?),
            Self::LinesHere(group) => json!(baton_host::snippet_files::read_local(&group)),
            Self::StoreLines { group, lines, dry_run } => context
                .client
                .set_lines(&group, &SnippetsRequest { lines, dry_run, person: user_name() })
                .await
                .map(|_| Value::Null)?,
            Self::LocalSetups => {
                let servers = Observations::collect(&context.client).await?.health.nodes;
                Value::from_iter(
                    servers.into_iter().map(|server| (server.node, json!(server.local_setup))),
                )
            }
            Self::Plan(request) => {
                json!(block_in_place(|| plan(&request)).map_err(CommandError::refused)?)
            }
            Self::Prepare { request, shown, reloads } => {
                block_in_place(|| apply(&request, &shown, reloads)).map_err(CommandError::error)?;
                Value::Null
            }
        })
    }
}

/// Returns the lines that this server's daemon can read.
async fn stored_lines(
    shared: &Shared,
    group: &GroupName,
) -> Result<Option<ConfigSnippets>, CommandError> {
    // The daemon would leave a file that this command can neither read nor delete.
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let Some(file) = shared.client().lines_file(group).await? else { return Ok(None) };
    let read = std::fs::read(&file).and_then(|bytes| std::fs::remove_file(&file).map(|()| bytes));
    read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))
}

async fn complete(shared: &Shared, silent: &[String]) -> Result<MeshStatus, CommandError> {
    let until = Instant::now() + COMPLETE_WITHIN;
    loop {
        let seen = Observations::collect(&shared.client()).await?;
        let mut findings = connections::check(&seen);
        findings.retain(|finding| !finding.servers.iter().all(|server| silent.contains(server)));
        let enough_vote = seen.status.voters_to_spare > 0 || seen.status.members < 3;
        // A daemon that has restarted for its new key is connected a moment before the leader has its report.
        let all_answer = seen.status.silent.iter().flatten().all(|server| silent.contains(server));
        if findings.is_empty() && ((enough_vote && all_answer) || Instant::now() >= until) {
            return Ok(seen.status);
        }
        if Instant::now() >= until {
            let findings: Vec<_> = findings
                .iter()
                .map(|finding| RenderedProblem::new(finding, relay::reader()).to_text())
                .collect();
            return Err(CommandError::error(format!(
                "{}\nThen check again: baton doctor",
                findings.join("\n")
            )));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
