//! Extracts what a Dockerfile declares (stages, ports, volumes, secrets), for `baton new` and for
//! image builds. The crate `parse-dockerfile` parses the syntax.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use parse_dockerfile::{
    Command, Flag, HealthcheckArguments, Instruction, JsonOrStringArray, RunInstruction, Source,
};
use regex_lite::{Captures, Regex};

use baton_base::collect::CollectTree as _;
use baton_files::text_file;

const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Limit on the bytes that variable expansion inserts into one text. Without it, each line could
/// double a value.
const EXPANDED_BYTES_MAX: usize = 64 * 1024;

/// Build arguments that the container engine sets by itself.
const PREDEFINED_ARGS: [&str; 8] = [
    "TARGETPLATFORM",
    "TARGETOS",
    "TARGETARCH",
    "TARGETVARIANT",
    "BUILDPLATFORM",
    "BUILDOS",
    "BUILDARCH",
    "BUILDVARIANT",
];

#[derive(Debug, Default)]
pub struct Dockerfile {
    text: String,
    stages: Vec<BuildStage>,
    /// Each `ARG`, with whether it has a default.
    pub args: BTreeMap<String, bool>,
    /// ID of each secret that a `RUN` step mounts, keyed by the byte offset of its `--mount`
    /// option.
    secrets: BTreeMap<usize, String>,
    /// `RUN` options that would give a step the server's network, devices or privileges.
    pub privileges: BTreeSet<String>,
}

/// One stage of a Dockerfile, including what it inherits from its parent stages.
#[derive(Clone, Debug, Default)]
pub(crate) struct BuildStage {
    pub name: Option<String>,
    /// External image at the start of this stage's `FROM` chain.
    pub base: String,
    /// Byte offset at which the `FROM` instruction ends.
    from_end: usize,
    pub env: BTreeMap<String, String>,
    pub directory: Option<String>,
    pub ports: Vec<u16>,
    pub volumes: Vec<String>,
    /// Command lines of `ENTRYPOINT`, `CMD` and `HEALTHCHECK`.
    pub entrypoint: Option<String>,
    pub command: Option<String>,
    pub health: Option<String>,
    /// Patterns of the files that the stage copies from the build context, directly or through
    /// other stages.
    pub sources: BTreeSet<String>,
}

/// Expands `$NAME`, `${NAME}` and `${NAME:-default}`, as Dockerfiles and Compose do. An unknown
/// variable expands to the empty string.
pub(crate) fn expand(text: &str, values: &BTreeMap<String, String>) -> String {
    let Ok(variable) = Regex::new(r"\$\$|\$(\w+)|\$\{(\w+)(?::?-([^}]*)|[^}]*)\}") else {
        return text.to_owned();
    };
    let mut bytes_left = EXPANDED_BYTES_MAX;
    let expanded_text = variable.replace_all(text, |captures: &Captures<'_>| {
        let Some(name) = captures.get(1).or(captures.get(2)) else { return "$".to_owned() };
        let value = values.get(name.as_str()).map(String::as_str).filter(|it| !it.is_empty());
        let value =
            value.or(captures.get(3).map(|it| it.as_str())).filter(|it| it.len() <= bytes_left);
        bytes_left -= value.map_or(0, str::len);
        value.unwrap_or_default().to_owned()
    });
    expanded_text.into_owned()
}

/// Returns the names and values of `ARG` or `ENV`.
fn parse_assignments(text: &str) -> Vec<(String, Option<String>)> {
    let parse_assignment = |word: String| match word.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (word, None),
    };
    shlex::split(text).unwrap_or_default().into_iter().map(parse_assignment).collect()
}

fn command_line(command: &Command<'_>) -> String {
    match command {
        Command::Exec(words) => Vec::from_iter(words.value.iter().map(|it| &*it.value)).join(" "),
        Command::Shell(line) => line.value.to_owned(),
        _ => String::new(),
    }
}

