//! Build of a Dockerfile by the engine of this server.
//!
//! The engine runs as root, so no variable of the group enters its environment, and the project chooses none of its options.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::KeyId;
use baton_base::path::SafePath;
use baton_spec::service::ImageRecipe;
use serde_json::{Value, json};

use super::guard::{handed_to_engine, unit_of};
use super::layers::Layers;
use super::unit::{self, Job};
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::systemctl::systemctl;
use baton_files::access::Access;
use baton_files::engine::Engine;
use baton_files::runnable::SERVICE_FILE;
use baton_files::saved;
use baton_service::adopted::changes::config_here;
use baton_source::dockerfile::Dockerfile;
use baton_source::{Temporary, temporary_directory};

/// Script around the engine's client. The steps get a control group below that of the unit, which must then have no process itself.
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

/// Images that podman may use, as the administrator has decided.
const POLICY: &str = "/etc/containers/policy.json";

/// Prefixes by which `FROM` would make podman read a path of the server.
const FILE_TRANSPORTS: [&str; 8] =
    ["dir", "oci", "oci-archive", "docker-archive", "docker-daemon", "tarball", "sif", "ostree"];

/// Size of that policy, and of a `.dockerignore`.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// First version of Docker whose BuildKit takes a control group for the steps.
const DOCKER_WITH_LIMITS: u32 = 23;

/// Words by which engines refuse the syntax of a later BuildKit, in small letters.
const UNKNOWN_SYNTAX: [&str; 5] = [
    "unknown flag: ",
    "unknown instruction: ",
    "unexpected key '",
    " only supports the --",
    "secret should have syntax",
];

/// Build that this server has agreed to.
pub(super) struct ImageBuild<'a> {
    pub(super) engine: Engine,
    job: &'a Job<'a>,
    recipe: &'a ImageRecipe,
    dockerfile: Dockerfile,
    context: PathBuf,
    /// Variables that the group has for builds.
    variables: BTreeMap<String, String>,
}

/// Returns the real place of a path in the project, unless it is missing or a link leads out.
fn inside(checkout: &Path, path: &Path) -> Option<PathBuf> {
    let checkout = checkout.canonicalize().ok()?;
    checkout.join(path).canonicalize().ok().filter(|it| it.starts_with(&checkout))
}

impl<'a> ImageBuild<'a> {
    /// Checks a build before it begins.
    pub(super) fn of(
        caller: &Caller,
        job: &'a Job<'a>,
        recipe: &'a ImageRecipe,
    ) -> Result<Self, Failed> {
        let (group, name) = (job.group, &recipe.dockerfile);
        let config = config_here(&caller.data_dir);
        let Some(engine) = config.as_ref().and_then(|it| it.builds.get(group).copied()) else {
            let running =
                config.and_then(|it| Some(it.groups.get(group)?.container.as_ref()?.engine));
            let engine = running.unwrap_or(Engine::Docker);
            return Err(Failed::refused(format!(
                "this server does not allow builds of a Dockerfile for {group}. To allow them: baton group create {group} --kind {engine}. Or \
                 add the line {group} = \"{engine}\" under [builds] in its node.toml"
            )));
        };
        engine
            .obstacle()
            .map_or_else(|| engine.program().map(drop), Err)
            .map_err(Failed::refused)?;
        let lacks = |key: &str, path: &SafePath| {
            Failed::refused(format!(
                "the project has no {path}, which build.{key} in its baton.toml names. A build gets no file that git ignores"
            ))
        };
        let path = inside(job.checkout, name.as_ref()).filter(|it| it.is_file());
        let dockerfile = Dockerfile::read(&path.ok_or_else(|| lacks("dockerfile", name))?);
        let dockerfile = dockerfile.map_err(|why| Failed::refused(format!("{name}: {why}")))?;
        let context = match &recipe.context {
            Some(path) => inside(job.checkout, path.as_ref())
                .filter(|it| it.is_dir())
                .ok_or_else(|| lacks("context", path))?,
            None => job.checkout.to_owned(),
        };
        if let Some(option) = dockerfile.privileges.first() {
            return Err(Failed::refused(format!(
                "{name} has RUN {option}, and a build gets no network, device or privilege of the server. Remove that option, or build the \
                 image elsewhere: baton deploy --image"
            )));
        }
        let stages = dockerfile.names();
        if let Some(target) =
            recipe.target.as_ref().filter(|it| !stages.contains(&it.to_lowercase().as_str()))
        {
            return Err(Failed::refused(format!(
                "{name} has no stage {target}, which build.target names. Its stages: {}",
                stages.join(", ")
            )));
        }
        let variables = job.values()?;
        if let Some((name, _)) =
            recipe.args.iter().find(|(name, it)| it.is_none() && !variables.contains_key(*name))
        {
            return Err(Failed::refused(format!(
                "build.args names {name}, and builds for {group} get no such variable: baton env set {name} -g {group} --build"
            )));
        }
        Ok(Self { engine, job, recipe, dockerfile, context, variables })
    }

