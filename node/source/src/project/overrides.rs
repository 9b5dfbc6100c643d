//! Applies what a project declares for other tools (Dockerfile, Procfile, Compose file and so on)
//! to a proposal.
//!
//! Declarations override baton's defaults for the framework. Any declaration that is not used is
//! reported to the user.

use std::collections::BTreeMap;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_base::limits::{TASKS_MAX, WORKERS_MAX};
use baton_spec::container::check_variable;
use regex_lite::Regex;

use super::catalog::{FrameworkRule, ProposalKind};
use super::data_dirs;
use super::declarations::{
    Declarations, has_word, join_paths, mask_passwords, parse_health_check, quote_command,
};
use super::dockerfile_candidates::{DockerfileCandidate, PROXY_NAMES, Suitability};
use super::files::{Project, is_shell_safe};
use super::proposal::ServiceProposal;
use super::sanitize_name;
use super::versions::{self, VersionChoice};
use super::web_command::WebCommand;
use crate::migrations::{self, MigrationEvidence};

/// Build arguments that `baton deploy` sets by itself.
const PROVIDED_BUILD_ARGS: [&str; 2] = ["BATON_VERSION", "BATON_COMMIT"];

/// Joins arguments into a command line for a rule, and escapes `${` so that baton does not expand
/// it.
fn command_line(args: &[String]) -> Option<String> {
    let args = Vec::from_iter(args.iter().map(|it| it.replace("${", "$${")));
    shlex::try_join(args.iter().map(String::as_str)).ok()
}

/// Like [`command_line`], but runs executables from the release's virtual environment if it has
/// one.
fn release_command_line(has_venv: bool, args: &[String]) -> Option<String> {
    let is_outside_venv =
        |executable: &str| executable.contains('/') || ["sh", "bash", "env"].contains(&executable);
    match args {
        [shell, option, text] if has_venv && shell == "sh" => command_line(&[
            shell.clone(),
            option.clone(),
            format!("PATH=$PWD/venv/bin:$PATH; {text}"),
        ]),
        [program, rest @ ..] if has_venv && !is_outside_venv(program) => {
            command_line(&[&[format!("venv/bin/{program}")], rest].concat())
        }
        _ => command_line(args),
    }
}

fn is_url_path(text: &&String) -> bool {
    text.starts_with('/')
        && text
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "/._-?=&".contains(character))
}

const DJANGO_SETTINGS: &str = "DJANGO_SETTINGS_MODULE";

