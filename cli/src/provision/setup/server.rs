//! Setup steps on one server, over ssh. Each step first checks whether it is already done.

use std::time::Duration;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::MeshStatus;
use baton_api::wait::{require, wait_until};
use baton_mesh::diagnosis::TargetState;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::certificate::ServerRights;
use baton_mesh::trust::credential::Rights;
use baton_mesh::trust::token::JoinToken;
use baton_provision::admission::token::JoinTokenOptions;

use super::saved_mesh::MeshIdentity;
use crate::options::global::GlobalOptions;
use crate::package::{self, Package, ServerPlatform};
use crate::provision::root;
use crate::ssh::{Input, SshSession, last_line, progress, shell_quote, without_user};

/// How long the leader may take to remove a server that has left.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(90);

/// Starts the daemon if necessary, and prints its status. Prints nothing on a server that is in no
/// mesh.
const STATUS_SCRIPT: &str = r#"[ -e /var/lib/baton/mesh ] || exit 0
systemctl start baton
for attempt in 1 2 3 4 5 6 7 8 9 10; do
  baton status -o json 2>/dev/null && exit
  sleep 0.5
done
echo "its daemon does not start: journalctl -u baton -n 20" >&2
exit 1"#;

/// Installs the package, unless this version is installed. Returns whether anything was changed.
/// Refuses to downgrade.
pub fn install(
    server: &SshSession,
    platform: &ServerPlatform,
    package: &Package,
) -> Result<bool, CommandError> {
    if let Some(newer) = package.newer_version_on(platform) {
        return Err(CommandError::refused(format!(
            "{}: the server has baton {newer}, and this would take it back to {}. Use baton {newer} for this command",
            server.host, package.version
        )));
    }
    if package.is_installed_on(platform) {
        return Ok(false);
    }
    let output =
        progress::run(server, &package.kind.install_script(), Input::File(package.open()?))?;
    package::check_installed(&output)
        .map_err(|reason| CommandError::error(format!("{}: {reason}", server.host)))?;
    Ok(true)
}

/// Returns whether the server is a member of the mesh.
///
/// # Errors
/// Fails if its daemon does not start, or if it is in a different mesh. The mesh from which this
/// one was imported is not an error.
pub async fn is_member(globals: &GlobalOptions, server: &SshSession) -> Result<bool, CommandError> {
    if let Some(predecessor_id) = root::predecessor(globals).await?
        && server
            .run(
                &format!(
                    "grep -qs {} /var/lib/baton/mesh",
                    shell_quote(&format!("^mesh = .{predecessor_id}"))
                ),
                Input::Empty,
            )?
            .succeeded
    {
        return Ok(false);
    }
    if let Some(status) = status(server)?
        && status.node.is_some()
    {
        if status.has_left {
            return await_removal(globals, &server.host, &status.id).await.map(|()| false);
        }
        let members = globals.client().nodes().await?;
        if members.iter().any(|member| member.id == status.id) {
            return Ok(true);
        }
        let (host, mesh) = (&server.host, status.mesh.unwrap_or_default());
        return Err(CommandError::refused(format!(
            "{host}: the server has the state of another mesh, {mesh}, or was removed from this one. To start anew, \
             run there: systemctl stop baton && rm -r /var/lib/baton"
        )));
    }
    Ok(false)
}

/// Waits until the name of a server that has left is free again.
async fn await_removal(globals: &GlobalOptions, host: &str, id: &str) -> Result<(), CommandError> {
    wait_until(REMOVAL_TIMEOUT, || async {
        require(globals.client().nodes().await?.iter().all(|it| it.id != id), || {
            CommandError::error(format!(
                "{host}: the server has left, and the mesh has not removed it yet: {}",
                suggest(Fix::status())
            ))
        })
    })
    .await
}

/// Returns the status of a server's daemon; `None` if the server is in no mesh.
pub fn status(server: &SshSession) -> Result<Option<MeshStatus>, CommandError> {
    let output = server.run(STATUS_SCRIPT, Input::Empty)?;
    if !output.succeeded {
        return Err(CommandError::error(format!("{}: {}", server.host, last_line(&output.stderr))));
    }
    Ok(serde_json::from_slice(output.stdout.as_bytes()).ok())
}

/// Returns the name that a server has in its mesh.
pub fn name(server: &SshSession) -> Result<String, CommandError> {
    let no_name_error = || {
        CommandError::error(format!(
            "{}: its daemon does not say its name. Repeat this command",
            server.host
        ))
    };
    status(server)?.and_then(|it| it.node).ok_or_else(no_name_error)
}

/// Joins the server to the mesh with a new token.
pub async fn join(
    globals: &GlobalOptions,
    server: &SshSession,
    role: MemberRole,
) -> Result<(), CommandError> {
    let token =
        root::issue_token(globals, JoinTokenOptions::for_one(role, &ServerRights::all())).await?;
    // With `--instead-of`, a server that has left sets its old key and state aside.
    let mesh_id = token.parse::<JoinToken>().ok().map(|it| it.mesh.to_string());
    let has_left = MeshIdentity::read(server)?.is_some_and(|it| Some(it.mesh) == mesh_id);
    let instead_of_option = mesh_id
        .filter(|_| has_left)
        .or(root::predecessor(globals).await?)
        .map(|old| format!(" --instead-of {}", shell_quote(&old)));
    let output = server.run(
        &format!("baton join --no-retry{}", instead_of_option.unwrap_or_default()),
        Input::Text(&token),
    )?;
    if !output.succeeded {
        let status = server.client().status().await.ok();
        // The server cannot know that the founder runs, which has just issued the token.
        let reason = match status.filter(|it| it.node.is_none() && !it.unreachable.is_empty()) {
            Some(status) => status.describe_pending_join_to(TargetState::Heard),
            None => output.stderr.trim().trim_start_matches("baton: ").to_owned(),
        };
        return Err(CommandError::error(format!("{}: {reason}", server.host)));
    }
    Ok(())
}

/// Gives the server a key, unless it has one, so that admins can work from there while the founder
/// is down. Returns whether anything was changed.
pub async fn give_key(
    globals: &GlobalOptions,
    server: &SshSession,
    rights: Rights,
) -> Result<bool, CommandError> {
    if server.run("test -e /var/lib/baton/signing.key", Input::Empty)?.succeeded {
        return Ok(false);
    }
    replace_key(globals, server, rights).await.map(|()| true)
}

/// Gives the server a new key. The server keeps the file of an earlier key.
pub async fn replace_key(
    globals: &GlobalOptions,
    server: &SshSession,
    rights: Rights,
) -> Result<(), CommandError> {
    let host = &server.host;
    let key_error = |reason: &str| {
        CommandError::error(format!("{host}: it gets no key: {reason}\nThen repeat this command"))
    };
    // An IPv6 address is not a valid key name.
    let name =
        without_user(host).parse().or_else(|_| "operator".parse()).map_err(CommandError::error)?;
    let key = root::issue_key(globals, name, rights, None).await?;
    let output = server.run("baton key use", Input::Text(&key))?;
    output.succeeded.then_some(()).ok_or_else(|| key_error(last_line(&output.stderr)))
}
