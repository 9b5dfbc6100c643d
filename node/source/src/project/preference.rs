//! Proposals from what a project declares. That comes before what baton knows of its framework, and whatever is left over is named.

use std::collections::BTreeMap;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_base::limits::{TASKS_MAX, WORKERS_MAX};
use baton_spec::container::check_variable;
use regex_lite::Regex;

use super::data;
use super::declared::{Declared, asked_by, has_word, joined, masked, quoted};
use super::files::{Project, is_plain};
use super::image::{Candidate, Fitness, PROXIES};
use super::knowledge::{Kind, Rule};
use super::name_from;
use super::proposal::Proposal;
use super::versions::{self, Choice};
use super::web::Web;
use crate::migrations;

/// Arguments that `baton deploy` gives values.
const GIVEN: [&str; 2] = ["BATON_VERSION", "BATON_COMMIT"];

/// Returns the line for a rule, in which `${` is no placeholder.
fn line(words: &[String]) -> Option<String> {
    let words = Vec::from_iter(words.iter().map(|it| it.replace("${", "$${")));
    shlex::try_join(words.iter().map(String::as_str)).ok()
}

/// Like [`line`], with the programs of a virtual environment if the release has one.
fn in_release(has_venv: bool, words: &[String]) -> Option<String> {
    let is_of_system = |it: &str| it.contains('/') || ["sh", "bash", "env"].contains(&it);
    match words {
        [shell, option, text] if has_venv && shell == "sh" => {
            line(&[shell.clone(), option.clone(), format!("PATH=$PWD/venv/bin:$PATH; {text}")])
        }
        [program, rest @ ..] if has_venv && !is_of_system(program) => {
            line(&[&[format!("venv/bin/{program}")], rest].concat())
        }
        _ => line(words),
    }
}

fn is_path(text: &&String) -> bool {
    text.starts_with('/')
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-?=&".contains(it))
}

