//! Provisions servers for a group with the admin's own `ssh` and `sudo`: collects a plan from each
//! server, asks for confirmation once, and applies the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;

use baton_api::client::ApiClient;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::settings::SettingsView;
use baton_api::shell::suggest;
use baton_balancer::domains::certificate::CertificateBundle;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName};
use baton_document::GroupDocument;
use baton_document::activation::Activation;
use baton_document::kind::GroupKind;
use baton_provision::provisioning::server_template::ServerTemplate;
use baton_provision::provisioning::{PlanSummary, ProvisionRequest};
use baton_traffic::site::snippets::ConfigSnippets;
use clap::builder::TypedValueParser;

use super::parallel::run_on_all;
use super::reloads;
use crate::options::global::GlobalOptions;
use crate::options::value::enum_parser;
use crate::provision::root;
use crate::provision::setup::ServerSetup;
use crate::ssh::SshSession;
use crate::terminal::output::{confirm_explicitly, eprint_line, printable};

/// Options by which a script agrees to changes.
#[derive(Clone, Debug, clap::Args)]
pub struct ConfirmOptions {
    /// Make the changes to the servers without asking.
    #[arg(long, short)]
    pub yes: bool,
    /// Let --yes also write what the mesh has for the group, if it has this hash: your own lines
    /// for nginx and PHP, the directory, or the activation command. Separate several by commas.
    #[arg(long, value_name = "HASH", value_delimiter = ',')]
    accept_lines: Vec<String>,
    /// Also print the files that baton generates for the servers.
    #[arg(long)]
    show_files: bool,
}

impl ConfirmOptions {
    pub fn without_snippets(yes: bool) -> Self {
        Self { yes, accept_lines: Vec::new(), show_files: false }
    }

    /// Returns the initial confirmation state. Snippets that the admin passed to this command count
    /// as accepted.
    pub fn confirmation(&self, snippets: Option<&ConfigSnippets>) -> ProvisionConfirmation {
        let hashes = self
            .accept_lines
            .iter()
            .map(|hash| hash.trim().to_ascii_lowercase())
            .chain(snippets.map(ConfigSnippets::hash));
        ProvisionConfirmation {
            is_confirmed: self.yes,
            always_prompts: false,
            shows_files: self.show_files,
            already_shown: BTreeSet::new(),
            accepted_hashes: hashes.collect_set(),
            pinned_document: None,
        }
    }
}

/// Options about changes to servers.
#[derive(Clone, Debug, clap::Args)]
pub struct ProvisionOptions {
    #[command(flatten)]
    pub given: ConfirmOptions,
    /// Log in to no server, because each has been prepared already, as by baton server prepare.
    #[arg(long)]
    prepared: bool,
}

impl ProvisionOptions {
    pub fn should_provision(&self) -> bool {
        !self.prepared
    }
}

/// Returns the parser of `--kind`.
pub fn kind_parser() -> impl TypedValueParser<Value = GroupKind> {
    enum_parser(["static", "php", "docker", "podman"])
}

/// A server to provision.
#[derive(Clone)]
pub struct ProvisionTarget {
    pub name: String,
    /// Options for calls on that server.
    pub access: GlobalOptions,
    /// Whether the daemon must reload to pick up the changes. If not, it reloads later, when the
    /// command that adds it to the group takes effect.
    pub needs_reload: bool,
}

/// Returns the options for calls on a member: over ssh, or directly if it is this machine.
pub async fn connect(globals: &GlobalOptions, name: &str) -> Result<GlobalOptions, CommandError> {
    let remote = match &globals.laptop {
        Some(laptop) => SshSession::open(laptop.login_for(name))?,
        None if globals.client().status().await?.node.as_deref() == Some(name) => {
            return Ok(globals.clone());
        }
        None => SshSession::connect_unattended(name)?,
    };
    remote.sudo_password()?;
    Ok(globals.on(&remote))
}

/// Connects to the members that are to run a group.
pub async fn connect_members(
    globals: &GlobalOptions,
    group: &GroupName,
    names: &[NodeName],
) -> Result<Vec<ProvisionTarget>, CommandError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let (nodes, mut servers) = (globals.client().nodes().await?, Vec::new());
    for name in names.iter().map(NodeName::as_str) {
        let node = nodes.iter().find(|it| it.name == name);
        let node = node.ok_or_else(|| {
            CommandError::refused(format!(
                "there is no server {name}; to list them: {}",
                suggest(Fix::list_servers())
            ))
        })?;
        if node.role == baton_mesh::trust::certificate::MemberRole::Witness {
            return Err(CommandError::refused(format!("{name} is a witness, and runs no service")));
        }
        let access = connect(globals, name).await.map_err(|failed| CommandError {
            message: format!(
                "{}\nWithout ssh, add --prepared here. A server that lacks its settings first needs baton server prepare",
                failed.message
            ),
            ..failed
        })?;
        let is_in_group = node.groups.iter().any(|it| it == group.as_str());
        servers.push(ProvisionTarget { name: name.to_owned(), access, needs_reload: is_in_group });
    }
    Ok(servers)
}