    /// Builds the image, and returns the files of its release. `keys` stand for the values of the variables.
    pub(super) async fn run(
        &self,
        caller: &Caller,
        keys: &BTreeMap<String, KeyId>,
        definition: &str,
    ) -> Result<Temporary, Failed> {
        let Self { engine, job, .. } = *self;
        self.mismatches().iter().for_each(|it| caller.console.warn(&format!("warning: {it}")));
        if engine == Engine::Docker {
            let version = engine
                .ask(&["version", "--format={{.Server.Version}}"])
                .await
                .map_err(Failed::error)?;
            if version
                .split('.')
                .next()
                .and_then(|it| it.parse::<u32>().ok())
                .is_some_and(|it| it < DOCKER_WITH_LIMITS)
            {
                caller.tell(|| format!(
                    "note: Docker {version} cannot limit the memory or the CPU of a build. Docker {DOCKER_WITH_LIMITS} and podman can, and --builder of baton group create moves builds to another server"
                ));
            }
        }
        let mut layers = Layers::open(engine, job.group, job.is_clean).await?;
        // Engines allow fewer names than baton.
        let tag = format!("baton-build:{}", blake3::hash(job.group.as_str().as_bytes()).to_hex());
        let mut words = Vec::from_iter(SCRIPT.map(str::to_owned));
        words.push(engine.program().map_err(Failed::error)?.display().to_string());
        let options = self
            .options(keys, &layers)
            .map_err(|it| Failed::error(format!("the files for {engine}: {it}")))?;
        words.extend(
            options.into_iter().chain([format!("--tag={tag}"), self.context.display().to_string()]),
        );
        let mut settings = Vec::from_iter(SETTINGS.map(str::to_owned));
        settings.push(format!("Environment=TMPDIR={}", layers.scratch().display()));
        if !job.has_logins {
            settings.extend(without_logins(&handed_to_engine(job.group)).map_err(Failed::error)?);
        }
        if job.is_clean {
            self.pull_bases(caller, &settings).await?;
        }
        let built = unit::run(caller, job, &settings, &words, |line| layers.follow(line)).await;
        let place = match built {
            Ok(()) => self.save(&tag, definition).await,
            Err(failed) => Err(self.with_advice(failed)),
        };
        if job.is_clean && place.is_ok() {
            layers.store_generation()?;
        }
        if let Err(why) = layers.close(&tag, place.is_ok()).await {
            caller.console.warn(&format!("warning: old layers of builds stay in {engine}: {why}"));
        }
        place
    }

    /// Fetches the base images again. The engines' own `--pull` would refuse a base that was made on this server.
    async fn pull_bases(&self, caller: &Caller, settings: &[String]) -> Result<(), Failed> {
        let program = self.engine.program().map_err(Failed::error)?.display().to_string();
        let arguments = self.recipe.args.iter().filter_map(|(name, value)| {
            Some((name.clone(), value.as_ref().or(self.variables.get(name))?.clone()))
        });
        for image in self.dockerfile.images(&arguments.collect_map()) {
            // The build itself fetches an image that the engine lacks.
            let format = "--format={{range .RepoDigests}}{{println .}}{{end}}";
            let Ok(origins) = self.engine.ask(&["image", "inspect", format, "--", &image]).await
            else {
                continue;
            };
            if origins.split_whitespace().all(|origin| origin.starts_with("localhost/")) {
                caller.console.warn(&format!("warning: the image {image} comes from no registry, so a new server would lack it"));
                continue;
            }
            // With the prefix, podman takes no name for a path on this server.
            let name = match self.engine {
                Engine::Docker => image.clone(),
                Engine::Podman => format!("docker://{image}"),
            };
            let words = SCRIPT.into_iter().chain([&program, "pull", "--", &name]);
            let words = Vec::from_iter(words.map(str::to_owned));
            if unit::run(caller, self.job, settings, &words, |_| {}).await.is_err() {
                caller.console.warn(&format!("warning: the image {image} cannot be fetched, so this build takes the copy on this server, which may be old"));
                // The build needs the name of the unit. This fails if systemd has dropped it already.
                let _ = systemctl(&["reset-failed", &unit_of(self.job.group)]);
            }
        }
        Ok(())
    }

