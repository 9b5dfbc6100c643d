//! `--apply`: changes the configuration of a running HAProxy, and takes the change back if it harms the service.

use std::path::{Path, PathBuf};
use std::process::Command;

use baton_rollout::agent::balancer::AgentCheckState;

use super::handover::hand_over;
use super::installation::Installation;
use super::trial::{LOADS_WITHIN, Trial, Verdict};
use super::{Edited, Request, mandate, reader, settings, socket, syntax};
use crate::checks::Checks;
use crate::state_file;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::systemctl::systemctl;
use baton_api::view::BalancerView;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, BalancerKind};
use baton_host::keys::MeshFile;

/// Default of `--reload`. It starts no HAProxy that is stopped: another program may be the balancer here.
pub const RELOAD: &str = "systemctl try-reload-or-restart haproxy";

/// Times that the backend is written if the group changes meanwhile, as just after a restart of its daemons.
const ATTEMPTS_MAX: usize = 3;

/// Result of a change.
pub struct Applied {
    /// Name of the group's backend.
    pub backend: String,
    /// Whether the text of the file is another one than before.
    pub changed: bool,
    /// Whether a frontend names the backend.
    pub used: bool,
    /// Problems that a person should mend.
    pub warnings: Vec<String>,
    /// All of this, for people.
    pub words: String,
}

/// Change of one file.
struct Change<'a> {
    caller: &'a Caller,
    request: &'a Request,
    haproxy: Installation,
    /// Text of the file, and state of HAProxy, before the change.
    original: String,
    before: Option<Checks>,
    socket: Option<PathBuf>,
    /// Whether HAProxy was seen to load the new text.
    is_loaded: bool,
    warnings: Vec<String>,
}

/// Writes the backend into the file, lets HAProxy load it, and lets the node read HAProxy.
pub async fn apply(caller: &Caller, request: &Request, file: &Path) -> Result<Applied, Failed> {
    // Only the node of this data directory can be given the backend.
    let is_local = matches!(MeshFile::mesh_in(&caller.data_dir), Ok(Some(_)));
    let lock = is_local.then(|| mandate::lock(&caller.data_dir)).transpose();
    let _lock =
        lock.map_err(|error| Failed::error(format!("{}: {error}", caller.data_dir.display())))?;
    let (client, group, haproxy) = (&caller.client, &request.group, Installation::of(file)?);
    let original = haproxy.read()?;
    let (mut view, socket) = request.view_for(caller, &haproxy, &original, None).await?;
    reader::check_kind(&view, BalancerKind::Haproxy)?;
    let (was_read, reads) = (view.read_here, view.read_here || reader::can_let_node_read(caller));
    let other_socket = socket.clone().filter(|socket| *socket != view.socket);
    if reads {
        check_socket(caller, &haproxy, &view, socket.as_deref()).await?;
    }
    let before = look(socket.as_deref()).await;
    let (is_loaded, warnings) = (false, Vec::new());
    let mut change =
        Change { caller, request, haproxy, original, before, socket, is_loaded, warnings };
    let mut remarks = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let present = change.haproxy.read()?;
        let edited = request.edited(caller, &change.haproxy, &present, &view).await?;
        remarks.extend(edited.remarks.iter().cloned());
        change.load(&view, &edited.backend, &present, &edited.text).await?;
        if reads {
            // A node that reads a silent HAProxy would block all rollouts of the group.
            change.check_answers(&view).await?;
            let backends =
                [std::slice::from_ref(&edited.backend), &edited.further].concat().join("+");
            let edit = |text: &str| {
                config::edit::with_balancer(text, group, &backends, other_socket.as_deref())
            };
            reader::let_node_read(caller, edit).await?;
            reader::wait_until_seen(client, &view).await?;
            reader::wait_until_reported(client, group).await?;
        }
        (view, _) = request.view_for(caller, &change.haproxy, &edited.text, Some(&view)).await?;
        // The backend is known by now, also if several have the group's servers.
        let again = Request { backend: Some(edited.backend.clone()), ..request.clone() };
        if again.edited(caller, &change.haproxy, &edited.text, &view).await?.text == edited.text {
            if reads && is_local {
                remarks
                    .extend(hand_over(caller, request, &change.haproxy, (&view, &edited)).await?);
            }
            return Ok(change.result(file, Edited { remarks, ..edited }, reads && !was_read));
        }
    }
    Err(Failed::error(format!("the servers of {group} are still changing: repeat this command")))
}