/// Queries a server for what the group needs on it, as a model for other servers.
pub async fn fetch_model(
    globals: &GlobalOptions,
    group: &GroupName,
    server: &str,
) -> Result<ServerTemplate, CommandError> {
    root::describe(&connect(globals, server).await?, group.clone()).await
}

/// Fetches the group's custom certificate from the first balancer that has it. If none responds,
/// the provisioning plan of a server that needs the certificate says what to do.
pub async fn fetch_certificate(
    globals: &GlobalOptions,
    group: &GroupName,
    balancers: impl Iterator<Item = &String>,
) -> Option<CertificateBundle> {
    for name in balancers {
        let Ok(server) = connect(globals, name).await else { continue };
        if let Ok(Some(bundle)) = root::certificate(&server, group.clone()).await {
            // That server may be compromised, so pass on only what parses as a certificate and its
            // key.
            return CertificateBundle::from_pem(bundle.text()).ok();
        }
    }
    None
}

/// Tracks which changes of one command the admin has seen and confirmed.
#[derive(Clone)]
pub struct ProvisionConfirmation {
    is_confirmed: bool,
    /// Whether to prompt even if no server changes, because the command has shown other changes.
    always_prompts: bool,
    shows_files: bool,
    /// Changes and notes that are already printed.
    already_shown: BTreeSet<String>,
    /// Hashes of the snippets, directories and commands that may be written. Someone with a stolen key
    /// could have stored others in the mesh, and they act as root.
    accepted_hashes: BTreeSet<String>,
    /// The document from which the changes were computed.
    pinned_document: Option<(ApiClient, GroupDocument)>,
}

impl ProvisionConfirmation {
    /// Makes the confirmation valid only while the group needs the same of its servers as with
    /// `document`. A prompt may stay open for hours.
    pub fn pin_document(&mut self, client: ApiClient, document: &GroupDocument) {
        self.pinned_document = self.can_prompt().then(|| (client, document.clone()));
    }

    async fn check_document(&self) -> Result<(), CommandError> {
        let Some((client, pinned)) = &self.pinned_document else { return Ok(()) };
        let group = &pinned.name;
        let current = client.document(group).await?.document;
        if SettingsView::for_provisioning(&current) == SettingsView::for_provisioning(pinned) {
            return Ok(());
        }
        let message = format!(
            "nothing was changed, because someone has changed {group} meanwhile: {}",
            suggest(Fix::audit())
        );
        Err(CommandError { exit: Exit::Conflict, message })
    }

    /// Accepts the directory and the command that the admin has given to this command.
    pub fn accepting(mut self, activation: &Activation) -> Self {
        self.accepted_hashes.extend(activation.hashes());
        self
    }

    /// Prompts the admin even if no server changes.
    pub fn with_prompt(self) -> Self {
        Self { always_prompts: true, ..self }
    }

    /// Skips the prompt, for a later step of changes that the admin has already confirmed.
    pub fn confirmed(self) -> Self {
        Self { is_confirmed: true, ..self }
    }

    /// Returns whether confirmation is still needed and standard input is a terminal.
    pub fn can_prompt(&self) -> bool {
        !self.is_confirmed && std::io::stdin().is_terminal()
    }

    /// Shows the prompt of [`provision`] early: before baton is installed on `new_machines`, and
    /// before `dead_server` is removed.
    pub async fn confirm_in_advance(
        &mut self,
        members: Vec<(ProvisionTarget, ProvisionRequest)>,
        (new_machines, requests): (&ServerSetup, &[ProvisionRequest]),
        dead_server: Option<&NodeName>,
    ) -> Result<(), CommandError> {
        let mut hashes = requests.iter().flat_map(ProvisionRequest::hashes);
        if self.is_confirmed && hashes.all(|hash| self.accepted_hashes.contains(&hash)) {
            return Ok(());
        }
        let (member_plans, mut new_plans) =
            (fetch_plans(members).await?, new_machines.preview(requests).await?);
        if member_plans.iter().chain(&new_plans).all(|(_, plan)| plan.changes.is_empty()) {
            return Ok(());
        }
        let join_step = match dead_server {
            Some(dead) => format!(
                "install baton, and join the mesh in place of the old {dead}, which is removed for good"
            ),
            None => "install baton, and join the mesh".to_owned(),
        };
        new_plans.iter_mut().for_each(|(_, plan)| plan.changes.insert(0, join_step.clone()));
        self.confirm(&[member_plans, new_plans].concat())
    }

