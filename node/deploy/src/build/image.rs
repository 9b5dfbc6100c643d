//! Builds a Dockerfile with this server's container engine.
//!
//! The engine runs as root, so no variable of the group enters its environment, and the project
//! chooses none of its options.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::KeyId;
use baton_base::path::SafePath;
use baton_spec::service::ImageRecipe;
use serde_json::{Value, json};

use super::guard::{engine_input_dir, unit_name};
use super::layers::ImageLayers;
use super::unit::{self, BuildContext};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::systemctl::systemctl;
use baton_files::access::FileAccess;
use baton_files::engine::ContainerEngine;
use baton_files::runnable::SERVICE_FILE;
use baton_files::text_file;
use baton_service::adopted::changes::local_config;
use baton_source::dockerfile::Dockerfile;
use baton_source::{CheckoutDir, temporary_directory};

/// Wraps the engine's client, and moves it into a child cgroup. The build steps get a cgroup below
/// the unit's, so the unit's cgroup must have no process itself.
const SCRIPT: [&str; 4] = [
    "/bin/sh",
    "-c",
    r#"exec 2>&1; trap 'exit 143' TERM; own=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/client
{ test -e /sys/fs/cgroup/cgroup.controllers && mkdir "$own" && echo $$ >"$own/cgroup.procs"; } 2>/dev/null; "$@""#,
    "sh",
];

/// Settings of the unit. The home has the server's logins to registries.
const SETTINGS: [&str; 4] = [
    "Delegate=yes",
    "Environment=HOME=/root",
    "Environment=DOCKER_BUILDKIT=1",
    "Environment=BUILDX_NO_DEFAULT_ATTESTATIONS=1",
];

/// The admin's policy on which images podman may use.
const POLICY: &str = "/etc/containers/policy.json";

/// Prefixes by which `FROM` would make podman read a path of the server.
const FILE_TRANSPORTS: [&str; 8] =
    ["dir", "oci", "oci-archive", "docker-archive", "docker-daemon", "tarball", "sif", "ostree"];

/// Size limit for `POLICY` and for a `.dockerignore`.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// First version of Docker whose BuildKit takes a control group for the steps.
const DOCKER_WITH_LIMITS: u32 = 23;

/// Lowercase fragments of the errors with which an engine rejects newer BuildKit syntax.
const UNKNOWN_SYNTAX: [&str; 5] = [
    "unknown flag: ",
    "unknown instruction: ",
    "unexpected key '",
    " only supports the --",
    "secret should have syntax",
];

/// A Dockerfile build that has passed this server's checks.
pub(super) struct ImageBuild<'a> {
    pub(super) engine: ContainerEngine,
    job: &'a BuildContext<'a>,
    recipe: &'a ImageRecipe,
    dockerfile: Dockerfile,
    context_dir: PathBuf,
    /// Variables that the group has for builds.
    variables: BTreeMap<String, String>,
}

/// Canonicalizes a path in the project. Returns `None` if it is missing, or if a link leads out of
/// the project.
fn resolve_inside(checkout: &Path, path: &Path) -> Option<PathBuf> {
    let checkout = checkout.canonicalize().ok()?;
    checkout.join(path).canonicalize().ok().filter(|it| it.starts_with(&checkout))
}