async fn look(socket: Option<&Path>) -> Option<Checks> {
    Checks::read(socket?).await.ok()
}

/// Refuses a configuration whose HAProxy the node could not read.
async fn check_socket(
    caller: &Caller,
    haproxy: &Installation,
    view: &BalancerView,
    socket: Option<&Path>,
) -> Result<(), Failed> {
    let (file, own) = (haproxy.file.display(), view.socket.display());
    let Some(socket) = socket else {
        // The state of the servers lies beside the socket, and SELinux lets HAProxy read it only in its own directory.
        let advised = if Path::new("/sys/fs/selinux/enforce").exists() {
            "/var/lib/haproxy/stats"
        } else {
            "/run/haproxy.sock"
        };
        return Err(Failed::refused(format!(
            "{file} has no stats socket with a path, and baton reads HAProxy there. Nothing was changed. Add this line to its \
             section global, and repeat this command: stats socket {advised} mode 600 level operator"
        )));
    };
    if socket == view.socket {
        return Ok(());
    }
    let status = caller.client.status().await?;
    let reads_any = status
        .groups
        .iter()
        .any(|it| it.watchers.iter().any(|it| Some(it) == status.node.as_ref()));
    let process = async |socket| look(Some(socket)).await.map(|checks| checks.process);
    let (known, new) = (process(&view.socket).await, process(socket).await);
    let socket = socket.display();
    match known {
        Some(_) if known == new => Ok(()),
        Some(_) if reads_any => Err(Failed::refused(format!(
            "baton is connected to the HAProxy at {own}, and {file} is for another one, at {socket}. baton connects to only one \
             HAProxy on a server. Nothing was changed"
        ))),
        _ if reader::can_let_node_read(caller) => Ok(()),
        _ => Err(Failed::refused(format!(
            "this node looks for HAProxy at {own}, but its stats socket is {socket}. Nothing was changed. Write haproxy = \
             \"{socket}\" under [balancer] in the node's configuration, restart the node, and repeat this command"
        ))),
    }
}