impl ServiceProposal {
    /// Returns the proposal for a Dockerfile. `framework` is what baton would propose without one.
    pub(super) fn for_image(
        project: &Project,
        candidate: DockerfileCandidate,
        declarations: &[Declarations],
        framework: Option<Self>,
    ) -> Self {
        let DockerfileCandidate { mut build, dockerfile, stage, suitability, .. } = candidate;
        let (file, context) = (build.dockerfile.clone(), build.context.clone().unwrap_or_default());
        // The detected framework describes the project's root, so it does not apply to another
        // build context.
        let framework_rule = framework
            .map(|it| it.merged)
            .filter(|rule| {
                context.is_empty()
                    && (rule.kind != Some(ProposalKind::Files) || rule.user.is_some())
            })
            .unwrap_or_default();
        let mut proposal = Self::default();
        let merged = &mut proposal.merged;
        (merged.name, merged.kind) = (Some("a Dockerfile".to_owned()), Some(ProposalKind::Image));
        (merged.host, merged.headers, merged.deadline) = (
            framework_rule.host.clone(),
            framework_rule.headers.clone(),
            framework_rule.deadline.clone(),
        );
        merged.secrets.clone_from(&framework_rule.secrets);
        merged.sqlite.clone_from(&framework_rule.sqlite);
        (merged.warns, merged.stores_data_in_files) =
            (framework_rule.warns.clone(), framework_rule.stores_data_in_files);
        if let Suitability::Doubtful(reason) | Suitability::Unsuitable(reason) = suitability {
            merged.warns.push(format!("{file} {reason}"));
        }
        merged.warns.extend(
            dockerfile
                .privileges
                .iter()
                .map(|option| format!("{file} has RUN {option}, which baton refuses")),
        );

        let production_declarations = || declarations.iter().filter(|it| !it.is_for_development);
        let web_command = production_declarations()
            .filter(|it| it.file != "Procfile")
            .find_map(|it| it.web.as_ref());
        let web_command = web_command.or(production_declarations()
            .find_map(|it| it.web.as_ref())
            .filter(|_| stage.command.is_none() && stage.entrypoint.is_none()));
        merged.run = web_command.and_then(|it| command_line(it));
        let start_command = Vec::from_iter(
            stage
                .entrypoint
                .iter()
                .cloned()
                .chain(web_command.map(|it| it.join(" ")).or(stage.command.clone())),
        )
        .join(" ");
        // Without this, `manage.py` and `wsgi.py` often default to the settings for development.
        if let Some(module) = framework_rule.env.get(DJANGO_SETTINGS)
            && !stage.env.contains_key(DJANGO_SETTINGS)
            && !start_command.contains(DJANGO_SETTINGS)
            && !start_command.contains("--settings")
        {
            let declared =
                production_declarations().find_map(|it| it.env.get(DJANGO_SETTINGS)?.as_ref());
            let declared = declared.filter(|value| is_shell_safe(value));
            merged.env.insert(DJANGO_SETTINGS.to_owned(), declared.unwrap_or(module).clone());
        }
        let health_check_target = stage.health.as_deref().and_then(parse_health_check);
        let port_in_command = Regex::new(r"(?:--port[= ]|\s-p ?|0\.0\.0\.0:|\s:)(\d{2,5})\b")
            .ok()
            .and_then(|regex| regex.captures(&start_command)?.get(1)?.as_str().parse().ok());
        // The ports that the image suggests, the most reliable first.
        let image_ports = [
            health_check_target.as_ref().and_then(|it| it.0),
            port_in_command.filter(|port| stage.ports.is_empty() || stage.ports.contains(port)),
            stage.ports.iter().copied().find(|it| *it != 443),
            stage.env.get("PORT").and_then(|it| it.parse().ok()),
            (has_word(&stage.base, &[&PROXY_NAMES[..], &["apache"]].concat())
                && !stage.base.contains("unprivileged"))
            .then_some(80),
        ];
        // If a file declares several ports, prefer one that the image exposes.
        let declared_port = |declaration: &Declarations| {
            declaration
                .ports
                .iter()
                .find(|it| stage.ports.contains(it))
                .or(declaration.ports.first())
                .copied()
        };
        let port = production_declarations()
            .find_map(declared_port)
            .or(image_ports.into_iter().flatten().next());
        let guessed_port = declarations
            .iter()
            .find_map(|it| Some((declared_port(it)?, &it.file)))
            .filter(|_| port.is_none());
        merged.assumes.extend(guessed_port.map(|(port, file)| {
            format!("the image listens at port {port}, as the one of {file} does")
        }));
        let port = port.or(guessed_port.map(|it| it.0)).filter(|it| *it > 0);
        merged.port = port.map(|it| it.to_string());
        if port.is_none() {
            merged.env.insert("PORT".to_owned(), "${port}".to_owned());
            merged.unknown.push("the port at which the image listens. Unless it reads the variable PORT, set port under [container]".to_owned());
        }
        if let Some(port) =
            port.filter(|_| start_command.contains("$PORT") || start_command.contains("${PORT"))
        {
            merged.env.insert("PORT".to_owned(), port.to_string());
        }
        if has_word(&stage.base, &["fpm"]) && port.is_none_or(|it| it == 9000) {
            merged.warns.push(format!("{file} begins with PHP-FPM, which speaks no HTTP. The image needs a web server, too"));
        }
        let probe = declarations
            .iter()
            .filter_map(|it| it.probe.as_ref())
            .chain(health_check_target.as_ref().map(|it| &it.1))
            .find(is_url_path);
        merged.probe = probe
            .cloned()
            .or(framework_rule.probe.clone())
            .or((port == Some(80) && has_word(&stage.base, &PROXY_NAMES)).then(|| "/".to_owned()));
        proposal.unused_declarations.extend(
            stage.health.iter().filter(|_| health_check_target.is_none()).map(|check| {
                format!("HEALTHCHECK {} of {file}", quote_command(std::slice::from_ref(check)))
            }),
        );
        proposal.unused_declarations.extend(
            stage
                .ports
                .iter()
                .filter(|it| Some(**it) != port)
                .map(|port| format!("EXPOSE {port} of {file}")),
        );

        for declaration in declarations {
            let unused_ports =
                declaration.ports.iter().filter(|it| Some(**it) != port).collect_set();
            proposal.unused_declarations.extend(
                unused_ports.iter().map(|port| format!("the port {port} of {}", declaration.file)),
            );
        }

        let scripts = start_scripts(project, &context, &start_command);
        // Procfile lines are complete commands, but an entry point would receive them as arguments.
        let custom_entrypoint = stage.entrypoint.as_ref().filter(|entrypoint| {
            !entrypoint.is_empty() && !has_word(entrypoint, &["tini", "init", "env"])
        });
        let ignores_arguments = custom_entrypoint.is_some_and(|entrypoint| {
            let script = start_scripts(project, &context, entrypoint);
            !["$@", "${@", "$*", "$1", "${1"]
                .iter()
                .any(|argument_variable| script.contains(argument_variable))
        });
        // Commands from other files are written as arguments for this entry point.
        let has_arguments = production_declarations().any(|declaration| {
            !declaration.runs_without_container
                && declaration.workers.len() + declaration.tasks.len() > 0
        });
        proposal.bypasses_entrypoint = ignores_arguments && !has_arguments;
        // The image may run its Procfile itself, through a process manager.
        let has_process_manager =
            has_word(&scripts, &["Procfile", "foreman", "honcho", "overmind", "hivemind"]);
        proposal.merge_commands(
            declarations,
            |declaration| {
                !(declaration.is_for_development
                    || has_process_manager && declaration.runs_without_container)
            },
            command_line,
        );
        for declaration in declarations {
            proposal.unused_declarations.extend(
                declaration.web.iter().filter(|it| Some(*it) != web_command).map(|command| {
                    format!("the command {} of {}", quote_command(command), declaration.file)
                }),
            );
        }
        proposal.choose_persist_paths(
            project,
            declarations,
            &framework_rule,
            (&stage.volumes, stage.directory.as_deref()),
        );
        proposal.note_undeclared_steps(
            &project.directory.join(&context),
            &framework_rule,
            &scripts,
        );
        let dockerfile_steps = String::from_iter(
            dockerfile
                .text()
                .lines()
                .filter(|it| !it.trim_start().starts_with('#'))
                .flat_map(|it| [it, "\n"]),
        );
        // Without a JavaScript build step, the image may lack what a `build` script produces.
        if !has_word(
            &dockerfile_steps,
            &["node", "nodejs", "npm", "pnpm", "yarn", "bun", "deno", "precompile"],
        ) {
            let manifests = project.find(
                &["package.json", "*/package.json"]
                    .map(|pattern| join_paths(&context, pattern).unwrap_or_default())
                    .join(" "),
            );
            let manifest_with_build = manifests
                .iter()
                .find(|manifest| project.read(manifest).is_ok_and(|it| it.contains("\"build\"")));
            proposal.merged.unknown.extend(manifest_with_build.map(|manifest| format!("whether the image needs what {manifest} builds. {file} has no such step, and baton runs none before it")));
        }

        build.args.retain(|name, value| {
            value.as_ref().is_some_and(|it| !it.is_empty()) && dockerfile.args.contains_key(name)
        });
        let unset_args = dockerfile.args.iter().filter(|(name, has_default)| {
            !**has_default
                && !build.args.contains_key(*name)
                && !PROVIDED_BUILD_ARGS.contains(&name.as_str())
        });
        let unset_args = Vec::from_iter(unset_args.map(|(name, _)| name.as_str())).join(", ");
        proposal.merged.unknown.extend((!unset_args.is_empty()).then(|| {
            format!(
                "values for ARG {unset_args}. If the build needs one, add it to args under [build]"
            )
        }));
        let secrets = Vec::from_iter(dockerfile.secrets()).join(", ");
        proposal.merged.assumes.extend((!secrets.is_empty()).then(|| {
            format!(
                "the build reads the secrets {secrets}. To give it one: baton env set NAME --build"
            )
        }));
        let last_stage_name =
            stage.name.filter(|_| build.target.is_none() && dockerfile.stage_names().len() > 1);
        proposal.merged.standard_assumptions.extend(last_stage_name.map(|stage_name| format!("the last stage, {stage_name}, is the one for production. Name another as target under [build]")));
        proposal.merged.standard_assumptions.push(format!("a server builds {file}. For a plain process, delete this file, and run: baton new --dockerfile none"));
        proposal.image = Some(build);
        proposal.merge_variables(declarations);
        proposal
    }