    /// Names the variables that do not arrive where the Dockerfile or the person expects them.
    fn mismatches(&self) -> Vec<String> {
        let (file, group, secrets) =
            (&self.recipe.dockerfile, self.job.group, self.dockerfile.secrets());
        let (args, declared) = (&self.recipe.args, &self.dockerfile.args);
        let unread = self
            .variables
            .keys()
            .filter(|it| !args.contains_key(*it) && !secrets.contains(it.as_str()));
        let unread = unread.map(|name| match declared.contains_key(name) {
            true => format!("ARG {name} of {file} does not get that variable, because the image would show it. If it is no secret, add \"{name}\" to args under [build]"),
            false => format!("{file} does not read the variable {name}. A step gets it as /run/secrets/{name} by: RUN --mount=type=secret,id={name}"),
        });
        let unset =
            secrets.iter().filter(|it| !self.variables.contains_key(**it) && !it.contains('$'));
        let unset = unset.map(|name| format!("{file} reads the secret {name}, which builds do not get: baton env set {name} -g {group} --build"));
        let is_of_engine =
            |name: &str| name.starts_with("BUILDKIT_") || name.to_lowercase().ends_with("_proxy");
        let undeclared = args.keys().filter(|it| !declared.contains_key(*it) && !is_of_engine(it));
        unread
            .chain(unset)
            .chain(
                undeclared.map(|name| format!("build.args has {name}, and {file} has no such ARG")),
            )
            .collect()
    }