impl<'a> ImageBuild<'a> {
    /// Checks a build before it begins.
    pub(super) fn new(
        context: &ClientContext,
        job: &'a BuildContext<'a>,
        recipe: &'a ImageRecipe,
    ) -> Result<Self, CommandError> {
        let (group, name) = (job.group, &recipe.dockerfile);
        let config = local_config(&context.data_dir);
        let Some(engine) = config.as_ref().and_then(|it| it.builds.get(group).copied()) else {
            let running_engine = config
                .and_then(|config| Some(config.groups.get(group)?.container.as_ref()?.engine));
            let engine = running_engine.unwrap_or(ContainerEngine::Docker);
            return Err(CommandError::refused(format!(
                "this server does not allow builds of a Dockerfile for {group}. To allow them: {}. Or \
                 add the line {group} = \"{engine}\" under [builds] in its node.toml",
                suggest(Fix::create_group(group).option("--kind", engine))
            )));
        };
        engine
            .blocker()
            .map_or_else(|| engine.executable().map(drop), Err)
            .map_err(CommandError::refused)?;
        let missing_error = |key: &str, path: &SafePath| {
            CommandError::refused(format!(
                "the project has no {path}, which build.{key} in its baton.toml names. A build gets no file that git ignores"
            ))
        };
        let path = resolve_inside(job.checkout, name.as_ref()).filter(|it| it.is_file());
        let dockerfile = Dockerfile::read(&path.ok_or_else(|| missing_error("dockerfile", name))?);
        let dockerfile =
            dockerfile.map_err(|reason| CommandError::refused(format!("{name}: {reason}")))?;
        let context_dir = match &recipe.context {
            Some(path) => resolve_inside(job.checkout, path.as_ref())
                .filter(|it| it.is_dir())
                .ok_or_else(|| missing_error("context", path))?,
            None => job.checkout.to_owned(),
        };
        if let Some(option) = dockerfile.privileges.first() {
            return Err(CommandError::refused(format!(
                "{name} has RUN {option}, and a build gets no network, device or privilege of the server. Remove that option, or build the \
                 image elsewhere: baton deploy --image"
            )));
        }
        let stages = dockerfile.stage_names();
        if let Some(target) = recipe
            .target
            .as_ref()
            .filter(|target| !stages.contains(&target.to_lowercase().as_str()))
        {
            return Err(CommandError::refused(format!(
                "{name} has no stage {target}, which build.target names. Its stages: {}",
                stages.join(", ")
            )));
        }
        let variables = job.read_variables()?;
        if let Some((name, _)) = recipe
            .args
            .iter()
            .find(|(name, value)| value.is_none() && !variables.contains_key(*name))
        {
            return Err(CommandError::refused(format!(
                "build.args names {name}, and builds for {group} get no such variable: {}",
                suggest(Fix::set_variable(name).option("-g", group).flag("--build"))
            )));
        }
        Ok(Self { engine, job, recipe, dockerfile, context_dir, variables })
    }

    /// Builds the image, and returns the files of its release. `variable_keys` identify the values
    /// of the variables without revealing them.
    pub(super) async fn run(
        &self,
        context: &ClientContext,
        variable_keys: &BTreeMap<String, KeyId>,
        definition: &str,
    ) -> Result<CheckoutDir, CommandError> {
        let Self { engine, job, .. } = *self;
        self.variable_warnings()
            .iter()
            .for_each(|mismatch| context.console.warn(&format!("warning: {mismatch}")));
        if engine == ContainerEngine::Docker {
            let version = engine
                .query(&["version", "--format={{.Server.Version}}"])
                .await
                .map_err(CommandError::error)?;
            if version
                .split('.')
                .next()
                .and_then(|it| it.parse::<u32>().ok())
                .is_some_and(|it| it < DOCKER_WITH_LIMITS)
            {
                context.print_progress(|| format!(
                    "note: Docker {version} cannot limit the memory or the CPU of a build. Docker {DOCKER_WITH_LIMITS} and podman can, and --builder of baton group create moves builds to another server"
                ));
            }
        }
        let mut layers = ImageLayers::open(engine, job.group, job.is_clean).await?;
        // Engines allow fewer names than baton.
        let tag = format!("baton-build:{}", blake3::hash(job.group.as_str().as_bytes()).to_hex());
        let mut command_args = Vec::from_iter(SCRIPT.map(str::to_owned));
        command_args.push(engine.executable().map_err(CommandError::error)?.display().to_string());
        let options = self
            .options(variable_keys, &layers)
            .map_err(|error| CommandError::error(format!("the files for {engine}: {error}")))?;
        command_args.extend(
            options
                .into_iter()
                .chain([format!("--tag={tag}"), self.context_dir.display().to_string()]),
        );
        let mut settings = Vec::from_iter(SETTINGS.map(str::to_owned));
        settings.push(format!("Environment=TMPDIR={}", layers.scratch().display()));
        if !job.may_use_logins {
            settings
                .extend(without_logins(&engine_input_dir(job.group)).map_err(CommandError::error)?);
        }
        if job.is_clean {
            self.pull_bases(context, &settings).await?;
        }
        let build_result =
            unit::run(context, job, &settings, &command_args, |line| layers.record_line(line))
                .await;
        let temp_dir = match build_result {
            Ok(()) => self.save(&tag, definition).await,
            Err(error) => Err(self.with_advice(error)),
        };
        if job.is_clean && temp_dir.is_ok() {
            layers.store_generation()?;
        }
        if let Err(reason) = layers.close(&tag, temp_dir.is_ok()).await {
            context
                .console
                .warn(&format!("warning: old layers of builds stay in {engine}: {reason}"));
        }
        temp_dir
    }