impl Proposal {
    /// Returns the proposal for a Dockerfile. `framework` is the one for a plain process.
    pub(super) fn for_image(
        project: &Project,
        chosen: Candidate,
        declared: &[Declared],
        framework: Option<Self>,
    ) -> Self {
        let Candidate { mut build, dockerfile, stage, fitness, .. } = chosen;
        let (file, context) = (build.dockerfile.clone(), build.context.clone().unwrap_or_default());
        // What baton knows is about the top of the project.
        let known = framework
            .map(|it| it.all)
            .filter(|it| context.is_empty() && (it.kind != Some(Kind::Files) || it.user.is_some()))
            .unwrap_or_default();
        let mut it = Self::default();
        let all = &mut it.all;
        (all.name, all.kind) = (Some("a Dockerfile".to_owned()), Some(Kind::Image));
        (all.host, all.headers, all.deadline) =
            (known.host.clone(), known.headers.clone(), known.deadline.clone());
        all.secrets.clone_from(&known.secrets);
        (all.warns, all.keeps_files) = (known.warns.clone(), known.keeps_files);
        if let Fitness::Doubtful(why) | Fitness::Unfit(why) = fitness {
            all.warns.push(format!("{file} {why}"));
        }
        all.warns.extend(
            dockerfile
                .privileges
                .iter()
                .map(|it| format!("{file} has RUN {it}, which baton refuses")),
        );

        let for_production = || declared.iter().filter(|it| !it.is_for_development);
        let web =
            for_production().filter(|it| it.file != "Procfile").find_map(|it| it.web.as_ref());
        let web = web.or(for_production()
            .find_map(|it| it.web.as_ref())
            .filter(|_| stage.command.is_none() && stage.entrypoint.is_none()));
        all.run = web.and_then(|it| line(it));
        let start = Vec::from_iter(
            stage
                .entrypoint
                .iter()
                .cloned()
                .chain(web.map(|it| it.join(" ")).or(stage.command.clone())),
        )
        .join(" ");
        let asked = stage.health.as_deref().and_then(asked_by);
        let in_command = Regex::new(r"(?:--port[= ]|\s-p ?|0\.0\.0\.0:|\s:)(\d{2,5})\b")
            .ok()
            .and_then(|it| it.captures(&start)?.get(1)?.as_str().parse().ok());
        let of_image = [
            asked.as_ref().and_then(|it| it.0),
            in_command.filter(|it| stage.ports.is_empty() || stage.ports.contains(it)),
            stage.ports.iter().copied().find(|it| *it != 443),
            stage.env.get("PORT").and_then(|it| it.parse().ok()),
            (has_word(&stage.base, &[&PROXIES[..], &["apache"]].concat())
                && !stage.base.contains("unprivileged"))
            .then_some(80),
        ];
        // Of several, the image knows best.
        let own = |it: &Declared| {
            it.ports.iter().find(|it| stage.ports.contains(it)).or(it.ports.first()).copied()
        };
        let port = for_production().find_map(own).or(of_image.into_iter().flatten().next());
        let doubted =
            declared.iter().find_map(|it| Some((own(it)?, &it.file))).filter(|_| port.is_none());
        all.assumes.extend(doubted.map(|(port, file)| {
            format!("the image listens at port {port}, as the one of {file} does")
        }));
        let port = port.or(doubted.map(|it| it.0)).filter(|it| *it > 0);
        all.port = port.map(|it| it.to_string());
        if port.is_none() {
            all.env.insert("PORT".to_owned(), "${port}".to_owned());
            all.unknown.push("the port at which the image listens. Unless it reads the variable PORT, set port under [container]".to_owned());
        }
        if let Some(port) = port.filter(|_| start.contains("$PORT") || start.contains("${PORT")) {
            all.env.insert("PORT".to_owned(), port.to_string());
        }
        if has_word(&stage.base, &["fpm"]) && port.is_none_or(|it| it == 9000) {
            all.warns.push(format!("{file} begins with PHP-FPM, which speaks no HTTP. The image needs a web server, too"));
        }
        let probe = declared
            .iter()
            .filter_map(|it| it.probe.as_ref())
            .chain(asked.as_ref().map(|it| &it.1))
            .find(is_path);
        all.probe = probe
            .cloned()
            .or(known.probe.clone())
            .or((port == Some(80) && has_word(&stage.base, &PROXIES)).then(|| "/".to_owned()));
        it.unused.extend(
            stage.health.iter().filter(|_| asked.is_none()).map(|check| {
                format!("HEALTHCHECK {} of {file}", quoted(std::slice::from_ref(check)))
            }),
        );
        it.unused.extend(
            stage
                .ports
                .iter()
                .filter(|it| Some(**it) != port)
                .map(|port| format!("EXPOSE {port} of {file}")),
        );

        for of in declared {
            let others = of.ports.iter().filter(|it| Some(**it) != port).collect_set();
            it.unused.extend(others.iter().map(|port| format!("the port {port} of {}", of.file)));
        }

        let scripts = start_scripts(project, &context, &start);
        // The lines of a Procfile are whole commands, and would become arguments of an entry point.
        let entry = stage
            .entrypoint
            .as_ref()
            .filter(|it| !it.is_empty() && !has_word(it, &["tini", "init", "env"]));
        let swallows = entry.is_some_and(|it| {
            let script = start_scripts(project, &context, it);
            !["$@", "${@", "$*", "$1", "${1"].iter().any(|all| script.contains(all))
        });
        // The commands of the other files were written for that entry point.
        let has_arguments =
            for_production().any(|it| !it.is_for_process && it.workers.len() + it.tasks.len() > 0);
        it.bypasses_entrypoint = swallows && !has_arguments;
        // An image may start the lines of its Procfile itself.
        let has_manager =
            has_word(&scripts, &["Procfile", "foreman", "honcho", "overmind", "hivemind"]);
        it.take_commands(
            declared,
            |of| !(of.is_for_development || has_manager && of.is_for_process),
            line,
        );
        for of in declared {
            it.unused.extend(
                of.web
                    .iter()
                    .filter(|it| Some(*it) != web)
                    .map(|it| format!("the command {} of {}", quoted(it), of.file)),
            );
        }
        it.keep_data(project, declared, &known, (&stage.volumes, stage.directory.as_deref()));
        it.name_steps(&project.0.join(&context), &known, &scripts);
        let steps = String::from_iter(
            dockerfile
                .text()
                .lines()
                .filter(|it| !it.trim_start().starts_with('#'))
                .flat_map(|it| [it, "\n"]),
        );
        if !has_word(
            &steps,
            &["node", "nodejs", "npm", "pnpm", "yarn", "bun", "deno", "precompile"],
        ) {
            let lists = project.find(
                &["package.json", "*/package.json"]
                    .map(|it| joined(&context, it).unwrap_or_default())
                    .join(" "),
            );
            let built =
                lists.iter().find(|it| project.read(it).is_ok_and(|it| it.contains("\"build\"")));
            it.all.unknown.extend(built.map(|it| format!("whether the image needs what {it} builds. {file} has no such step, and baton runs none before it")));
        }

        build.args.retain(|name, value| {
            value.as_ref().is_some_and(|it| !it.is_empty()) && dockerfile.args.contains_key(name)
        });
        let open = dockerfile.args.iter().filter(|(name, has_default)| {
            !**has_default && !build.args.contains_key(*name) && !GIVEN.contains(&name.as_str())
        });
        let open = Vec::from_iter(open.map(|(name, _)| name.as_str())).join(", ");
        it.all.unknown.extend((!open.is_empty()).then(|| {
            format!("values for ARG {open}. If the build needs one, add it to args under [build]")
        }));
        let secrets = Vec::from_iter(dockerfile.secrets()).join(", ");
        it.all.assumes.extend((!secrets.is_empty()).then(|| {
            format!(
                "the build reads the secrets {secrets}. To give it one: baton env set NAME --build"
            )
        }));
        let last = stage.name.filter(|_| build.target.is_none() && dockerfile.names().len() > 1);
        it.all.stock.extend(last.map(|it| format!("the last stage, {it}, is the one for production. Name another as target under [build]")));
        it.all.stock.push(format!("a server builds {file}. For a plain process, delete this file, and run: baton new --dockerfile none"));
        it.image = Some(build);
        it.take_rest(declared);
        it
    }

