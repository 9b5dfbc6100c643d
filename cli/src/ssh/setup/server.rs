//! Steps on another server. Each one finds out first whether it is done already.

use std::time::{Duration, Instant};

use baton_api::exit::CommandError;
use baton_api::view::MeshStatus;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::credential::Rights;
use baton_mesh::trust::token::JoinToken;

use super::known::MeshOfServer;
use crate::package::{self, Package, System};
use crate::ssh::mesh::{LOOK_EVERY, Mesh, Step};
use crate::ssh::{Input, Remote, last_line, quoted, without_user};

/// Time in which the leader removes a server that has left.
const REMOVED_WITHIN: Duration = Duration::from_secs(90);

/// Prints the status of the daemon, which may have to start first. Prints nothing on a server in no mesh.
const STATUS: &str = r#"[ -e /var/lib/baton/mesh ] || exit 0
systemctl start baton
for attempt in 1 2 3 4 5 6 7 8 9 10; do
  baton status -o json 2>/dev/null && exit
  sleep 0.5
done
echo "its daemon does not start: journalctl -u baton -n 20" >&2
exit 1"#;

/// Installs the package, unless this version is there. Returns whether anything was changed.
pub fn install(server: &Remote, system: &System, package: &Package) -> Result<bool, CommandError> {
    if let Some(later) = package.later_on(system) {
        return Err(CommandError::refused(format!(
            "{}: the server has baton {later}, and this would take it back to {}. Use baton {later} for this command",
            server.host, package.version
        )));
    }
    // The programs of three early releases call themselves 0.1.0, and only the last of them has levels.
    if package.has_version_of(system)
        && server.run("baton level highest", Input::Nothing)?.succeeded
    {
        return Ok(false);
    }
    let ended = server.run(&package.kind.install(), Input::File(package.open()?))?;
    package::check_installed(&ended)
        .map_err(|why| CommandError::error(format!("{}: {why}", server.host)))?;
    Ok(true)
}

/// Returns whether the server is in the mesh.
///
/// # Errors
/// The server is in another mesh than the one that this was imported from, or its daemon does not start.
pub async fn is_member(mesh: &Mesh, server: &Remote) -> Result<bool, CommandError> {
    if let Some(old) = mesh.take::<Option<String>>(Step::Predecessor).await?
        && server
            .run(
                &format!("grep -qs {} /var/lib/baton/mesh", quoted(&format!("^mesh = .{old}"))),
                Input::Nothing,
            )?
            .succeeded
    {
        return Ok(false);
    }
    if let Some(status) = status(server)?
        && status.node.is_some()
    {
        if status.has_left {
            return await_removal(mesh, &server.host, &status.id).await.map(|()| false);
        }
        let members = mesh.nodes().await?;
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
async fn await_removal(mesh: &Mesh, host: &str, id: &str) -> Result<(), CommandError> {
    let until = Instant::now() + REMOVED_WITHIN;
    while mesh.nodes().await?.iter().any(|it| it.id == id) {
        if Instant::now() >= until {
            return Err(CommandError::error(format!(
                "{host}: the server has left, and the mesh has not removed it yet: baton status"
            )));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Returns the status of a server's daemon; `None` if the server is in no mesh.
pub fn status(server: &Remote) -> Result<Option<MeshStatus>, CommandError> {
    let ended = server.run(STATUS, Input::Nothing)?;
    if !ended.succeeded {
        return Err(CommandError::error(format!("{}: {}", server.host, last_line(&ended.stderr))));
    }
    Ok(serde_json::from_slice(ended.stdout.as_bytes()).ok())
}

/// Returns the name that a server has in its mesh.
pub fn name(server: &Remote) -> Result<String, CommandError> {
    let unknown = || {
        CommandError::error(format!(
            "{}: its daemon does not say its name. Repeat this command",
            server.host
        ))
    };
    status(server)?.and_then(|it| it.node).ok_or_else(unknown)
}

/// Lets the server into the mesh.
pub async fn join(mesh: &Mesh, server: &Remote, role: MemberRole) -> Result<(), CommandError> {
    let token: String = mesh.take(Step::Token(role)).await?;
    // A server that has left sets its old key and state aside.
    let own = token.parse::<JoinToken>().ok().map(|it| it.mesh.to_string());
    let has_left = MeshOfServer::of(server)?.is_some_and(|it| Some(it.mesh) == own);
    let instead = own
        .filter(|_| has_left)
        .or(mesh.take::<Option<String>>(Step::Predecessor).await?)
        .map(|old| format!(" --instead-of {}", quoted(&old)));
    let ended = server.run(
        &format!("baton join --no-retry{}", instead.unwrap_or_default()),
        Input::Text(&token),
    )?;
    if !ended.succeeded {
        let why = ended.stderr.trim().trim_start_matches("baton: ");
        let status = server.ask::<MeshStatus>("status", Input::Nothing);
        let is_unheard =
            status.is_ok_and(|status| status.refused.is_none() && status.node.is_none());
        let advice = if is_unheard { "\nOpen tcp/7400 between all servers" } else { "" };
        return Err(CommandError::error(format!("{}: {why}{advice}", server.host)));
    }
    Ok(())
}

/// Gives the server a key, unless it has one, so that people can act there while the founding server is down. Returns
/// whether anything was changed.
pub async fn give_key(mesh: &Mesh, server: &Remote, rights: Rights) -> Result<bool, CommandError> {
    if server.run("test -e /var/lib/baton/signing.key", Input::Nothing)?.succeeded {
        return Ok(false);
    }
    replace_key(mesh, server, rights).await.map(|()| true)
}

/// Gives the server a new key. It keeps the file of an earlier one.
pub async fn replace_key(mesh: &Mesh, server: &Remote, rights: Rights) -> Result<(), CommandError> {
    let host = &server.host;
    let failed = |why: &str| {
        CommandError::error(format!("{host}: it gets no key: {why}\nThen repeat this command"))
    };
    // An IPv6 address is no name.
    let name =
        without_user(host).parse().or_else(|_| "operator".parse()).map_err(CommandError::error)?;
    let key: String = mesh.take(Step::Key(name, rights)).await?;
    // The server may have an earlier baton, which knows only this name.
    let ended = server.run("baton credential use", Input::Text(&key))?;
    ended.succeeded.then_some(()).ok_or_else(|| failed(last_line(&ended.stderr)))
}