impl Change<'_> {
    /// Writes the new text, and tries it.
    async fn load(
        &mut self,
        view: &BalancerView,
        backend: &str,
        present: &str,
        after: &str,
    ) -> Result<(), Failed> {
        let running = look(self.socket.as_deref()).await;
        if present != after {
            self.provide_state_file(view, after)?;
            self.haproxy.write(after)?;
        } else if !running.as_ref().is_some_and(|running| lacks_servers(running, backend, view)) {
            return Ok(());
        }
        reload(self.reload_command())?;
        self.warnings.clear();
        let Some(socket) =
            self.socket.as_deref().filter(|_| running.is_some() || self.haproxy.runs())
        else {
            self.warnings.push(
                "baton sees no HAProxy with a stats socket here, so the new backend was not tried"
                    .to_owned(),
            );
            return Ok(());
        };
        let (client, before) = (&self.caller.client, self.before.as_ref());
        let trial = Trial { client, view, socket, backend, before };
        let checks_take = settings::time_of_checks(&self.haproxy.whole(after), backend);
        self.caller.tell(|| format!("waiting {checks_take:?} for HAProxy's checks"));
        match trial.run(running.map(|it| it.process), checks_take).await {
            Verdict::Passes(warnings) => (self.is_loaded, self.warnings) = (true, warnings),
            Verdict::Harms(harm) => return Err(self.restore(&trial, after, &harm).await),
            Verdict::NotLoaded => {
                let why = format!("no new process of HAProxy has answered within {LOADS_WITHIN:?}");
                if self.reload_command() == RELOAD {
                    return Err(not_loaded(&format!(
                        "{why}; for the cause: journalctl -u haproxy"
                    )));
                }
                // A person's own command may leave the reload to something else.
                self.warnings.push(format!("{why}, so the new backend was not tried"));
            }
        }
        Ok(())
    }

    /// Puts the old text back after the new one has taken a healthy server down. Returns the error of the command.
    async fn restore(&self, trial: &Trial<'_>, tried: &str, harm: &str) -> Failed {
        let (file, backend) = (self.haproxy.file.display(), trial.backend);
        let cause = format!(
            "{harm}, although its service is ready and HAProxy had it up before. The backend {backend} probably has a check that \
             the service does not pass, such as one without its host name. Correct or remove that check, or --httpchk"
        );
        if tried == self.original {
            return Failed::error(format!(
                "{cause}. {file} had this text already, so there is no old one to restore"
            ));
        }
        let running = look(Some(trial.socket)).await.map(|checks| checks.process);
        let (text, outcome) = match self.load_earlier(trial.view, tried).await {
            Ok(text) if text == self.original => (text, format!("The old {file} is restored")),
            Ok(text) => (
                text,
                format!(
                    "HAProxy refuses the old {file}, so the backend is written without --httpchk"
                ),
            ),
            Err(failed) => {
                return Failed::error(format!(
                    "{cause}. The old {file} could not be restored, so that check is still in use: {}",
                    failed.message
                ));
            }
        };
        let checks_take = settings::time_of_checks(&self.haproxy.whole(&text), backend);
        match trial.run(running, checks_take).await {
            Verdict::Passes(_) => Failed::refused(format!("{cause}. {outcome} and loaded")),
            Verdict::Harms(harm) => Failed::error(format!(
                "{cause}. {outcome}, but with it {harm}, too: the file has changes that HAProxy had not loaded yet"
            )),
            Verdict::NotLoaded => Failed::error(format!(
                "{cause}. {outcome}, but HAProxy has not loaded it: reload HAProxy now"
            )),
        }
    }

    /// Writes and loads the old text, and returns it. If a person has deleted the backend that a frontend names, that text is not
    /// valid by itself. The new backend without `--httpchk` then takes its place.
    async fn load_earlier(&self, view: &BalancerView, tried: &str) -> Result<String, Failed> {
        let mut text = self.original.clone();
        if let Err(refusal) = self.haproxy.write(&text) {
            let plain = Request { httpchk: None, ..self.request.clone() };
            text = plain.edited(self.caller, &self.haproxy, &text, view).await?.text;
            if text == tried {
                return Err(refusal);
            }
            self.haproxy.write(&text)?;
        }
        reload(self.reload_command()).map(|()| text)
    }

    /// Creates the server-state file if the text names it. With `zero-warning`, HAProxy refuses the text otherwise.
    fn provide_state_file(&self, view: &BalancerView, text: &str) -> Result<(), Failed> {
        let path = &view.state_file;
        if self.socket.is_none() || !text.contains(&*path.to_string_lossy()) {
            return Ok(());
        }
        let failed =
            |error| Failed::error(format!("{} cannot be provided: {error}", path.display()));
        if path.parent().is_some_and(Path::is_dir) {
            state_file::create(path).map_err(failed)?;
        }
        if reader::can_let_node_read(self.caller) {
            state_file::create_at_boot(path, &self.request.group).map_err(failed)?;
        }
        Ok(())
    }

    fn reload_command(&self) -> &str {
        self.request.reload.as_deref().unwrap_or(RELOAD)
    }

    async fn check_answers(&self, view: &BalancerView) -> Result<(), Failed> {
        let answer = Checks::read(self.socket.as_ref().unwrap_or(&view.socket)).await;
        answer.map(drop).map_err(|why| not_loaded(&format!("HAProxy does not answer: {why}")))
    }

    fn result(&self, file: &Path, edited: Edited, begins_to_read: bool) -> Applied {
        let Edited { text, backend, further, remarks, warnings: of_text } = edited;
        let (name, after) = (backend.as_str(), text.as_str());
        let (before, whole) = (self.original.as_str(), self.haproxy.whole(after));
        let state = match (before == after, self.is_loaded) {
            (true, false) => "is unchanged",
            (true, true) => "is unchanged, and was loaded",
            (false, false) => "was written",
            (false, true) => "was written and loaded",
        };
        let mut words = format!("{}: backend {name} {state}", file.display());
        if begins_to_read {
            words += &format!(
                "; from now on, baton reads this HAProxy ([balancer] in {DEFAULT_CONFIG})"
            );
        }
        words.extend(remarks.iter().map(|remark| format!("\n{remark}")));
        words.extend(further.iter().map(|other| {
            format!("\nbackend {other} has the same servers, and is drained with it")
        }));
        let limited = self.socket.as_ref().filter(|it| socket::is_limited(&self.haproxy.files, after, it)).map(|it| {
            format!("the stats socket {} has level user, which hides what canaries need. Give it level operator", it.display())
        });
        let warnings = [
            self.warnings.clone(),
            of_text,
            Vec::from_iter(limited),
            warnings(&whole, name, [before, after]),
        ]
        .concat();
        words.extend(warnings.iter().map(|warning| format!("\nwarning: {warning}")));
        let (changed, used) = (before != after, syntax::is_used(&whole, name));
        Applied { backend, changed, used, warnings, words }
    }
}

