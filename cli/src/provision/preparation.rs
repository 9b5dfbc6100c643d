//! Preparation of servers for a group, by the person's own `ssh` and `sudo`: one plan for all, one question, and then the changes.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::Duration;

use baton_api::document::DocumentView;
use baton_api::exit::{CommandError, Exit};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName};
use baton_provision::provisioning::server_template::ServerTemplate;
use baton_provision::provisioning::{PlanSummary, ProvisionRequest};
use baton_rollout::cluster::settings::definition::GroupKind;
use baton_rollout::cluster::settings::snippets::ConfigSnippets;
use clap::builder::TypedValueParser;
use futures::{StreamExt as _, stream};
use serde::de::DeserializeOwned;

use crate::laptop::relay;
use crate::options::shared::Shared;
use crate::options::value::named;
use crate::ssh::Remote;
use crate::ssh::mesh::{Mesh, Step};
use crate::ssh::setup::Connected;
use crate::terminal::output::{is_affirmed, printable, tell_line};

/// Number of servers that work at the same time.
const SERVERS_AT_ONCE: usize = 8;

/// Pause after the reload of a daemon. Its health path has failed meanwhile, and a balancer must take the server back before the next one fails.
pub const RELOAD_PAUSE: Duration = Duration::from_secs(3);

/// Options by which a script agrees to changes.
#[derive(Clone, Debug, clap::Args)]
pub struct Yes {
    /// Make the changes to the servers without asking.
    #[arg(long, short)]
    pub yes: bool,
    /// Let --yes also write the group's own lines from the mesh, if they have this hash. Separate several by commas.
    #[arg(long, value_name = "HASH", value_delimiter = ',')]
    accept_lines: Vec<String>,
}

impl Yes {
    /// Returns the options of a command that writes no lines.
    pub fn plain(yes: bool) -> Self {
        Self { yes, accept_lines: Vec::new() }
    }

    /// Returns the state before any question. The command may have lines of its `own`.
    pub fn agreement(&self, own: Option<&ConfigSnippets>) -> Agreement {
        let hashes = self
            .accept_lines
            .iter()
            .map(|hash| hash.trim().to_ascii_lowercase())
            .chain(own.map(ConfigSnippets::hash));
        Agreement {
            is_given: self.yes,
            has_question: false,
            seen: BTreeSet::new(),
            lines: hashes.collect_set(),
            basis: None,
        }
    }
}

/// Options about changes to servers.
#[derive(Clone, Debug, clap::Args)]
pub struct Consent {
    #[command(flatten)]
    pub given: Yes,
    /// Log in to no server, because each has been prepared already, as by baton server prepare.
    #[arg(long)]
    prepared: bool,
}

