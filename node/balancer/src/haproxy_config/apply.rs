//! `baton lb haproxy --apply`: changes the configuration of a running HAProxy, and reverts the
//! change if it takes a healthy server down.

use std::path::{Path, PathBuf};
use std::process::Command;

use baton_traffic::balancer::reading::AgentCheckState;

use super::handover::hand_over;
use super::installation::HaProxyInstallation;
use super::trial::{RELOAD_TIMEOUT, ReloadOutcome, ReloadTrial};
use super::{EditedConfig, HaProxyRequest, managed_upstream, node_setup, settings, socket, syntax};
use crate::haproxy_checks::HealthSnapshot;
use crate::state_file;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::systemctl::systemctl;
use baton_api::view::BalancerView;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, BalancerKind};
use baton_host::keys::MeshFile;

/// Default of `--reload`. It does not start a stopped HAProxy, because another program may be the
/// balancer here.
pub const DEFAULT_RELOAD_COMMAND: &str = "systemctl try-reload-or-restart haproxy";

/// How many times the backend is written at most if the group keeps changing meanwhile, as it does
/// just after its daemons restart.
const ATTEMPTS_MAX: usize = 3;

/// Result of `baton lb … --apply`.
pub struct BalancerApplyReport {
    /// Name of the group's backend.
    pub backend: String,
    /// Whether the configuration has changed.
    pub changed: bool,
    /// Whether a frontend names the backend.
    pub used: bool,
    /// Problems that an admin should fix.
    pub warnings: Vec<String>,
    /// The whole report, as text to print.
    pub message: String,
}

/// Change of one configuration file, in progress.
struct ConfigChange<'a> {
    context: &'a ClientContext,
    request: &'a HaProxyRequest,
    haproxy: HaProxyInstallation,
    /// Text of the file, and state of HAProxy, before the change.
    original_text: String,
    health_before: Option<HealthSnapshot>,
    socket: Option<PathBuf>,
    /// Whether HAProxy was seen to load the new text.
    is_loaded: bool,
    warnings: Vec<String>,
}

/// Writes the backend into the file, reloads HAProxy, and makes the node read HAProxy.
pub async fn apply(
    context: &ClientContext,
    request: &HaProxyRequest,
    file: &Path,
) -> Result<BalancerApplyReport, CommandError> {
    // The backend can only be handed over to the node that owns this data directory.
    let is_local = matches!(MeshFile::read_mesh_id(&context.data_dir), Ok(Some(_)));
    let lock = is_local.then(|| managed_upstream::lock(&context.data_dir)).transpose();
    let _lock = lock
        .map_err(|error| CommandError::error(format!("{}: {error}", context.data_dir.display())))?;
    let (client, group, haproxy) =
        (&context.client, &request.group, HaProxyInstallation::for_file(file)?);
    let original_text = haproxy.read()?;
    let (mut view, socket) =
        request.fetch_view_and_socket(context, &haproxy, &original_text, None).await?;
    node_setup::check_kind(&view, BalancerKind::Haproxy)?;
    let (node_read_before, node_will_read) =
        (view.read_here, view.read_here || node_setup::can_configure_node(context));
    let other_socket = socket.clone().filter(|socket| *socket != view.socket);
    if node_will_read {
        check_socket(context, &haproxy, &view, socket.as_deref()).await?;
    }
    let health_before = snapshot(socket.as_deref()).await;
    let (is_loaded, warnings) = (false, Vec::new());
    let mut change = ConfigChange {
        context,
        request,
        haproxy,
        original_text,
        health_before,
        socket,
        is_loaded,
        warnings,
    };
    let mut notes = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let current_text = change.haproxy.read()?;
        let edited = request.edit_file(context, &change.haproxy, &current_text, &view).await?;
        notes.extend(edited.notes.iter().cloned());
        change.write_and_verify(&view, &edited.backend, &current_text, &edited.text).await?;
        if node_will_read {
            // Check first: a node that reads an unresponsive HAProxy would block all rollouts of
            // the group.
            change.check_responds(&view).await?;
            let backends =
                [std::slice::from_ref(&edited.backend), &edited.extra_backends].concat().join("+");
            let edit = |text: &str| {
                config::edit::with_balancer(text, group, &backends, other_socket.as_deref())
            };
            node_setup::configure_node(context, edit).await?;
            node_setup::wait_until_seen(client, &view).await?;
            node_setup::wait_until_reported(client, group).await?;
        }
        (view, _) = request
            .fetch_view_and_socket(context, &change.haproxy, &edited.text, Some(&view))
            .await?;
        // Name the chosen backend, because several may have the group's servers.
        let repeated_request =
            HaProxyRequest { backend: Some(edited.backend.clone()), ..request.clone() };
        if repeated_request.edit_file(context, &change.haproxy, &edited.text, &view).await?.text
            == edited.text
        {
            if node_will_read && is_local {
                notes.extend(hand_over(context, request, &change.haproxy, (&view, &edited)).await?);
            }
            return Ok(change.report(
                file,
                EditedConfig { notes, ..edited },
                node_will_read && !node_read_before,
            ));
        }
    }
    Err(CommandError::error(format!(
        "the servers of {group} are still changing: repeat this command"
    )))
}

