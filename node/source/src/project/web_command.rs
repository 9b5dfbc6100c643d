//! Turns the `web` line of a Procfile into the command of a service that runs without a container.

use regex_lite::Regex;

use super::catalog::ProposalKind;
use super::declarations::{Declarations, command_args};
use super::dockerfile_candidates::is_development_server;
use super::files::Project;
use super::proposal::ServiceProposal;

/// Stands for the port until the command has been quoted.
const PORT_PLACEHOLDER: &str = "@PORT@";

/// Matches a listen option with a literal port, such as `--port 5000`.
const FIXED_PORT_PATTERN: &str =
    r"( (?:--port[= ]|-p |(?:-b|--bind|--listen|--http|--http-socket)[= ]\S*:))\d{2,5}\b";

/// Words that only launch the script or module that follows them.
const INTERPRETERS: [&str; 7] = ["python", "python3", "-m", "php", "bundle", "exec", "npx"];

/// The `web` line, as a shell command.
pub(super) struct WebCommand(String);

impl WebCommand {
    pub(super) fn from_declarations(declarations: &[Declarations]) -> Option<Self> {
        match declarations
            .iter()
            .find(|declaration| declaration.runs_without_container && declaration.web.is_some())?
            .web
            .as_deref()?
        {
            [shell, option, line] if shell == "sh" && option == "-c" => Some(Self(line.clone())),
            args => shlex::try_join(args.iter().map(String::as_str)).ok().map(Self),
        }
    }

    /// Returns why the line cannot run on a server, if it cannot.
    pub(super) fn rejection_reason(&self, project: &Project) -> Option<&'static str> {
        // Heroku's buildpacks install their executables in `bin`.
        let needs_other_platform = |word: &str| {
            let name = word.rsplit('/').next().unwrap_or_default();
            let is_missing = word.starts_with("bin/") && project.find(word).is_empty();
            name.starts_with("heroku-")
                || word.starts_with("/app/")
                || (is_missing && (name == "boot" || name.starts_with("start-")))
        };
        if self.0.split_whitespace().any(needs_other_platform) {
            return Some("which needs a program of another platform");
        }
        is_development_server(&self.0).then_some("which starts a server for development")
    }

    /// Returns whether the line only runs the npm script `start`, which the rules for Node.js
    /// already handle.
    pub(super) fn is_start_script(&self) -> bool {
        matches!(
            Vec::from_iter(self.0.split_whitespace())[..],
            ["npm" | "yarn" | "pnpm", "start"] | ["npm" | "yarn" | "pnpm", "run", "start"]
        )
    }
}

/// Returns a step without its interpreter and its options, such as `manage.py migrate`.
fn core_command(step: &str) -> String {
    let args = step.split_whitespace().map(|word| word.trim_start_matches("./"));
    let args = args.skip_while(|word| INTERPRETERS.contains(word));
    Vec::from_iter(args.take_while(|word| !word.starts_with('-'))).join(" ")
}