    /// Adds what a project declares to the proposal of its framework. Only a Procfile and `app.json` have commands for such a release.
    pub(super) fn prefer(
        &mut self,
        project: &Project,
        declared: &[Declared],
        passed: &[Candidate],
    ) {
        let health = passed.iter().find_map(|it| it.stage.health.as_deref());
        let mut probes = declared
            .iter()
            .filter_map(|it| it.probe.clone())
            .chain(health.and_then(asked_by).map(|it| it.1));
        self.all.probe = probes.find(|it| is_path(&it) && it != "/").or(self.all.probe.take());
        self.all.warns.append(&mut self.all.warns_without_image);
        let has_venv = self.has_venv();
        self.take_commands(declared, |of| of.is_for_process, |words| in_release(has_venv, words));
        let lines = declared
            .iter()
            .filter(|it| it.is_for_process)
            .flat_map(|it| it.workers.keys().chain(it.tasks.keys()));
        if let (Some(output), Some(names)) =
            (&self.all.output, lines.cloned().reduce(|all, next| format!("{all}, {next}")))
        {
            self.all.unknown.push(format!("whether the release has the programs for {names}. It has only what the build writes into {output}"));
        }
        let refusal = Web::of(declared).and_then(|web| self.take_web(project, &web).err());
        for Declared { file, web, is_for_process, .. } in declared {
            let why = if *is_for_process {
                refusal.map(|why| format!(", {why}"))
            } else {
                Some(String::new())
            };
            self.unused.extend(
                web.iter()
                    .zip(why)
                    .map(|(it, why)| format!("the command {} of {file}{why}", quoted(it))),
            );
        }
        self.take_rest(declared);
    }

    fn has_venv(&self) -> bool {
        self.all.results.iter().any(|it| it == "/venv")
    }

    /// Returns the line for a declared command in this release.
    pub(super) fn in_release(&self, words: &[String]) -> Option<String> {
        in_release(self.has_venv(), words)
    }

    /// Gives each tool the version that the project declares, also by the images of the Dockerfiles that are `passed` over.
    pub(super) fn choose_versions(&mut self, project: &Project, passed: &[Candidate]) {
        let images = Vec::from_iter(passed.iter().flat_map(|it| it.dockerfile.bases()));
        for tool in self.all.runtime.clone().collect_set() {
            let Choice { version, source, unused } = versions::of(project, tool, &images);
            let name = tool.name();
            self.unused.extend(unused);
            match source {
                Some(declared) => self.parts.push(format!("{name} {version} ({declared})")),
                None => self.all.stock.push(format!(
                    "{name} {version} fits, as the project names no version. See [runtime]"
                )),
            }
            self.versions.insert(tool, version);
        }
    }