    /// Applies the project's declarations to a proposal without an image. Only the commands in a
    /// Procfile or `app.json` can run in such a release.
    pub(super) fn apply_declarations(
        &mut self,
        project: &Project,
        declarations: &[Declarations],
        unused_dockerfiles: &[DockerfileCandidate],
    ) {
        let health_check = unused_dockerfiles.iter().find_map(|it| it.stage.health.as_deref());
        let mut probes = declarations
            .iter()
            .filter_map(|it| it.probe.clone())
            .chain(health_check.and_then(parse_health_check).map(|it| it.1));
        self.merged.probe =
            probes.find(|it| is_url_path(&it) && it != "/").or(self.merged.probe.take());
        self.merged.warns.append(&mut self.merged.warns_without_image);
        let has_venv = self.has_venv();
        self.merge_commands(
            declarations,
            |declaration| declaration.runs_without_container,
            |args| release_command_line(has_venv, args),
        );
        let command_names = declarations
            .iter()
            .filter(|it| it.runs_without_container)
            .flat_map(|it| it.workers.keys().chain(it.tasks.keys()));
        if let (Some(output), Some(names)) = (
            &self.merged.output,
            command_names.cloned().reduce(|list, next| format!("{list}, {next}")),
        ) {
            self.merged.unknown.push(format!("whether the release has the programs for {names}. It has only what the build writes into {output}"));
        }
        let rejection = WebCommand::from_declarations(declarations)
            .and_then(|web| self.use_web_command(project, &web).err());
        for Declarations { file, web, runs_without_container, .. } in declarations {
            let reason = if *runs_without_container {
                rejection.map(|reason| format!(", {reason}"))
            } else {
                Some(String::new())
            };
            self.unused_declarations.extend(web.iter().zip(reason).map(|(command, reason)| {
                format!("the command {} of {file}{reason}", quote_command(command))
            }));
        }
        self.merge_variables(declarations);
    }