impl Consent {
    /// Returns whether this command has to prepare servers. A laptop does that before it passes the command on.
    pub fn prepares(&self) -> bool {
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
pub async fn enter(shared: &Shared, name: &str) -> Result<Mesh, CommandError> {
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
) -> Result<Vec<Server>, CommandError> {
    let (nodes, mut servers) = (mesh.nodes().await?, Vec::new());
    for name in names.iter().map(NodeName::as_str) {
        let node = nodes.iter().find(|it| it.name == name);
        let node = node.ok_or_else(|| {
            CommandError::refused(format!(
                "there is no server {name}; to list them: baton server list"
            ))
        })?;
        if node.role == baton_mesh::trust::certificate::MemberRole::Witness {
            return Err(CommandError::refused(format!("{name} is a witness, and runs no service")));
        }
        let access = enter(shared, name).await.map_err(|failed| CommandError {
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
pub async fn model(
    shared: &Shared,
    group: &GroupName,
    server: &str,
) -> Result<ServerTemplate, CommandError> {
    enter(shared, server).await?.take(Step::Describe(group.clone())).await
}

/// Answer of a person to the changes of one command.
#[derive(Clone)]
pub struct Agreement {
    is_given: bool,
    /// Whether the command has shown changes besides those to servers.
    has_question: bool,
    /// Changes and notes that the person has read.
    seen: BTreeSet<String>,
    /// Hashes of the own lines that may be written. A stolen key could have put others into the mesh, and nginx reads them as root.
    lines: BTreeSet<String>,
    /// Group and its generation, from which the changes follow.
    basis: Option<(Mesh, GroupName, u64)>,
}

impl Agreement {
    /// Lets the answer count only while the group has this generation. A question may stay open for hours.
    pub fn rest_on(&mut self, mesh: &Mesh, group: &GroupName, generation: u64) {
        self.basis = self.can_ask().then(|| (mesh.clone(), group.clone(), generation));
    }

    async fn check_basis(&self) -> Result<(), CommandError> {
        let Some((mesh, group, generation)) = &self.basis else { return Ok(()) };
        if mesh.take::<DocumentView>(Step::Document(group.clone())).await?.generation == *generation
        {
            return Ok(());
        }
        let message = format!(
            "nothing was changed, because someone has changed {group} meanwhile: baton audit"
        );
        Err(CommandError { exit: Exit::Conflict, message })
    }

    /// Returns the state in which a person is asked also if no server changes.
    pub fn with_question(self) -> Self {
        Self { has_question: true, ..self }
    }

    /// Returns the state for a later step of changes to which the person has agreed.
    pub fn given(self) -> Self {
        Self { is_given: true, ..self }
    }

    /// Whether a person is there to answer.
    pub fn can_ask(&self) -> bool {
        !self.is_given && std::io::stdin().is_terminal()
    }

    /// Asks the question of [`prepare`] before `new` machines get baton, and before a `dead` server is removed.
    pub async fn ask_first(
        &mut self,
        members: Vec<(Server, ProvisionRequest)>,
        (new, requests): (&Connected, &[ProvisionRequest]),
        dead: Option<&NodeName>,
    ) -> Result<(), CommandError> {
        let mut lines = requests.iter().filter_map(|request| request.lines.as_ref());
        if self.is_given && lines.all(|lines| self.lines.contains(&lines.hash)) {
            return Ok(());
        }
        let (known, mut new) = (plans(members).await?, new.preview(requests).await?);
        if known.iter().chain(&new).all(|(_, plan)| plan.changes.is_empty()) {
            return Ok(());
        }
        let joining = match dead {
            Some(dead) => format!(
                "install baton, and join the mesh in place of the old {dead}, which is removed for good"
            ),
            None => "install baton, and join the mesh".to_owned(),
        };
        new.iter_mut().for_each(|(_, plan)| plan.changes.insert(0, joining.clone()));
        self.ask(&[known, new].concat())
    }

    /// Shows what is new in the plans of these servers, and asks unless the person has agreed already.
    pub fn ask(&mut self, plans: &[(String, PlanSummary)]) -> Result<(), CommandError> {
        let mut alike: Vec<(&PlanSummary, Vec<&str>)> = Vec::new();
        for (server, plan) in plans {
            match alike.iter_mut().find(|(it, _)| *it == plan) {
                Some((_, names)) => names.push(server),
                None => alike.push((plan, vec![server])),
            }
        }
        let is_new = |text: &&String| !self.seen.contains(*text);
        for (PlanSummary { changes, notes, .. }, names) in alike {
            let names = names.join(", ");
            let changes = changes
                .iter()
                .filter(is_new)
                .map(|it| format!("\n  {}", it.replace('\n', "\n  ")))
                .reduce(|all, next| all + &next);
            let notes = notes.iter().filter(is_new).map(|it| format!("note: on {names}, {it}"));
            for text in
                changes.map(|it| format!("on {names}, baton will:{it}")).into_iter().chain(notes)
            {
                tell_line(&printable(&text));
            }
        }
        self.seen.extend(
            plans.iter().flat_map(|(_, plan)| plan.changes.iter().chain(&plan.notes)).cloned(),
        );
        let hashes = plans.iter().flat_map(|(_, plan)| plan.lines.clone()).collect_set();
        let accept = (!hashes.is_subset(&self.lines))
            .then(|| format!(" --accept-lines {}", Vec::from_iter(hashes.clone()).join(",")));
        if let Some(accept) = accept.as_ref().filter(|_| self.is_given) {
            return Err(CommandError::refused(format!(
                "no server was prepared, because --yes alone writes no lines from the mesh. If those above are yours, add{accept}"
            )));
        }
        if !self.is_given
            && (self.has_question || plans.iter().any(|(_, plan)| !plan.changes.is_empty()))
        {
            if !is_affirmed("Make these changes?") {
                return Err(CommandError::refused(format!(
                    "{}. To agree in a script, add --yes{}",
                    if self.has_question {
                        "nothing was changed"
                    } else {
                        "no server was prepared"
                    },
                    accept.unwrap_or_default()
                )));
            }
            self.is_given = true;
            self.lines.extend(hashes);
        }
        Ok(())
    }
}

/// Returns the name of each server with its plan.
async fn plans(
    servers: Vec<(Server, ProvisionRequest)>,
) -> Result<Vec<(String, PlanSummary)>, CommandError> {
    let names = Vec::from_iter(servers.iter().map(|(server, _)| server.name.clone()));
    let steps =
        servers.into_iter().map(|(server, request)| (server.access, Step::Plan(Box::new(request))));
    Ok(names
        .into_iter()
        .zip(on_all::<PlanSummary>(steps.collect(), "Nothing was prepared").await?)
        .collect())
}

/// Shows what the servers lack, asks once, and makes the changes, one at a time on those that are in the group already. Returns whether there
/// were any.
pub async fn prepare(
    shared: &Shared,
    servers: Vec<Server>,
    request: impl Fn(&Server) -> ProvisionRequest,
    mut agreement: Agreement,
) -> Result<bool, CommandError> {
    let plans =
        plans(servers.iter().map(|server| (server.clone(), request(server))).collect()).await?;
    agreement.ask(&plans)?;
    agreement.check_basis().await?;
    let (mut names, mut at_once, mut in_turn) = (Vec::new(), Vec::new(), Vec::new());
    for (server, (name, shown)) in
        servers.into_iter().zip(plans).filter(|(_, (_, plan))| !plan.changes.is_empty())
    {
        let step =
            Step::Prepare { request: Box::new(request(&server)), shown, reloads: server.reloads };
        let steps = if server.reloads { &mut in_turn } else { &mut at_once };
        steps.push((server.access, step));
        names.push(name);
    }
    let advice = if names.len() > 1 {
        "Then repeat this command. Other servers may have their changes already"
    } else {
        "Then repeat this command"
    };
    on_all::<()>(at_once, advice).await?;
    for (before, step) in in_turn.into_iter().enumerate() {
        if before > 0 {
            tokio::time::sleep(RELOAD_PAUSE).await;
        }
        on_all::<()>(vec![step], advice).await?;
    }
    names.iter().for_each(|name| shared.tell(|| format!("{name}: prepared")));
    Ok(!names.is_empty())
}

/// Takes a step on each server, a few at a time. A failure names all servers that have one, and ends with `advice`.
pub async fn on_all<T: DeserializeOwned + Send + 'static>(
    steps: Vec<(Mesh, Step)>,
    advice: &str,
) -> Result<Vec<T>, CommandError> {
    let take = |(access, step): (Mesh, Step)| async {
        tokio::spawn(async move { access.take::<T>(step).await })
            .await
            .unwrap_or_else(|it| Err(CommandError::error(it)))
    };
    let ended: Vec<_> = stream::iter(steps).map(take).buffered(SERVERS_AT_ONCE).collect().await;
    let failures = Vec::from_iter(ended.iter().filter_map(|it| it.as_ref().err()));
    if let Some(first) = failures.first() {
        let lines = Vec::from_iter(failures.iter().map(|it| it.message.as_str()).chain([advice]));
        return Err(CommandError { message: lines.join("\n"), exit: first.exit });
    }
    ended.into_iter().collect()
}