    /// Fetches the base images again. The engines' own `--pull` would refuse a base that was made
    /// on this server.
    async fn pull_bases(
        &self,
        context: &ClientContext,
        settings: &[String],
    ) -> Result<(), CommandError> {
        let program = self.engine.executable().map_err(CommandError::error)?.display().to_string();
        let arguments = self.recipe.args.iter().filter_map(|(name, value)| {
            Some((name.clone(), value.as_ref().or(self.variables.get(name))?.clone()))
        });
        for image in self.dockerfile.external_images(&arguments.collect_map()) {
            // The build itself fetches an image that the engine lacks.
            let format = "--format={{range .RepoDigests}}{{println .}}{{end}}";
            let Ok(repo_digests) =
                self.engine.query(&["image", "inspect", format, "--", &image]).await
            else {
                continue;
            };
            if repo_digests.split_whitespace().all(|origin| origin.starts_with("localhost/")) {
                context.console.warn(&format!("warning: the image {image} comes from no registry, so a new server would lack it"));
                continue;
            }
            // The prefix keeps podman from reading the name as a path on this server.
            let name = match self.engine {
                ContainerEngine::Docker => image.clone(),
                ContainerEngine::Podman => format!("docker://{image}"),
            };
            let command_args = SCRIPT.into_iter().chain([&program, "pull", "--", &name]);
            let command_args = Vec::from_iter(command_args.map(str::to_owned));
            if unit::run(context, self.job, settings, &command_args, |_| {}).await.is_err() {
                context.console.warn(&format!("warning: the image {image} cannot be fetched, so this build takes the copy on this server, which may be old"));
                // The build needs the name of the unit. This fails if systemd has dropped it
                // already.
                let _ = systemctl(&["reset-failed", &unit_name(self.job.group)]);
            }
        }
        Ok(())
    }

    /// Returns warnings about variables that do not arrive where the Dockerfile or the user expects
    /// them.
    fn variable_warnings(&self) -> Vec<String> {
        let (file, group, secrets) =
            (&self.recipe.dockerfile, self.job.group, self.dockerfile.secrets());
        let (args, declared_args) = (&self.recipe.args, &self.dockerfile.args);
        let unread_variables = self
            .variables
            .keys()
            .filter(|name| !args.contains_key(*name) && !secrets.contains(name.as_str()));
        let unread_warnings = unread_variables.map(|name| match declared_args.contains_key(name) {
            true => format!("ARG {name} of {file} does not get that variable, because the image would show it. If it is no secret, add \"{name}\" to args under [build]"),
            false => format!("{file} does not read the variable {name}. A step gets it as /run/secrets/{name} by: RUN --mount=type=secret,id={name}"),
        });
        let unset_secrets = secrets
            .iter()
            .filter(|name| !self.variables.contains_key(**name) && !name.contains('$'));
        let unset_warnings = unset_secrets.map(|name| {
            format!(
                "{file} reads the secret {name}, which builds do not get: {}",
                suggest(Fix::set_variable(name).option("-g", group).flag("--build"))
            )
        });
        let is_from_engine =
            |name: &str| name.starts_with("BUILDKIT_") || name.to_lowercase().ends_with("_proxy");
        let undeclared_args =
            args.keys().filter(|name| !declared_args.contains_key(*name) && !is_from_engine(name));
        unread_warnings
            .chain(unset_warnings)
            .chain(
                undeclared_args
                    .map(|name| format!("build.args has {name}, and {file} has no such ARG")),
            )
            .collect()
    }