async fn snapshot(socket: Option<&Path>) -> Option<HealthSnapshot> {
    HealthSnapshot::read(socket?).await.ok()
}

/// Rejects a configuration whose HAProxy the node could not read.
async fn check_socket(
    context: &ClientContext,
    haproxy: &HaProxyInstallation,
    view: &BalancerView,
    socket: Option<&Path>,
) -> Result<(), CommandError> {
    let (file, node_socket) = (haproxy.file.display(), view.socket.display());
    let Some(socket) = socket else {
        // The server-state file lies beside the socket, and SELinux lets HAProxy read it only in
        // HAProxy's own directory.
        let suggested_socket = if Path::new("/sys/fs/selinux/enforce").exists() {
            "/var/lib/haproxy/stats"
        } else {
            "/run/haproxy.sock"
        };
        return Err(CommandError::refused(format!(
            "{file} has no stats socket with a path, and baton reads HAProxy there. Nothing was changed. Add this line to its \
             section global, and repeat this command: stats socket {suggested_socket} mode 600 level operator"
        )));
    };
    if socket == view.socket {
        return Ok(());
    }
    let status = context.client.status().await?;
    let reads_any_balancer = status
        .groups
        .iter()
        .any(|group| group.watchers.iter().any(|it| Some(it) == status.node.as_ref()));
    let pid_at = async |socket| snapshot(Some(socket)).await.map(|checks| checks.pid);
    let (connected_pid, configured_pid) = (pid_at(&view.socket).await, pid_at(socket).await);
    let socket = socket.display();
    match connected_pid {
        Some(_) if connected_pid == configured_pid => Ok(()),
        Some(_) if reads_any_balancer => Err(CommandError::refused(format!(
            "baton is connected to the HAProxy at {node_socket}, and {file} is for another one, at {socket}. baton connects to only one \
             HAProxy on a server. Nothing was changed"
        ))),
        _ if node_setup::can_configure_node(context) => Ok(()),
        _ => Err(CommandError::refused(format!(
            "baton expects HAProxy at {node_socket}, but its stats socket is {socket}. Nothing was changed. Write haproxy = \
             \"{socket}\" under [balancer] in the node's configuration, restart the node, and repeat this command"
        ))),
    }
}