impl ServiceProposal {
    /// Makes the `web` line the service's command.
    ///
    /// # Errors
    /// Returns the reason why the framework's command is kept instead.
    pub(super) fn use_web_command(
        &mut self,
        project: &Project,
        web: &WebCommand,
    ) -> Result<(), &'static str> {
        web.rejection_reason(project).map_or(Ok(()), Err)?;
        if self.merged.kind == Some(ProposalKind::Files) {
            return Err("because nginx serves these files");
        }
        if web.is_start_script() && self.merged.run.is_some() {
            return Ok(());
        }
        let steps = self.without_redundant_steps(&web.0);
        let line = match &self.merged.output {
            None => steps.join(" && "),
            Some(_) => self
                .adapt_to_build_output(&steps)
                .ok_or("because the release has only the output of the build")?,
        };
        let line = self.with_variable_port(line);
        let port_variable =
            Regex::new(r"\$\{PORT(?::?-\d+)?\}|\$PORT\b").map_err(|_| "which cannot be read")?;
        let command = match command_args(
            &port_variable.replace_all(&line, PORT_PLACEHOLDER).into_owned().into(),
        ) {
            Some(command) if command.get(1).is_none_or(|option| option != "-c") => command,
            _ => vec!["sh".to_owned(), "-c".to_owned(), with_exec(&line)],
        };
        let run = self.release_command_line(&command).ok_or("which cannot be read")?;
        self.merged.run = Some(run.replace(PORT_PLACEHOLDER, "${port}"));
        self.merged.env.insert("PORT".to_owned(), "${port}".to_owned());
        self.merged.unknown_about_command.clear();
        self.features.push("its command (Procfile)".to_owned());
        Ok(())
    }

    /// Replaces a single literal listen port by `$PORT`, because the group chooses the port.
    fn with_variable_port(&mut self, line: String) -> String {
        let Ok(fixed_port) = Regex::new(FIXED_PORT_PATTERN) else { return line };
        if line.contains("$PORT")
            || line.contains("${PORT")
            || line.contains('\'')
            || fixed_port.find_iter(&line).count() != 1
        {
            return line;
        }
        self.merged.assumes.push("the number in the Procfile's line web is its port, so the group's port takes its place".to_owned());
        fixed_port.replace(&line, "${1}$$PORT").into_owned()
    }

    /// Splits a line at `&&` and `;`, and drops the leading steps that the build or a task already
    /// runs. They must not run at startup: a release is read-only, and every server would migrate
    /// at every start.
    fn without_redundant_steps<'a>(&self, line: &'a str) -> Vec<&'a str> {
        if line.contains(['\'', '"', '(', '|', '`']) && line.contains(['&', ';']) {
            return vec![line];
        }
        let mut steps =
            Vec::from_iter(line.split("&&").flat_map(|it| it.split(';')).map(str::trim));
        steps.retain(|step| !step.is_empty());
        let last_step = steps.pop();
        steps.retain(|step| {
            let (step_core, mut existing_commands) =
                (core_command(step), self.merged.build.iter().chain(self.merged.tasks.values()));
            !step_core.contains(' ')
                || !existing_commands.any(|command| command.contains(&step_core))
        });
        steps.into_iter().chain(last_step).collect()
    }

    /// Rewrites the line for a release that contains only one binary or JAR, which baton has named
    /// `server` or `app.jar`.
    fn adapt_to_build_output(&self, steps: &[&str]) -> Option<String> {
        let ([step], Some(default_command)) = (steps, &self.merged.run) else { return None };
        let mut args = Vec::from_iter(step.split(' '));
        if default_command == "./server" {
            let program =
                args.first_mut().filter(|word| !word.contains(['=', '.']) || word.contains('/'))?;
            *program = default_command;
        } else {
            let option = args
                .iter()
                .position(|word| *word == "-jar")
                .filter(|_| default_command.ends_with(" app.jar"))?;
            *args.iter_mut().skip(option).find(|word| word.ends_with(".jar"))? = "app.jar";
        }
        Some(args.join(" "))
    }
}

/// Runs the last command of a line with `exec`, so that it replaces the shell and receives the stop
/// signal.
fn with_exec(line: &str) -> String {
    let (earlier_steps, last_step) = line
        .rsplit_once(" && ")
        .map_or((None, line), |(earlier_steps, last_step)| (Some(earlier_steps), last_step));
    let program = last_step.split_whitespace().next().unwrap_or_default();
    // Leave the line alone if it already uses `exec`, or is too complex to split safely.
    if last_step.contains(['&', '|', ';'])
        || program == "exec"
        || earlier_steps.is_some_and(|it| it.contains(['\'', '"', '(']))
    {
        return line.to_owned();
    }
    let exec = if program.contains('=') { "exec env" } else { "exec" };
    format!(
        "{}{exec} {last_step}",
        earlier_steps.map(|earlier_steps| format!("{earlier_steps} && ")).unwrap_or_default()
    )
}