    /// Prints the parts of these plans that are not shown yet, and prompts unless the admin has
    /// already confirmed.
    pub fn confirm(&mut self, plans: &[(String, PlanSummary)]) -> Result<(), CommandError> {
        let mut servers_by_plan: Vec<(&PlanSummary, Vec<&str>)> = Vec::new();
        for (server, plan) in plans {
            match servers_by_plan.iter_mut().find(|(it, _)| *it == plan) {
                Some((_, names)) => names.push(server),
                None => servers_by_plan.push((plan, vec![server])),
            }
        }
        let is_new = |text: &&String| !self.already_shown.contains(*text);
        let mut has_hidden_files = false;
        for (PlanSummary { changes, generated_files, notes, .. }, names) in servers_by_plan {
            let names = names.join(", ");
            let changes = changes
                .iter()
                .filter(is_new)
                .map(|change| match change.split_once(":\n") {
                    Some((step, _)) if generated_files.contains(change) && !self.shows_files => {
                        has_hidden_files = true;
                        format!("\n  {step}")
                    }
                    _ => format!("\n  {}", change.replace('\n', "\n  ")),
                })
                .reduce(|all, next| all + &next);
            let notes = notes.iter().filter(is_new).map(|it| format!("note: on {names}, {it}"));
            for text in
                changes.map(|it| format!("on {names}, baton will:{it}")).into_iter().chain(notes)
            {
                eprint_line(&printable(&text));
            }
        }
        if has_hidden_files && !self.is_confirmed {
            eprint_line("To read these files first, add --show-files.");
        }
        self.already_shown.extend(
            plans.iter().flat_map(|(_, plan)| plan.changes.iter().chain(&plan.notes)).cloned(),
        );
        let hashes = plans.iter().flat_map(|(_, plan)| plan.snippet_hashes.clone()).collect_set();
        let accept_option = (!hashes.is_subset(&self.accepted_hashes))
            .then(|| format!(" --accept-lines {}", Vec::from_iter(hashes.clone()).join(",")));
        if let Some(accept) = accept_option.as_ref().filter(|_| self.is_confirmed) {
            return Err(CommandError::refused(format!(
                "no server was prepared, because --yes alone writes no lines, directory or command from the mesh. If those above are yours, add{accept}"
            )));
        }
        if !self.is_confirmed
            && (self.always_prompts || plans.iter().any(|(_, plan)| !plan.changes.is_empty()))
        {
            if !confirm_explicitly("Make these changes?") {
                return Err(CommandError::refused(format!(
                    "{}. To agree in a script, add --yes{}",
                    if self.always_prompts {
                        "nothing was changed"
                    } else {
                        "no server was prepared"
                    },
                    accept_option.unwrap_or_default()
                )));
            }
            self.is_confirmed = true;
            self.accepted_hashes.extend(hashes);
        }
        Ok(())
    }
}

/// Returns the name of each server with its plan.
async fn fetch_plans(
    servers: Vec<(ProvisionTarget, ProvisionRequest)>,
) -> Result<Vec<(String, PlanSummary)>, CommandError> {
    let names = Vec::from_iter(servers.iter().map(|(server, _)| server.name.clone()));
    let steps = servers
        .into_iter()
        .map(|(server, request)| async move { root::plan(&server.access, request).await });
    Ok(names.into_iter().zip(run_on_all(steps.collect(), "Nothing was prepared").await?).collect())
}

/// Shows what the servers are missing, asks for confirmation once, and applies the changes. Servers
/// that are already in the group are changed one at a time. Returns whether anything changed.
pub async fn provision(
    globals: &GlobalOptions,
    servers: Vec<ProvisionTarget>,
    request: impl Fn(&ProvisionTarget) -> ProvisionRequest,
    mut confirmation: ProvisionConfirmation,
) -> Result<bool, CommandError> {
    let plans =
        fetch_plans(servers.iter().map(|server| (server.clone(), request(server))).collect())
            .await?;
    confirmation.confirm(&plans)?;
    confirmation.check_document().await?;
    let changes = servers.into_iter().zip(plans).filter(|(_, (_, plan))| !plan.changes.is_empty());
    let (servers, plans): (Vec<_>, BTreeMap<_, _>) = changes.unzip();
    let names = Vec::from_iter(servers.iter().map(|server| server.name.clone()));
    let step = |server: &ProvisionTarget| {
        let (request, server) = (request(server), server.clone());
        let shown = plans.get(&server.name).cloned().unwrap_or_default();
        async move { root::prepare(&server.access, request, shown, server.needs_reload).await }
    };
    let (running, idle): (Vec<_>, Vec<_>) = servers.into_iter().partition(|it| it.needs_reload);
    let hint = if names.len() > 1 {
        "Then repeat this command. Other servers may have their changes already"
    } else {
        "Then repeat this command"
    };
    run_on_all(idle.iter().map(step).collect(), hint).await?;
    if let Some(group) = running.first().map(|server| request(server).group) {
        let prepare = async |server| run_on_all(vec![step(&server)], hint).await.map(drop);
        reloads::in_turn(&group, &running, prepare).await?;
    }
    names.iter().for_each(|name| globals.print_progress(|| format!("{name}: prepared")));
    Ok(!names.is_empty())
}