    /// Writes the files that the engine reads, and returns the engine's options. The build's
    /// watchdog process (`BuildGuard`) deletes these files.
    fn options(
        &self,
        variable_keys: &BTreeMap<String, KeyId>,
        layers: &ImageLayers,
    ) -> io::Result<Vec<String>> {
        let Self { engine, job, recipe, .. } = *self;
        let directory = engine_input_dir(job.group);
        // The directory is left over if an earlier watchdog was killed.
        let _ = baton_files::remove::tree(&directory);
        FileAccess::Private.ensure_directory(directory.parent().unwrap_or(&directory))?;
        let [files, secrets] = ["files", "secrets"].map(|it| directory.join(it));
        [&directory, &files, &secrets]
            .into_iter()
            .try_for_each(|path| FileAccess::Private.create_new_directory(path))?;
        let write_file = |path: PathBuf, text: &str| {
            FileAccess::Private.write(&path, text).map(|()| path.display().to_string())
        };
        // The keys are random, so nobody can guess a value from the image's history.
        let cache_mark = format!(
            "baton-{:.16}",
            blake3::hash(&serde_json::to_vec(variable_keys)?).to_hex().as_str()
        );
        let dockerfile = write_file(
            files.join("Dockerfile"),
            &self.dockerfile.with_cache_mark(&cache_mark, &layers.first_instruction()),
        )?;
        let ignore_file =
            write_file(files.join("Dockerfile.dockerignore"), &self.ignore_patterns()?)?;
        let mut command_args = match engine {
            ContainerEngine::Docker => vec!["build".to_owned(), "--progress=plain".to_owned()],
            ContainerEngine::Podman => [
                "--cgroup-manager=cgroupfs",
                "build",
                "--layers",
                "--force-rm",
                "--format=docker",
                "--network=private",
            ]
            .map(str::to_owned)
            .into_iter()
            .chain([
                format!("--ignorefile={ignore_file}"),
                format!(
                    "--signature-policy={}",
                    write_file(files.join("policy.json"), &policy()?)?
                ),
            ])
            .collect(),
        };
        command_args.extend([
            format!("--file={dockerfile}"),
            format!("--cgroup-parent=/system.slice/{}/steps", unit_name(job.group)),
        ]);
        command_args.extend(job.is_clean.then(|| "--no-cache".to_owned()));
        command_args.extend(
            recipe.target.iter().map(|target| format!("--target={}", target.to_lowercase())),
        );
        for (name, value) in &self.variables {
            command_args
                .push(format!("--secret=id={name},src={}", write_file(secrets.join(name), value)?));
        }
        let builtin_args =
            [("BATON_VERSION", Some(job.version.as_str())), ("BATON_COMMIT", job.commit)];
        let declared_builtin_args =
            builtin_args.into_iter().filter(|(name, _)| self.dockerfile.args.contains_key(*name));
        let recipe_args = recipe.args.iter().map(|(name, value)| {
            (name.as_str(), value.as_ref().or(self.variables.get(name)).map(String::as_str))
        });
        command_args.extend(
            declared_builtin_args
                .chain(recipe_args)
                .filter_map(|(name, value)| Some(format!("--build-arg={name}={}", value?))),
        );
        // This comes last, so that no project can name the directories that another group keeps
        // between builds.
        let cache_namespace =
            format!("--build-arg=BUILDKIT_CACHE_MOUNT_NS=baton-{}", layers.generation());
        command_args.extend((engine == ContainerEngine::Docker).then_some(cache_namespace));
        Ok(command_args)
    }