    /// Takes the workers and the tasks of the first file that has any. They replace those of the framework that run the same program.
    fn take_commands(
        &mut self,
        declared: &[Declared],
        counts: impl Fn(&Declared) -> bool,
        line: impl Fn(&[String]) -> Option<String>,
    ) {
        type Commands = fn(&Declared) -> &BTreeMap<String, Vec<String>>;
        let kinds: [(_, _, Commands, _); 2] = [
            ("worker", &mut self.all.workers, |it| &it.workers, WORKERS_MAX),
            ("release command", &mut self.all.tasks, |it| &it.tasks, TASKS_MAX),
        ];
        for (kind, own, of, most) in kinds {
            let first = declared.iter().find(|it| counts(it) && !of(it).is_empty());
            let taken = first.map(of).cloned().unwrap_or_default();
            let text = Vec::from_iter(taken.values().map(|it| it.join(" "))).join(" ");
            self.all.jobs.retain(|name, _| !has_word(&text, &[name]));
            own.retain(|name, _| {
                // A process for Celery's beat replaces no worker of Celery.
                let is_replaced =
                    has_word(&text, &[name]) && (name != "celery" || has_word(&text, &["worker"]));
                let has_beat = name == "beat" && text.split(' ').any(|word| word == "-B");
                !is_replaced && !has_beat && (name != "migrate" || taken.is_empty())
            });
            for (file, (name, words)) in
                declared.iter().flat_map(|it| of(it).iter().map(move |command| (it, command)))
            {
                let is_first = first.is_some_and(|it| std::ptr::eq(it, file));
                match name_from(name)
                    .zip(line(words))
                    .filter(|(name, _)| is_first && own.len() < most && !own.contains_key(name))
                {
                    Some((own_name, line)) => {
                        let env = file.worker_env.get(name).into_iter().flatten();
                        let env = env.filter(|(name, value)| check_variable(name, value).is_ok());
                        let env =
                            env.map(|(name, value)| (name.clone(), value.replace("${", "$${")));
                        self.worker_env.entry(own_name.clone()).or_default().extend(env);
                        own.insert(own_name, line);
                    }
                    None if !is_first && taken.values().any(|it| it == words) => {}
                    None => {
                        self.unused.push(format!("the {kind} {} of {}", quoted(words), file.file))
                    }
                }
            }
            self.parts.extend(first.map(|it| match taken.len() {
                1 => format!("a {kind} ({})", it.file),
                _ => format!(
                    "the {kind}s {} ({})",
                    Vec::from_iter(taken.keys().map(String::as_str)).join(" and "),
                    it.file
                ),
            }));
        }
    }

