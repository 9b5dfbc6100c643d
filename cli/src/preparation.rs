//! Preparation of servers for a group, by the person's own `ssh` and `sudo`: one plan for all, one question, and then the changes.

use std::sync::Arc;

use baton_api::exit::Failed;
use baton_node::preparation::model::Model;
use baton_node::preparation::{Request, Shown};
use baton_protocol::fleet::settings::definition::GroupKind;
use baton_protocol::id::{GroupName, NodeName};
use clap::builder::TypedValueParser;
use futures::{StreamExt as _, stream};
use serde::de::DeserializeOwned;

use crate::context::Shared;
use crate::laptop::relay;
use crate::output::{is_affirmed, printable, tell_line};
use crate::ssh::Remote;
use crate::ssh::mesh::{Mesh, Step};
use crate::value::named;

/// Number of servers that work at the same time.
const SERVERS_AT_ONCE: usize = 8;

/// Options about changes to servers.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Consent {
    /// Make the changes to the servers without asking.
    #[arg(long, short)]
    pub yes: bool,
    /// Log in to no server, because each has been prepared already, as by baton server prepare.
    #[arg(long, conflicts_with = "yes")]
    prepared: bool,
}

impl Consent {
    /// Returns whether this command has to prepare servers. A laptop does that before it passes the command on.
    pub fn prepares(self) -> bool {
        !self.prepared && !relay::is_relayed()
    }
}

/// Returns the parser of `--kind`.
pub fn kinds() -> impl TypedValueParser<Value = GroupKind> {
    named(["static", "php", "docker", "podman"])
}

/// Server to prepare.
#[derive(Clone)]
pub struct Server {
    pub name: String,
    /// Way to run baton as root there.
    pub access: Mesh,
    /// Whether its daemon must read the changes now. Otherwise the order that names it for the group has that effect.
    pub reloads: bool,
}

/// Logs in to a server of the mesh, unless it is this one.
pub async fn enter(shared: &Shared, name: &str) -> Result<Mesh, Failed> {
    let remote = match &shared.laptop {
        Some(laptop) => Remote::open(laptop.login_of(name))?,
        None if shared.client().status().await?.node.as_deref() == Some(name) => {
            return Ok(Mesh::Here(shared.clone()));
        }
        None => Remote::connect(name)?,
    };
    remote.unlock()?;
    Ok(Mesh::There(Arc::new(remote)))
}

/// Logs in to servers of the mesh that are to run a group.
pub async fn members(
    shared: &Shared,
    mesh: &Mesh,
    group: &GroupName,
    names: &[NodeName],
) -> Result<Vec<Server>, Failed> {
    let (nodes, mut servers) = (mesh.nodes().await?, Vec::new());
    for name in names.iter().map(NodeName::as_str) {
        let node = nodes.iter().find(|it| it.name == name);
        let node = node.ok_or_else(|| {
            Failed::refused(format!("there is no server {name}; to list them: baton server list"))
        })?;
        if node.role == baton_protocol::trust::certificate::MemberRole::Witness {
            return Err(Failed::refused(format!("{name} is a witness, and runs no service")));
        }
        let access = enter(shared, name).await.map_err(|failed| Failed {
            message: format!(
                "{}\nWithout ssh, run baton server prepare on each server, and add --prepared here",
                failed.message
            ),
            ..failed
        })?;
        let reloads = node.groups.iter().any(|it| it == group.as_str());
        servers.push(Server { name: name.to_owned(), access, reloads });
    }
    Ok(servers)
}

/// Asks a server what a group needs there.
pub async fn model(shared: &Shared, group: &GroupName, server: &str) -> Result<Model, Failed> {
    enter(shared, server).await?.take(Step::Describe(group.clone())).await
}

/// Shows what the servers lack, asks once, and makes the changes. Returns whether there were any.
pub async fn prepare(
    shared: &Shared,
    servers: Vec<Server>,
    request: impl Fn(&Server) -> Request,
    yes: bool,
) -> Result<bool, Failed> {
    let plans = on_all::<Shown>(
        &servers,
        |_, server| Step::Plan(Box::new(request(server))),
        "Nothing was prepared",
    )
    .await?;
    let mut alike: Vec<(&Shown, Vec<&str>)> = Vec::new();
    for (server, plan) in servers.iter().zip(&plans) {
        match alike.iter_mut().find(|(it, _)| *it == plan) {
            Some((_, names)) => names.push(&server.name),
            None => alike.push((plan, vec![&server.name])),
        }
    }
    for (Shown { changes, notes }, names) in alike {
        let names = names.join(", ");
        let changes = changes
            .iter()
            .map(|it| format!("\n  {}", it.replace('\n', "\n  ")))
            .reduce(|all, next| all + &next);
        let notes = notes.iter().map(|it| format!("note: on {names}, {it}"));
        for text in
            changes.map(|it| format!("on {names}, baton will:{it}")).into_iter().chain(notes)
        {
            tell_line(&printable(&text));
        }
    }
    let has_changes = plans.iter().any(|it| !it.changes.is_empty());
    if has_changes && !yes && !is_affirmed("Make these changes?") {
        return Err(Failed::refused("no server was prepared. To agree in a script, add --yes"));
    }
    let servers =
        Vec::from_iter(servers.into_iter().zip(plans).filter(|(_, it)| !it.changes.is_empty()));
    let (servers, plans): (Vec<_>, Vec<_>) = servers.into_iter().unzip();
    let step = |at: usize, server: &Server| Step::Prepare {
        request: Box::new(request(server)),
        shown: plans.get(at).cloned().unwrap_or_default(),
        reloads: server.reloads,
    };
    on_all::<()>(&servers, step, "Then repeat this command").await?;
    servers.iter().for_each(|it| shared.tell(|| format!("{}: prepared", it.name)));
    Ok(has_changes)
}

/// Takes a step on each server, a few at a time. A failure names all servers that have one, and ends with `advice`.
async fn on_all<T: DeserializeOwned + Send + 'static>(
    servers: &[Server],
    step: impl Fn(usize, &Server) -> Step,
    advice: &str,
) -> Result<Vec<T>, Failed> {
    let steps = Vec::from_iter(
        servers.iter().enumerate().map(|(at, it)| (it.access.clone(), step(at, it))),
    );
    let take = |(access, step): (Mesh, Step)| async {
        tokio::spawn(async move { access.take::<T>(step).await })
            .await
            .unwrap_or_else(|it| Err(Failed::error(it)))
    };
    let ended: Vec<_> = stream::iter(steps).map(take).buffered(SERVERS_AT_ONCE).collect().await;
    let failures = Vec::from_iter(ended.iter().filter_map(|it| it.as_ref().err()));
    if let Some(first) = failures.first() {
        let lines = Vec::from_iter(failures.iter().map(|it| it.message.as_str()).chain([advice]));
        return Err(Failed { message: lines.join("\n"), exit: first.exit });
    }
    ended.into_iter().collect()
}
