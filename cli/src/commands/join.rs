//! `baton join`: takes a token, starts the daemon, and waits until the mesh has admitted this
//! server.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_backup::import;
use baton_base::id::MeshId;
use baton_host::daemon;
use baton_host::keys::MeshFile;
use baton_host::store::Store;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::token::JoinToken;
use baton_node::join::{self, JoinError};
use serde::Serialize;

use crate::options::global::GlobalOptions;
use crate::terminal::output::show;

/// Join a mesh with a token.
///
/// Starts the daemon if its systemd unit is installed.
///
/// Asks for the token that `baton token` has printed. Anyone who sees a token can join the mesh. Other users can see the
/// arguments of a command, so the token is read from standard input or a file:
///
///   ssh web1 sudo baton token | sudo baton join
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Leave the mesh with this id first, from whose archive the new one was made, or which this server is to join anew. The services keep running.
    #[arg(long, value_name = "MESH")]
    instead_of: Option<MeshId>,
    /// File that contains the token, instead of standard input.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Join as a witness: a voter that runs no service.
    #[arg(long)]
    witness: bool,
    /// Stop the daemon if the mesh refuses this server. A daemon that keeps trying would get in unseen once the obstacle is gone.
    #[arg(long, hide = true)]
    no_retry: bool,
}

#[derive(Serialize)]
struct JoinResult {
    mesh: String,
    node: String,
    /// Name of the node in the mesh, once it is a member.
    name: Option<String>,
}

/// Stores the token. If the daemon could be started, waits until the mesh has admitted this node.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let token = read_token(&arguments)?;
    let granted_role = token.verified_grant().map_err(CommandError::refused)?.role;
    let role = if arguments.witness { MemberRole::Witness } else { granted_role };
    crate::package::install_if_missing(globals)?;
    let status = globals.client().status().await.ok();
    let has_left = status.as_ref().is_some_and(|status| status.has_left);
    if has_left
        && arguments.instead_of.is_none()
        && let Some(old_mesh) =
            MeshFile::read_mesh_id(&globals.data_dir).map_err(CommandError::error)?
    {
        return Err(CommandError::refused(format!(
            "this server has left its mesh, or was removed from it. To join as a new server: {}",
            suggest(Fix::join().option("--instead-of", old_mesh))
        )));
    }
    // `--instead-of` may name the token's own mesh. Leave it only if this server is not, or is no
    // longer, a member.
    let is_outside = has_left || status.is_some_and(|status| status.node.is_none());
    if let Some(old_mesh) = arguments.instead_of.filter(|old| *old != token.mesh || is_outside) {
        leave(globals, old_mesh)?;
    }
    let mesh = join::join(&globals.data_dir, &token, role).map_err(|error| match error {
        JoinError::AlreadyMember(_) | JoinError::Token(_) => CommandError::refused(error),
        _ => CommandError::error(error),
    })?;
    let is_daemon_running = daemon::restart(&globals.client_context())?;
    let name = if is_daemon_running {
        Some(await_admission(globals, token.mesh, arguments.no_retry).await?)
    } else {
        None
    };
    let (mesh, node) = (mesh.name.to_string(), mesh.certificate.node.to_string());
    show(globals.output, &JoinResult { mesh, node, name }, |result| match &result.name {
        Some(name) => format!("{name} is a member of mesh {}", result.mesh),
        None => format!(
            "ready to join {}. Next, start the daemon: {}",
            result.mesh,
            daemon::MANUAL_START_HINT
        ),
    });
    Ok(Exit::Done)
}

/// Waits until this server is a member, and returns its name.
async fn await_admission(
    globals: &GlobalOptions,
    mesh: MeshId,
    no_retry: bool,
) -> Result<String, CommandError> {
    let admission = daemon::await_admission(&globals.client_context()).await;
    if admission.is_err()
        && no_retry
        && let Ok(status) = globals.client().status().await
        && status.node.is_none()
        && status.refused.is_some()
    {
        leave(globals, mesh)?;
        return Err(CommandError::error(format!(
            "{}\nThe daemon is stopped",
            status.describe_pending_join()
        )));
    }
    admission
}

/// Leaves the mesh `old_mesh`, if this server is in it.
fn leave(globals: &GlobalOptions, old_mesh: MeshId) -> Result<(), CommandError> {
    if MeshFile::read_mesh_id(&globals.data_dir).map_err(CommandError::error)? != Some(old_mesh) {
        return Ok(());
    }
    daemon::stop(&globals.client_context())?;
    let store = Store::open(&globals.data_dir).map_err(daemon::explain_store_error)?;
    import::leave(&store, old_mesh).map(drop).map_err(CommandError::error)
}

fn read_token(arguments: &Arguments) -> Result<JoinToken, CommandError> {
    let read_error =
        |source: &str, error: io::Error| CommandError::refused(format!("{source}: {error}"));
    let text = match &arguments.token_file {
        Some(path) => {
            let read = std::fs::File::open(path).and_then(baton_files::file::read_secret);
            read.map_err(|error| read_error(&path.display().to_string(), error))?
        }
        None => {
            if io::stdin().is_terminal() {
                eprintln!("Token from baton token:");
            }
            crate::options::value::read_stdin_line()
                .map_err(|error| read_error("standard input", error))?
        }
    };
    text.parse().map_err(CommandError::refused)
}