    /// Chooses the paths of `persist` beside the `volumes` of an image, which has this working `directory`.
    fn keep_data(
        &mut self,
        project: &Project,
        declared: &[Declared],
        known: &Rule,
        (volumes, directory): (&[String], Option<&str>),
    ) {
        let mut kept = volumes.to_vec();
        let is_in =
            |kept: &[String], path: &str| kept.iter().any(|it| Path::new(path).starts_with(it));
        for of in declared {
            for path in of.volumes.iter().filter(|it| !is_in(volumes, it)) {
                match of.is_for_development || !is_plain(path) {
                    true if data::is_for_data(path) => {
                        self.all.keeps_files = true;
                        self.all.unknown.push(format!("whether the service keeps data in {path}, as it does with {} for development. If so, add that to --persist, or each start loses the data", of.file));
                    }
                    true => self.unused.push(format!(
                        "the volume {path} of {}, which is for development",
                        of.file
                    )),
                    false if data::hides_code(project, path, directory) => {
                        self.unused.push(data::hiding(path, &of.file));
                    }
                    false => kept.extend((!is_in(&kept, path)).then(|| path.clone())),
                }
            }
        }
        let mut ignored = data::ignored(project);
        ignored.retain(|it| project.0.join(it).is_dir() && !known.persist.contains(it));
        ignored.dedup();
        let guessed = known
            .persist
            .iter()
            .chain(&ignored)
            .filter(|it| kept.is_empty() && !has_word(it, &["log", "logs", "env", "php"]))
            .filter(|path| !data::has_code(project, path));
        let (files, directories): (Vec<_>, Vec<_>) =
            guessed.partition(|it| Path::new(it).extension().is_some());
        kept.extend(
            directories.iter().filter_map(|it| Some(format!("/{}", joined(directory?, it)?))),
        );
        let lost = files.iter().map(|it| format!("the application may keep its data in the file {it}, and a container keeps only directories. Put it into one, and add that to --persist"));
        self.all.warns.extend(lost);
        for of in declared {
            for path in of.odd_volumes.iter().filter(|it| !is_in(&kept, it)) {
                self.all.keeps_files = true;
                self.all.warns.push(format!("{} keeps data in {path}, and a container keeps only directories with plain names. Put the data into one, and add that to --persist", of.file));
            }
        }
        // Such a variable tells the application where its volume is.
        let values = declared.iter().filter(|it| !it.is_for_development).flat_map(|it| &it.env);
        for (name, value) in values.filter_map(|(name, it)| Some((name, it.as_ref()?))) {
            let path = value
                .find('/')
                .and_then(|at| joined("", value.get(at..)?))
                .map(|it| format!("/{it}"));
            let is_port = name == "PORT" && self.all.port.as_ref() == Some(value);
            if is_plain(name)
                && is_plain(value)
                && (is_port || path.is_some_and(|it| is_in(&kept, &it)))
            {
                self.all.env.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        self.all.keeps_files |= !kept.is_empty() || !files.is_empty();
        match kept.as_slice() {
            [] => self.all.stock.push("the service keeps no data in files: each start loses all that it has written. Name directories with data in --persist".to_owned()),
            kept => self.all.assumes.push(format!("all data lies in {}. Each start loses other files; name their directories in --persist", kept.join(", "))),
        }
        self.all.persist = kept.into_iter().skip(volumes.len()).collect();
    }

    /// Names the steps that an image may need, and that nothing declares. `scripts` is the text of what it starts.
    fn name_steps(&mut self, context: &Path, known: &Rule, scripts: &str) {
        let example = |it: &String| format!(" such as `{}`", it.replace("venv/bin/", ""));
        let (task, directory) = (known.tasks.values().next(), migrations::directory(context));
        let doubt = format!(
            "whether {}. Unless the image does that at its start, add a [[task]]{}",
            directory.as_ref().map_or("a database must be migrated".to_owned(), |it| format!(
                "anything applies the migrations in {it}"
            )),
            task.map(example).unwrap_or_default()
        );
        match (self.all.tasks.is_empty(), migrations::are_run_by(scripts)) {
            (true, true) => self
                .all
                .assumes
                .push("the image migrates its database itself, at each start".to_owned()),
            (true, false) if task.is_some() || directory.is_some() => self.all.unknown.push(doubt),
            (true, false) => self
                .all
                .stock
                .push("no database must be migrated. Otherwise add a [[task]]".to_owned()),
            (false, _) => {}
        }
        for command in known.jobs.values().filter(|_| !scripts.contains("schedule")) {
            self.all.unknown.push(format!("whether the image runs the schedule itself. Otherwise add a [[job]] for each minute{}", example(command)));
        }
        for (name, command) in known
            .workers
            .iter()
            .filter(|(name, _)| self.all.workers.is_empty() && !scripts.contains(*name))
        {
            self.all.unknown.push(format!(
                "whether the image runs {name} itself. Otherwise add a [[worker]]{}",
                example(command)
            ));
        }
    }

    fn take_rest(&mut self, declared: &[Declared]) {
        let is_name = |it: &&String| {
            !it.is_empty() && it.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
        };
        for (name, value) in declared.iter().flat_map(|it| &it.settings) {
            match is_name(&name) && check_variable(name, value).is_ok() && name != "PORT" {
                true => _ = self.all.env.insert(name.clone(), value.replace("${", "$${")),
                false => self.unused.push(format!("the value of {name:?} in app.json")),
            }
        }
        let commands =
            self.all.workers.values().chain(self.all.tasks.values()).chain(&self.all.run);
        let open = Vec::from_iter(commands.filter(|line| masked(line) != **line).map(|line| {
            let command = quoted(std::slice::from_ref(line));
            format!(
                "the command {command} has a secret, and so has baton.toml. Let it read a variable"
            )
        }));
        self.all.warns.extend(open);
        self.random.extend(declared.iter().flat_map(|it| &it.random).filter(is_name).cloned());
        let names = declared.iter().flat_map(|it| it.env.keys()).filter(is_name);
        self.variables.extend(names.filter(|it| !self.all.env.contains_key(*it)).cloned());
        self.unused.extend(declared.iter().flat_map(|it| it.unused.clone()));
    }
}

/// Returns a command, with the text of the project's scripts that it names.
fn start_scripts(project: &Project, context: &str, command: &str) -> String {
    let scripts = command
        .split_whitespace()
        .filter(|it| it.contains(['/', '.']) && is_plain(it))
        .filter_map(|word| {
            let name = word.rsplit('/').next()?;
            let places = ["", "*/", "*/*/"]
                .map(|it| joined(context, &format!("{it}{name}")).unwrap_or_default());
            project.read(project.find(&places.join(" ")).first()?).ok()
        });
    [command.to_owned()].into_iter().chain(scripts).collect::<Vec<_>>().join("\n")
}