    /// Returns the patterns of the files to leave out of the context. Looks for Docker's ignore
    /// files first, and then for podman's.
    fn ignore_patterns(&self) -> io::Result<String> {
        let dockerfile_ignore_path =
            PathBuf::from(format!("{}.dockerignore", self.recipe.dockerfile));
        let paths = [
            dockerfile_ignore_path,
            self.context_dir.join(".dockerignore"),
            self.context_dir.join(".containerignore"),
        ];
        let ignore_file = paths
            .iter()
            .filter_map(|it| resolve_inside(self.job.checkout, it))
            .find(|it| it.is_file());
        ignore_file.map_or(Ok(String::new()), |it| text_file::read(&it, FILE_BYTES_MAX))
    }

    async fn save(&self, tag: &str, definition: &str) -> Result<CheckoutDir, CommandError> {
        let temp_dir = temporary_directory()?;
        FileAccess::Public
            .write(temp_dir.path().join(SERVICE_FILE), definition)
            .map_err(CommandError::error)?;
        baton_source::image::add_to_release(tag, Some(self.engine), temp_dir.path(), async {
            Ok(baton_service::requirements::missing::supported_architectures().into_iter().next())
        })
        .await?;
        Ok(temp_dir)
    }

    /// Adds the remedy to a failure that comes from the engine, and not from the project.
    fn with_advice(&self, mut error: CommandError) -> CommandError {
        let (message, file, group) =
            (error.message.to_lowercase(), &self.recipe.dockerfile, self.job.group);
        let is_syntax_error = |line: &str| {
            let is_from_engine = line.contains("dockerfile parse error")
                || line.starts_with("error: building at step");
            is_from_engine && UNKNOWN_SYNTAX.iter().any(|it| line.contains(it))
        };
        let advice = match self.engine {
            ContainerEngine::Docker if message.contains("buildx component is missing") => {
                "This Docker lacks BuildKit. On this server: apt install docker-buildx, or docker-buildx-plugin from Docker's own packages".to_owned()
            }
            ContainerEngine::Docker if message.lines().any(is_syntax_error) => format!(
                "Unless that is a typo, this Docker is too old for the syntax of {file}. With the first line `# syntax=docker/dockerfile:1`, it \
                 fetches a newer one. Or install docker-ce and docker-buildx-plugin from Docker's own packages"
            ),
            ContainerEngine::Podman if message.lines().any(is_syntax_error) => format!(
                "Unless that is a typo, this podman lacks BuildKit's syntax of {file}. Install a newer podman. Or install docker-ce and \
                 docker-buildx-plugin, and write {group} = \"docker\" under [builds] in node.toml: podman still runs the image"
            ),
            ContainerEngine::Podman if message.contains("short-name") => format!("podman needs the whole name of an image in {file}, such as docker.io/oven/bun"),
            _ => return error,
        };
        error.message = format!("{}\n{advice}", error.message);
        error
    }
}

/// Makes a home in `directory`, and returns the settings with which an engine finds no login to a
/// registry.
fn without_logins(directory: &Path) -> io::Result<[String; 2]> {
    let home = directory.join("home");
    let logins = home.join("auth.json");
    FileAccess::Private
        .create_new_directory(&home)
        .and_then(|()| FileAccess::Private.write(&logins, "{}"))?;
    Ok([("HOME", home), ("REGISTRY_AUTH_FILE", logins)]
        .map(|(name, path)| format!("Environment={name}={}", path.display())))
}

/// Returns the server's image policy, extended to reject images from local files.
fn policy() -> io::Result<String> {
    let text = text_file::read(Path::new(POLICY), FILE_BYTES_MAX)
        .map_err(|error| io::Error::other(format!("{POLICY}: {error}")))?;
    let mut policy: BTreeMap<String, Value> = serde_json::from_str(&text)?;
    if let Some(transports) =
        policy.entry("transports".to_owned()).or_insert_with(|| json!({})).as_object_mut()
    {
        transports.extend(
            FILE_TRANSPORTS
                .map(|transport| (transport.to_owned(), json!({"": [{"type": "reject"}]}))),
        );
    }
    Ok(serde_json::to_string(&policy)?)
}