    /// Writes the files that the engine reads, and returns its options. The guard deletes them.
    fn options(&self, keys: &BTreeMap<String, KeyId>, layers: &Layers) -> io::Result<Vec<String>> {
        let Self { engine, job, recipe, .. } = *self;
        let directory = handed_to_engine(job.group);
        // A killed guard may have left it.
        let _ = baton_files::remove::tree(&directory);
        Access::Private.directory(directory.parent().unwrap_or(&directory))?;
        let [files, secrets] = ["files", "secrets"].map(|it| directory.join(it));
        [&directory, &files, &secrets]
            .into_iter()
            .try_for_each(|it| Access::Private.new_directory(it))?;
        let put = |path: PathBuf, text: &str| {
            Access::Private.write(&path, text).map(|()| path.display().to_string())
        };
        // These keys are random, so the image's history allows no guess of a value.
        let mark =
            format!("baton-{:.16}", blake3::hash(&serde_json::to_vec(keys)?).to_hex().as_str());
        let dockerfile = put(
            files.join("Dockerfile"),
            &self.dockerfile.marked(&mark, &layers.first_instruction()),
        )?;
        let ignored = put(files.join("Dockerfile.dockerignore"), &self.ignored()?)?;
        let mut words = match engine {
            Engine::Docker => vec!["build".to_owned(), "--progress=plain".to_owned()],
            Engine::Podman => [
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
                format!("--ignorefile={ignored}"),
                format!("--signature-policy={}", put(files.join("policy.json"), &policy()?)?),
            ])
            .collect(),
        };
        words.extend([
            format!("--file={dockerfile}"),
            format!("--cgroup-parent=/system.slice/{}/steps", unit_of(job.group)),
        ]);
        words.extend(job.is_clean.then(|| "--no-cache".to_owned()));
        words.extend(recipe.target.iter().map(|it| format!("--target={}", it.to_lowercase())));
        for (name, value) in &self.variables {
            words.push(format!("--secret=id={name},src={}", put(secrets.join(name), value)?));
        }
        let known = [("BATON_VERSION", Some(job.version.as_str())), ("BATON_COMMIT", job.commit)];
        let known = known.into_iter().filter(|(name, _)| self.dockerfile.args.contains_key(*name));
        let listed = recipe.args.iter().map(|(name, it)| {
            (name.as_str(), it.as_ref().or(self.variables.get(name)).map(String::as_str))
        });
        words.extend(
            known
                .chain(listed)
                .filter_map(|(name, value)| Some(format!("--build-arg={name}={}", value?))),
        );
        // This comes last, so that no project can name the directories that another group keeps between builds.
        let own_caches =
            format!("--build-arg=BUILDKIT_CACHE_MOUNT_NS=baton-{}", layers.generation());
        words.extend((engine == Engine::Docker).then_some(own_caches));
        Ok(words)
    }

    /// Returns the patterns of the files that stay out of the context, by Docker's order and then podman's.
    fn ignored(&self) -> io::Result<String> {
        let own = PathBuf::from(format!("{}.dockerignore", self.recipe.dockerfile));
        let paths =
            [own, self.context.join(".dockerignore"), self.context.join(".containerignore")];
        let found =
            paths.iter().filter_map(|it| inside(self.job.checkout, it)).find(|it| it.is_file());
        found.map_or(Ok(String::new()), |it| saved::read(&it, FILE_BYTES_MAX))
    }

    async fn save(&self, tag: &str, definition: &str) -> Result<Temporary, Failed> {
        let place = temporary_directory()?;
        Access::Public.write(place.path().join(SERVICE_FILE), definition).map_err(Failed::error)?;
        baton_source::image::add(tag, Some(self.engine), place.path()).await?;
        Ok(place)
    }

    /// Adds the remedy to a failure that comes from the engine, and not from the project.
    fn with_advice(&self, mut failed: Failed) -> Failed {
        let (said, file, group) =
            (failed.message.to_lowercase(), &self.recipe.dockerfile, self.job.group);
        let is_syntax = |line: &str| {
            let is_of_engine = line.contains("dockerfile parse error")
                || line.starts_with("error: building at step");
            is_of_engine && UNKNOWN_SYNTAX.iter().any(|it| line.contains(it))
        };
        let advice = match self.engine {
            Engine::Docker if said.contains("buildx component is missing") => {
                "This Docker lacks BuildKit. On this server: apt install docker-buildx, or docker-buildx-plugin from Docker's own packages".to_owned()
            }
            Engine::Docker if said.lines().any(is_syntax) => format!(
                "Unless that is a slip, this Docker is too old for the syntax of {file}. With the first line `# syntax=docker/dockerfile:1`, it \
                 fetches a newer one. Or install docker-ce and docker-buildx-plugin from Docker's own packages"
            ),
            Engine::Podman if said.lines().any(is_syntax) => format!(
                "Unless that is a slip, this podman lacks BuildKit's syntax of {file}. Install a newer podman. Or install docker-ce and \
                 docker-buildx-plugin, and write {group} = \"docker\" under [builds] in node.toml: podman still runs the image"
            ),
            Engine::Podman if said.contains("short-name") => format!("podman needs the whole name of an image in {file}, such as docker.io/oven/bun"),
            _ => return failed,
        };
        failed.message = format!("{}\n{advice}", failed.message);
        failed
    }
}

/// Makes a home in `directory`, and returns the settings with which an engine finds no login to a registry.
fn without_logins(directory: &Path) -> io::Result<[String; 2]> {
    let home = directory.join("home");
    let logins = home.join("auth.json");
    Access::Private.new_directory(&home).and_then(|()| Access::Private.write(&logins, "{}"))?;
    Ok([("HOME", home), ("REGISTRY_AUTH_FILE", logins)]
        .map(|(name, path)| format!("Environment={name}={}", path.display())))
}

/// Returns the policy of the server, without the images that lie in its files.
fn policy() -> io::Result<String> {
    let text = saved::read(Path::new(POLICY), FILE_BYTES_MAX)
        .map_err(|it| io::Error::other(format!("{POLICY}: {it}")))?;
    let mut policy: BTreeMap<String, Value> = serde_json::from_str(&text)?;
    if let Some(transports) =
        policy.entry("transports".to_owned()).or_insert_with(|| json!({})).as_object_mut()
    {
        transports
            .extend(FILE_TRANSPORTS.map(|it| (it.to_owned(), json!({"": [{"type": "reject"}]}))));
    }
    Ok(serde_json::to_string(&policy)?)
}