impl ConfigChange<'_> {
    /// Writes the new text, reloads HAProxy, and verifies the result.
    async fn write_and_verify(
        &mut self,
        view: &BalancerView,
        backend: &str,
        current_text: &str,
        new_text: &str,
    ) -> Result<(), CommandError> {
        let running = snapshot(self.socket.as_deref()).await;
        if current_text != new_text {
            self.ensure_state_file(view, new_text)?;
            self.haproxy.write(new_text)?;
        } else if !running
            .as_ref()
            .is_some_and(|running| is_missing_servers(running, backend, view))
        {
            return Ok(());
        }
        reload(self.reload_command())?;
        self.warnings.clear();
        let Some(socket) =
            self.socket.as_deref().filter(|_| running.is_some() || self.haproxy.is_running())
        else {
            self.warnings.push(
                "baton sees no HAProxy with a stats socket here, so the new backend was not tried"
                    .to_owned(),
            );
            return Ok(());
        };
        let (client, before) = (&self.context.client, self.health_before.as_ref());
        let trial = ReloadTrial { client, view, socket, backend, health_before: before };
        let check_duration = settings::check_duration(&self.haproxy.full_text(new_text), backend);
        self.context.print_progress(|| format!("waiting {check_duration:?} for HAProxy's checks"));
        match trial.run(running.map(|it| it.pid), check_duration).await {
            ReloadOutcome::Passed(warnings) => (self.is_loaded, self.warnings) = (true, warnings),
            ReloadOutcome::Harmful(failure) => {
                return Err(self.restore(&trial, new_text, &failure).await);
            }
            ReloadOutcome::NotLoaded => {
                let reason =
                    format!("no new process of HAProxy has answered within {RELOAD_TIMEOUT:?}");
                if self.reload_command() == DEFAULT_RELOAD_COMMAND {
                    return Err(not_loaded_error(&format!(
                        "{reason}; for the cause: journalctl -u haproxy"
                    )));
                }
                // A custom `--reload` command may leave the actual reload to something else.
                self.warnings.push(format!("{reason}, so the new backend was not tried"));
            }
        }
        Ok(())
    }

    /// Restores the old text after the new one has taken a healthy server down. Returns the error
    /// for the command to report.
    async fn restore(
        &self,
        trial: &ReloadTrial<'_>,
        failed_text: &str,
        failure: &str,
    ) -> CommandError {
        let (file, backend) = (self.haproxy.file.display(), trial.backend);
        let explanation = format!(
            "{failure}, although its service is ready and HAProxy had it up before. The backend {backend} probably has a check that \
             the service does not pass, such as one without its host name. Correct or remove that check, or --httpchk"
        );
        if failed_text == self.original_text {
            return CommandError::error(format!(
                "{explanation}. {file} had this text already, so there is no old one to restore"
            ));
        }
        let running_pid = snapshot(Some(trial.socket)).await.map(|checks| checks.pid);
        let (text, outcome) = match self.load_original(trial.view, failed_text).await {
            Ok(text) if text == self.original_text => (text, format!("The old {file} is restored")),
            Ok(text) => (
                text,
                format!(
                    "HAProxy refuses the old {file}, so the backend is written without --httpchk"
                ),
            ),
            Err(error) => {
                return CommandError::error(format!(
                    "{explanation}. The old {file} could not be restored, so that check is still in use: {}",
                    error.message
                ));
            }
        };
        let check_duration = settings::check_duration(&self.haproxy.full_text(&text), backend);
        match trial.run(running_pid, check_duration).await {
            ReloadOutcome::Passed(_) => {
                CommandError::refused(format!("{explanation}. {outcome} and loaded"))
            }
            ReloadOutcome::Harmful(failure) => CommandError::error(format!(
                "{explanation}. {outcome}, but with it {failure}, too: the file has changes that HAProxy had not loaded yet"
            )),
            ReloadOutcome::NotLoaded => CommandError::error(format!(
                "{explanation}. {outcome}, but HAProxy has not loaded it: reload HAProxy now"
            )),
        }
    }

    /// Writes and loads the old text, and returns the text that was loaded. The old text is invalid
    /// if an admin has deleted a backend that a frontend names. In that case, baton writes the new
    /// backend without `--httpchk`.
    async fn load_original(
        &self,
        view: &BalancerView,
        failed_text: &str,
    ) -> Result<String, CommandError> {
        let mut text = self.original_text.clone();
        if let Err(rejection) = self.haproxy.write(&text) {
            let request_without_check = HaProxyRequest { httpchk: None, ..self.request.clone() };
            text = request_without_check
                .edit_file(self.context, &self.haproxy, &text, view)
                .await?
                .text;
            if text == failed_text {
                return Err(rejection);
            }
            self.haproxy.write(&text)?;
        }
        reload(self.reload_command()).map(|()| text)
    }

    /// Creates the server-state file if the text names it. With `zero-warning`, HAProxy refuses the
    /// text otherwise.
    fn ensure_state_file(&self, view: &BalancerView, text: &str) -> Result<(), CommandError> {
        let path = &view.state_file;
        if self.socket.is_none() || !text.contains(&*path.to_string_lossy()) {
            return Ok(());
        }
        let to_error =
            |error| CommandError::error(format!("{} cannot be provided: {error}", path.display()));
        if path.parent().is_some_and(Path::is_dir) {
            state_file::create(path).map_err(to_error)?;
        }
        if node_setup::can_configure_node(self.context) {
            state_file::create_at_boot(path, &self.request.group).map_err(to_error)?;
        }
        Ok(())
    }

    fn reload_command(&self) -> &str {
        self.request.reload.as_deref().unwrap_or(DEFAULT_RELOAD_COMMAND)
    }

    async fn check_responds(&self, view: &BalancerView) -> Result<(), CommandError> {
        let snapshot = HealthSnapshot::read(self.socket.as_ref().unwrap_or(&view.socket)).await;
        snapshot
            .map(drop)
            .map_err(|reason| not_loaded_error(&format!("HAProxy does not answer: {reason}")))
    }

    fn report(
        &self,
        file: &Path,
        edited: EditedConfig,
        begins_to_read: bool,
    ) -> BalancerApplyReport {
        let EditedConfig {
            text,
            backend,
            extra_backends: other_backends,
            notes: remarks,
            warnings: edit_warnings,
        } = edited;
        let (name, after) = (backend.as_str(), text.as_str());
        let (before, full_config) = (self.original_text.as_str(), self.haproxy.full_text(after));
        let state = match (before == after, self.is_loaded) {
            (true, false) => "is unchanged",
            (true, true) => "is unchanged, and was loaded",
            (false, false) => "was written",
            (false, true) => "was written and loaded",
        };
        let mut message = format!("{}: backend {name} {state}", file.display());
        if begins_to_read {
            message += &format!(
                "; from now on, baton reads this HAProxy ([balancer] in {DEFAULT_CONFIG})"
            );
        }
        message.extend(remarks.iter().map(|remark| format!("\n{remark}")));
        message.extend(other_backends.iter().map(|other| {
            format!("\nbackend {other} has the same servers, and is drained with it")
        }));
        let socket_level_warning = self.socket.as_ref().filter(|socket| socket::is_limited(&self.haproxy.files, after, socket)).map(|socket| {
            format!("the stats socket {} has level user, which hides what canaries need. Give it level operator", socket.display())
        });
        let warnings = [
            self.warnings.clone(),
            edit_warnings,
            Vec::from_iter(socket_level_warning),
            config_warnings(&full_config, name, [before, after]),
        ]
        .concat();
        message.extend(warnings.iter().map(|warning| format!("\nwarning: {warning}")));
        let (changed, used) = (before != after, syntax::is_used(&full_config, name));
        BalancerApplyReport { backend, changed, used, warnings, message }
    }
}