    fn has_venv(&self) -> bool {
        self.merged.build_results.iter().any(|it| it == "/venv")
    }

    /// Returns the command line that runs a declared command in this release.
    pub(super) fn release_command_line(&self, args: &[String]) -> Option<String> {
        release_command_line(self.has_venv(), args)
    }

    /// Chooses a version for each runtime tool from what the project declares, including the base
    /// images of its unused Dockerfiles.
    pub(super) fn choose_versions(
        &mut self,
        project: &Project,
        unused_dockerfiles: &[DockerfileCandidate],
    ) {
        let images = Vec::from_iter(unused_dockerfiles.iter().flat_map(|it| it.dockerfile.bases()));
        for tool in self.merged.runtime.clone().collect_set() {
            let VersionChoice { version, source, unused } =
                versions::choose(project, tool, &images);
            let name = tool.name();
            self.unused_declarations.extend(unused);
            match source {
                Some(version_source) => {
                    self.features.push(format!("{name} {version} ({version_source})"))
                }
                None => self.merged.standard_assumptions.push(format!(
                    "{name} {version} fits, as the project names no version. See [runtime]"
                )),
            }
            self.versions.insert(tool, version);
        }
    }

    /// Takes the workers from the first file that declares any, and likewise the tasks. They
    /// replace the framework's commands that run the same executable.
    fn merge_commands(
        &mut self,
        declarations: &[Declarations],
        is_applicable: impl Fn(&Declarations) -> bool,
        to_command_line: impl Fn(&[String]) -> Option<String>,
    ) {
        type Commands = fn(&Declarations) -> &BTreeMap<String, Vec<String>>;
        let kinds: [(_, _, Commands, _); 2] = [
            ("worker", &mut self.merged.workers, |it| &it.workers, WORKERS_MAX),
            ("release command", &mut self.merged.tasks, |it| &it.tasks, TASKS_MAX),
        ];
        for (kind, commands, commands_of, max_count) in kinds {
            let first_declaration = declarations.iter().find(|declaration| {
                is_applicable(declaration) && !commands_of(declaration).is_empty()
            });
            let declared_commands = first_declaration.map(commands_of).cloned().unwrap_or_default();
            let commands_text =
                Vec::from_iter(declared_commands.values().map(|it| it.join(" "))).join(" ");
            self.merged.jobs.retain(|name, _| !has_word(&commands_text, &[name]));
            commands.retain(|name, _| {
                // A process for Celery's beat does not replace a Celery worker.
                let is_replaced = has_word(&commands_text, &[name])
                    && (name != "celery" || has_word(&commands_text, &["worker"]));
                let has_beat = name == "beat" && commands_text.split(' ').any(|word| word == "-B");
                !is_replaced && !has_beat && (name != "migrate" || declared_commands.is_empty())
            });
            for (file, (name, args)) in declarations.iter().flat_map(|declaration| {
                commands_of(declaration).iter().map(move |command| (declaration, command))
            }) {
                let is_first = first_declaration.is_some_and(|it| std::ptr::eq(it, file));
                match sanitize_name(name).zip(to_command_line(args)).filter(|(name, _)| {
                    is_first && commands.len() < max_count && !commands.contains_key(name)
                }) {
                    Some((sanitized_name, line)) => {
                        let env = file.worker_env.get(name).into_iter().flatten();
                        let env = env.filter(|(name, value)| check_variable(name, value).is_ok());
                        let env =
                            env.map(|(name, value)| (name.clone(), value.replace("${", "$${")));
                        self.worker_env.entry(sanitized_name.clone()).or_default().extend(env);
                        commands.insert(sanitized_name, line);
                    }
                    None if !is_first && declared_commands.values().any(|it| it == args) => {}
                    None => self.unused_declarations.push(format!(
                        "the {kind} {} of {}",
                        quote_command(args),
                        file.file
                    )),
                }
            }
            self.features.extend(first_declaration.map(
                |declaration| match declared_commands.len() {
                    1 => format!("a {kind} ({})", declaration.file),
                    _ => format!(
                        "the {kind}s {} ({})",
                        Vec::from_iter(declared_commands.keys().map(String::as_str)).join(" and "),
                        declaration.file
                    ),
                },
            ));
        }
    }