/// Returns whether HAProxy runs without a server or an agent that its file has, as after a reload that failed.
fn lacks_servers(running: &Checks, backend: &str, view: &BalancerView) -> bool {
    !view.servers.iter().all(|server| {
        running.servers.iter().any(|it| {
            let has_agent =
                it.seen.agent != AgentCheckState::Missing || server.agent_port.is_none();
            it.backend == backend && it.name.to_string() == server.name && has_agent
        })
    })
}

/// Returns the problems that the configuration shows by itself.
fn warnings(whole: &str, name: &str, [before, after]: [&str; 2]) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(tool) = syntax::manager(after).filter(|_| before != after) {
        warnings.push(format!(
            "{tool} seems to manage this file, and would undo the change. Copy the backend {name} into your template"
        ));
    }
    if systemctl(&["is-active", "haproxy"]).is_ok()
        && systemctl(&["is-enabled", "haproxy"]).is_err()
    {
        warnings.push("HAProxy does not start at boot: systemctl enable haproxy".to_owned());
    }
    if whole.lines().any(|line| syntax::words(line).take(2).eq(["frontend", name])) {
        warnings.push(format!(
            "the frontend {name} has the name of the backend, which HAProxy refuses from version 3.3 on. Rename the frontend"
        ));
    }
    if !syntax::is_used(whole, name) && !syntax::has_open_target(whole) {
        warnings.push(format!(
            "no frontend names this backend. Add to your frontend: default_backend {name}"
        ));
    }
    warnings
}

fn not_loaded(why: &str) -> Failed {
    Failed::error(format!(
        "the configuration was written but not loaded: {why}\nStart or reload HAProxy yourself, and repeat this command. If \
         HAProxy does not run as haproxy.service here, name the command that reloads it with --reload"
    ))
}

fn reload(command: &str) -> Result<(), Failed> {
    run_reload(command).map_err(|why| not_loaded(&why))
}

/// Runs the command that makes HAProxy load its configuration, without a shell.
pub(super) fn run_reload(command: &str) -> Result<(), String> {
    if command == RELOAD && systemctl(&["is-active", "haproxy"]).is_err() {
        return Err("haproxy.service does not run, and baton does not start it".to_owned());
    }
    let failed = |why: String| format!("{command}: {why}");
    let mut words = command.split_whitespace();
    let program = words.next().ok_or_else(|| failed("an empty command".to_owned()))?;
    let output = Command::new(program).args(words).output();
    let output = output.map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(failed(format!("{} {}", output.status, said.trim())))
}