fn flag_value<'a>(flag: &'a Flag<'_>) -> &'a str {
    flag.value.as_ref().map_or("", |it| it.value.trim_matches(['"', '\'']))
}

impl Dockerfile {
    /// # Errors
    /// The file cannot be read or parsed.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::parse(text_file::read(path, FILE_BYTES_MAX).map_err(|it| it.to_string())?)
    }

    fn parse(text: String) -> Result<Self, String> {
        let parsed = parse_dockerfile::parse(&text).map_err(|it| it.to_string())?;
        let (mut file, mut values) = (Self::default(), BTreeMap::new());
        for instruction in parsed.global_args() {
            file.declare_args(&instruction.arguments.value, &mut values);
        }
        for parse_dockerfile::Stage { from, instructions, .. } in parsed.stages() {
            let base = expand(&from.image.value, &values);
            let mut stage = file
                .stage(Some(&base))
                .cloned()
                .unwrap_or(BuildStage { base, ..BuildStage::default() });
            stage.name = from.as_.as_ref().map(|(_, name)| name.value.to_lowercase());
            stage.from_end = from.as_.as_ref().map_or(&from.image, |(_, name)| name).span.end;
            let mut values = values.clone().into_iter().chain(stage.env.clone()).collect_map();
            for instruction in instructions {
                file.apply_instruction(instruction, &mut stage, &mut values);
            }
            file.stages.push(stage);
        }
        drop(parsed);
        Ok(Self { text, ..file })
    }

    fn declare_args(&mut self, line: &str, values: &mut BTreeMap<String, String>) {
        for (name, default) in parse_assignments(line) {
            let has_value = default.is_some() || PREDEFINED_ARGS.contains(&name.as_str());
            *self.args.entry(name.clone()).or_default() |= has_value;
            values.extend(default.map(|it| (name, expand(&it, values))));
        }
    }

    fn apply_instruction(
        &mut self,
        instruction: &Instruction<'_>,
        stage: &mut BuildStage,
        values: &mut BTreeMap<String, String>,
    ) {
        match instruction {
            Instruction::Arg(arg) => self.declare_args(&arg.arguments.value, values),
            Instruction::Env(env) => {
                let mut assignments = parse_assignments(&env.arguments.value);
                // The older form is: ENV NAME value
                if let [(_, value @ None), (second_word, _), ..] = assignments.as_mut_slice() {
                    *value = Some(second_word.clone());
                }
                for (name, value) in
                    assignments.into_iter().filter_map(|(name, it)| Some((name, it?)))
                {
                    let value = expand(&value, values);
                    values.insert(name.clone(), value.clone());
                    stage.env.insert(name, value);
                }
            }
            Instruction::Workdir(workdir) => {
                let path = expand(workdir.arguments.value.trim_matches('"'), values);
                let path = Path::new(stage.directory.as_deref().unwrap_or("/")).join(path);
                stage.directory = Some(path.display().to_string());
            }
            Instruction::Expose(expose) => {
                let parse_port =
                    |text: &str| expand(text, values).trim_end_matches("/tcp").parse::<u16>().ok();
                stage.ports.extend(expose.arguments.iter().filter_map(|it| parse_port(&it.value)));
            }
            Instruction::Volume(volume) => {
                let paths = match &volume.arguments {
                    JsonOrStringArray::Json(paths) => &paths.value,
                    JsonOrStringArray::String(paths) => paths,
                };
                stage.volumes.extend(paths.iter().map(|it| expand(&it.value, values)));
            }
            Instruction::Entrypoint(entrypoint) => {
                stage.entrypoint = Some(expand(&command_line(&entrypoint.arguments), values))
            }
            Instruction::Cmd(cmd) => {
                stage.command = Some(expand(&command_line(&cmd.arguments), values))
            }
            Instruction::Healthcheck(healthcheck) => {
                stage.health = match &healthcheck.arguments {
                    HealthcheckArguments::Cmd { arguments, .. } => {
                        Some(expand(&command_line(arguments), values))
                    }
                    _ => None,
                };
            }
            Instruction::Copy(copy) => self.apply_copy(&copy.options, &copy.src, stage),
            Instruction::Add(add) => self.apply_copy(&add.options, &add.src, stage),
            Instruction::Run(run) => self.apply_run(run, stage),
            // `ONBUILD` steps run in the stages that derive from this one.
            Instruction::Onbuild(onbuild) => {
                self.apply_instruction(&onbuild.instruction, &mut BuildStage::default(), values)
            }
            _ => {}
        }
    }

    fn apply_copy(&self, options: &[Flag<'_>], sources: &[Source<'_>], stage: &mut BuildStage) {
        if let Some(from) = options.iter().find(|it| it.name.value == "from") {
            stage.sources.extend(
                self.stage(Some(flag_value(from))).map(|it| it.sources.clone()).unwrap_or_default(),
            );
            return;
        }
        for source in sources {
            // Variables are not expanded, because their values may depend on the CPU architecture.
            if let Source::Path(path) = source
                && !path.value.contains("://")
                && !path.value.starts_with('$')
            {
                stage.sources.insert(path.value.replace('$', "*"));
            }
        }
    }

    fn apply_run(&mut self, step: &RunInstruction<'_>, stage: &mut BuildStage) {
        for option in &step.options {
            let value = flag_value(option).replace(['"', '\''], "");
            let field = |names: &[&str]| {
                let mut fields = value.split(',').filter_map(|it| it.split_once('='));
                fields.find(|(name, _)| names.contains(name)).map(|(_, it)| it)
            };
            match (&*option.name.value, value.as_str()) {
                ("mount", _) if field(&["type"]) == Some("secret") => {
                    let target_file_name =
                        || field(&["target", "dst", "destination"])?.rsplit('/').next();
                    let id = field(&["id", "source", "src"])
                        .or_else(target_file_name)
                        .unwrap_or_default();
                    self.secrets.insert(option.span().start, id.to_owned());
                }
                ("mount", _)
                    if field(&["type"]).is_none_or(|it| it == "bind")
                        && field(&["from"]).is_none() =>
                {
                    stage.sources.insert(field(&["source", "src"]).unwrap_or(".").to_owned());
                }
                ("mount", _) | ("network", "default" | "none") | ("security", "sandbox") => {}
                (name, _) => _ = self.privileges.insert(format!("--{name}={value}")),
            }
        }
    }

    /// Returns the stage with a name or a number; for `None`, the last one.
    pub(crate) fn stage(&self, name: Option<&str>) -> Option<&BuildStage> {
        let Some(name) = name else { return self.stages.last() };
        let named_stage = self
            .stages
            .iter()
            .find(|stage| stage.name.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(name)));
        named_stage.or_else(|| self.stages.get(name.parse::<usize>().ok()?))
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the base image of each stage, last stage first.
    pub(crate) fn bases(&self) -> impl Iterator<Item = &str> {
        self.stages.iter().rev().map(|it| it.base.as_str())
    }

    /// Returns the external images that `FROM` and `COPY --from` refer to, given these build
    /// `arguments`.
    pub fn external_images(&self, arguments: &BTreeMap<String, String>) -> BTreeSet<String> {
        let Ok(parsed) = parse_dockerfile::parse(&self.text) else { return BTreeSet::new() };
        let (mut values, mut images, mut stages) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        for (name, default) in
            parsed.global_args().flat_map(|line| parse_assignments(&line.arguments.value))
        {
            let value =
                arguments.get(&name).cloned().or(default.map(|text| expand(&text, &values)));
            values.extend(value.map(|value| (name, value)));
        }
        for (number, stage) in parsed.stages().enumerate() {
            let options = stage.instructions.iter().flat_map(|instruction| match instruction {
                Instruction::Copy(copy) => &copy.options[..],
                _ => &[],
            });
            let copy_sources = options.filter(|option| option.name.value == "from").map(flag_value);
            let names =
                copy_sources.chain([&*stage.from.image.value]).map(|name| expand(name, &values));
            images.extend(names.filter(|name| !stages.contains(&name.to_lowercase())));
            stages.push(number.to_string());
            stages.extend(stage.from.as_.as_ref().map(|(_, name)| name.value.to_lowercase()));
        }
        images
    }

    pub fn stage_names(&self) -> Vec<&str> {
        self.stages.iter().filter_map(|it| it.name.as_deref()).collect()
    }

    /// Returns the ids of the secrets that the steps mount.
    pub fn secrets(&self) -> BTreeSet<&str> {
        self.secrets.values().map(String::as_str).collect_set()
    }

    /// Returns the text to pass to the container engine, with `instruction` inserted at the start
    /// of each stage.
    ///
    /// Each step that mounts a secret also mounts a nonexistent secret with the ID `mark`. The
    /// engine's cache ignores the values of secrets but not their IDs, so a different mark reruns
    /// these steps.
    pub fn with_cache_mark(&self, mark: &str, instruction: &str) -> String {
        let mounts =
            self.secrets.keys().map(|offset| (*offset, format!("--mount=type=secret,id={mark} ")));
        let stage_starts =
            self.stages.iter().map(|stage| (stage.from_end, format!("\n{instruction}")));
        let mut text = self.text.clone();
        for (offset, inserted) in mounts.chain(stage_starts).collect_map().into_iter().rev() {
            text.insert_str(offset, &inserted);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Dockerfile {
        Dockerfile::parse(text.to_owned()).unwrap()
    }

    #[test]
    fn only_steps_with_a_secret_get_the_mark() {
        let file = read(
            "from base as a\r\nRUN echo --mount=type=secret,id=NO\r\nRUN --mount=type=cache,target=/c \\\r\n  --mount=target=/x/KEY,type=secret make\r\n",
        );
        assert_eq!(file.secrets(), ["KEY"].into());
        assert_eq!(
            file.with_cache_mark("m", "LABEL l=1"),
            "from base as a\nLABEL l=1\r\nRUN echo --mount=type=secret,id=NO\r\nRUN --mount=type=cache,target=/c \\\r\n  --mount=type=secret,id=m \
             --mount=target=/x/KEY,type=secret make\r\n"
        );
    }

    #[test]
    fn privileged_options_are_found_in_variables_and_onbuild() {
        let file = read(
            "FROM a\nRUN --network=none a\nRUN --network=$N b\nONBUILD RUN --security=insecure c\n",
        );
        assert_eq!(Vec::from_iter(file.privileges), ["--network=$N", "--security=insecure"]);
    }

    #[test]
    fn external_images_use_build_args_and_exclude_stages() {
        let file = read(
            "ARG V=22\nFROM node:$V AS Base\nFROM base\nCOPY --from=uv:1 /uv /\nCOPY --from=0 . .\nFROM nginx AS nginx",
        );
        let images = file.external_images(&[("V".into(), "24".into())].into());
        assert_eq!(Vec::from_iter(images), ["nginx", "node:24", "uv:1"]);
    }

    #[test]
    fn stage_inherits_from_its_parent_stages() {
        let file = read(
            "ARG V=22\nFROM node:$V AS base\nENV PORT 3000\nWORKDIR /app\nFROM base AS made\nCOPY src .\nFROM base\nWORKDIR web\nCOPY --from=made . .\nEXPOSE ${PORT}/tcp",
        );
        let stage = file.stage(None).unwrap();
        assert_eq!(
            (&*stage.base, stage.directory.as_deref(), &*stage.ports),
            ("node:22", Some("/app/web"), &[3000][..])
        );
        assert_eq!(Vec::from_iter(&stage.sources), ["src"]);
    }
}