    /// Chooses the `persist` paths for an image, in addition to its own `volumes`. `directory` is
    /// the image's `WORKDIR`.
    fn choose_persist_paths(
        &mut self,
        project: &Project,
        declarations: &[Declarations],
        framework_rule: &FrameworkRule,
        (volumes, directory): (&[String], Option<&str>),
    ) {
        let mut persist_paths = volumes.to_vec();
        let is_below_any = |parents: &[String], path: &str| {
            parents.iter().any(|it| Path::new(path).starts_with(it))
        };
        for declaration in declarations {
            for path in declaration.volumes.iter().filter(|it| !is_below_any(volumes, it)) {
                match declaration.is_for_development || !is_shell_safe(path) {
                    true if data_dirs::has_data_dir_name(path) => {
                        self.merged.stores_data_in_files = true;
                        self.merged.unknown.push(format!("whether the service keeps data in {path}, as it does with {} for development. If so, add that to --persist, or each start loses the data", declaration.file));
                    }
                    true => self.unused_declarations.push(format!(
                        "the volume {path} of {}, which is for development",
                        declaration.file
                    )),
                    false if data_dirs::hides_code(project, path, directory) => {
                        self.unused_declarations
                            .push(data_dirs::hides_code_note(path, &declaration.file));
                    }
                    false => persist_paths
                        .extend((!is_below_any(&persist_paths, path)).then(|| path.clone())),
                }
            }
        }
        let mut ignored_dirs = data_dirs::ignored_data_dirs(project);
        ignored_dirs.retain(|path| {
            project.directory.join(path).is_dir() && !framework_rule.persist.contains(path)
        });
        ignored_dirs.dedup();
        let guessed_paths = framework_rule
            .persist
            .iter()
            .chain(&ignored_dirs)
            .filter(|path| {
                persist_paths.is_empty() && !has_word(path, &["log", "logs", "env", "php"])
            })
            .filter(|path| !data_dirs::has_code(project, path));
        let (files, directories): (Vec<_>, Vec<_>) =
            guessed_paths.partition(|it| Path::new(it).extension().is_some());
        persist_paths.extend(
            directories
                .iter()
                .filter_map(|path| Some(format!("/{}", join_paths(directory?, path)?))),
        );
        let data_loss_warnings = files.iter().map(|file| format!("the application may keep its data in the file {file}, and a container keeps only directories. Put it into one, and add that to --persist"));
        self.merged.warns.extend(data_loss_warnings);
        for declaration in declarations {
            for path in declaration
                .unsupported_volumes
                .iter()
                .filter(|it| !is_below_any(&persist_paths, it))
            {
                self.merged.stores_data_in_files = true;
                self.merged.warns.push(format!("{} keeps data in {path}, and a container keeps only directories with plain names. Put the data into one, and add that to --persist", declaration.file));
            }
        }
        // Keep the variables that tell the application where its volume is.
        let values = declarations.iter().filter(|it| !it.is_for_development).flat_map(|it| &it.env);
        for (name, value) in values.filter_map(|(name, it)| Some((name, it.as_ref()?))) {
            let path = value
                .find('/')
                .and_then(|at| join_paths("", value.get(at..)?))
                .map(|it| format!("/{it}"));
            let is_port = name == "PORT" && self.merged.port.as_ref() == Some(value);
            if is_shell_safe(name)
                && is_shell_safe(value)
                && (is_port || path.is_some_and(|it| is_below_any(&persist_paths, &it)))
            {
                self.merged.env.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        self.merged.stores_data_in_files |= !persist_paths.is_empty() || !files.is_empty();
        match persist_paths.as_slice() {
            [] => self.merged.standard_assumptions.push("the service keeps no data in files: each start loses all that it has written. Name directories with data in --persist".to_owned()),
            paths => self.merged.assumes.push(format!("all data lies in {}. Each start loses other files; name their directories in --persist", paths.join(", "))),
        }
        self.merged.persist = persist_paths.into_iter().skip(volumes.len()).collect();
    }

    /// Notes the migrations, jobs and workers that the image may need, but that nothing declares.
    /// `scripts` is the text of its start command and scripts.
    fn note_undeclared_steps(
        &mut self,
        context: &Path,
        framework_rule: &FrameworkRule,
        scripts: &str,
    ) {
        let example = |command: &String| format!(" such as `{}`", command.replace("venv/bin/", ""));
        if self.merged.tasks.is_empty() {
            self.migrates_at_start = migrations::is_migration_command(scripts);
            let evidence = MigrationEvidence::find(context);
            match (self.migrates_at_start, framework_rule.tasks.values().next(), evidence) {
                (true, ..) => self.merged.assumes.push("the image migrates its database itself, at each start".to_owned()),
                (_, Some(task), _) => self.merged.unknown.push(format!(
                    "whether a database must be migrated. Add a [[task]]{}. If none is needed, write `migrations = false`",
                    example(task)
                )),
                (_, None, evidence) => self.merged.warns.extend(evidence.map(|it| it.warning())),
            }
        }
        for command in framework_rule.jobs.values().filter(|_| !scripts.contains("schedule")) {
            self.merged.unknown.push(format!("whether the image runs the schedule itself. Otherwise add a [[job]] for each minute{}", example(command)));
        }
        for (name, command) in framework_rule
            .workers
            .iter()
            .filter(|(name, _)| self.merged.workers.is_empty() && !scripts.contains(*name))
        {
            self.merged.unknown.push(format!(
                "whether the image runs {name} itself. Otherwise add a [[worker]]{}",
                example(command)
            ));
        }
    }

    fn merge_variables(&mut self, declarations: &[Declarations]) {
        let is_name = |name: &&String| {
            !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
        };
        for (name, value) in declarations.iter().flat_map(|it| &it.settings) {
            match is_name(&name) && check_variable(name, value).is_ok() && name != "PORT" {
                true => _ = self.merged.env.insert(name.clone(), value.replace("${", "$${")),
                false => {
                    self.unused_declarations.push(format!("the value of {name:?} in app.json"))
                }
            }
        }
        let commands =
            self.merged.workers.values().chain(self.merged.tasks.values()).chain(&self.merged.run);
        let secret_warnings = Vec::from_iter(commands.filter(|line| mask_passwords(line) != **line).map(|line| {
            let command = quote_command(std::slice::from_ref(line));
            format!(
                "the command {command} has a secret, and so has baton.toml. Let it read a variable"
            )
        }));
        self.merged.warns.extend(secret_warnings);
        self.random_variables.extend(
            declarations.iter().flat_map(|it| &it.random_variables).filter(is_name).cloned(),
        );
        let names = declarations.iter().flat_map(|it| it.env.keys()).filter(is_name);
        self.variables.extend(names.filter(|it| !self.merged.env.contains_key(*it)).cloned());
        self.unused_declarations.extend(declarations.iter().flat_map(|it| it.unused.clone()));
    }
}

/// Returns `command`, followed by the text of the project's scripts that it mentions.
fn start_scripts(project: &Project, context: &str, command: &str) -> String {
    let scripts = command
        .split_whitespace()
        .filter(|token| token.contains(['/', '.']) && is_shell_safe(token))
        .filter_map(|word| {
            let name = word.rsplit('/').next()?;
            let patterns = ["", "*/", "*/*/"]
                .map(|prefix| join_paths(context, &format!("{prefix}{name}")).unwrap_or_default());
            project.read(project.find(&patterns.join(" ")).first()?).ok()
        });
    [command.to_owned()].into_iter().chain(scripts).collect::<Vec<_>>().join("\n")
}