/// Returns whether the running HAProxy is missing a server or an agent check that its file has, as
/// after a failed reload.
fn is_missing_servers(running: &HealthSnapshot, backend: &str, view: &BalancerView) -> bool {
    !view.servers.iter().all(|server| {
        running.servers.iter().any(|checked| {
            let has_agent = checked.status.agent_check != AgentCheckState::Missing
                || server.agent_port.is_none();
            checked.backend == backend && checked.name.to_string() == server.name && has_agent
        })
    })
}

/// Returns warnings about the configuration and the systemd unit.
fn config_warnings(full_config: &str, name: &str, [before, after]: [&str; 2]) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(tool) = syntax::managing_tool(after).filter(|_| before != after) {
        warnings.push(format!(
            "{tool} seems to manage this file, and would undo the change. Copy the backend {name} into your template"
        ));
    }
    if systemctl(&["is-active", "haproxy"]).is_ok()
        && systemctl(&["is-enabled", "haproxy"]).is_err()
    {
        warnings.push("HAProxy does not start at boot: systemctl enable haproxy".to_owned());
    }
    if full_config.lines().any(|line| syntax::words(line).take(2).eq(["frontend", name])) {
        warnings.push(format!(
            "the frontend {name} has the name of the backend, which HAProxy refuses from version 3.3 on. Rename the frontend"
        ));
    }
    if !syntax::is_used(full_config, name) && !syntax::has_dynamic_target(full_config) {
        warnings.push(format!(
            "no frontend names this backend. Add to your frontend: default_backend {name}"
        ));
    }
    warnings
}

fn not_loaded_error(reason: &str) -> CommandError {
    CommandError::error(format!(
        "the configuration was written but not loaded: {reason}\nStart or reload HAProxy yourself, and repeat this command. If \
         HAProxy does not run as haproxy.service here, name the command that reloads it with --reload"
    ))
}

fn reload(command: &str) -> Result<(), CommandError> {
    run_reload(command).map_err(|reason| not_loaded_error(&reason))
}

/// Runs the command that makes HAProxy load its configuration, without a shell.
pub(super) fn run_reload(command: &str) -> Result<(), String> {
    if command == DEFAULT_RELOAD_COMMAND && systemctl(&["is-active", "haproxy"]).is_err() {
        return Err("haproxy.service does not run, and baton does not start it".to_owned());
    }
    let describe_failure = |reason: String| format!("{command}: {reason}");
    let mut args = command.split_whitespace();
    let program = args.next().ok_or_else(|| describe_failure("an empty command".to_owned()))?;
    let output = Command::new(program).args(args).output();
    let output = output.map_err(|error| describe_failure(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(describe_failure(format!("{} {}", output.status, stderr.trim())))
}
