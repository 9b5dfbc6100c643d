//! Finds a project's Dockerfiles, and ranks them to choose the one for production, with its build
//! context and target stage.

use std::cmp::Reverse;

use ignore::WalkBuilder;
use regex_lite::Regex;

use super::declarations::{BACKING_SERVICES, Declarations, DeclaredBuild, has_word, join_paths};
use super::files::Project;
use crate::dockerfile::{BuildStage, Dockerfile};

/// Words that reveal the purpose of a Dockerfile in its path, or of a stage in its name.
pub(super) const PRODUCTION_WORDS: [&str; 2] = ["prod", "production"];
pub(super) const DEVELOPMENT_WORDS: [&str; 19] = [
    "dev",
    "develop",
    "development",
    "devcontainer",
    "gitpod",
    "local",
    "debug",
    "test",
    "tests",
    "testing",
    "e2e",
    "playwright",
    "cypress",
    "ci",
    "lint",
    "example",
    "examples",
    "fixtures",
    "docs",
];
pub(super) const PROXY_NAMES: [&str; 6] =
    ["nginx", "caddy", "traefik", "haproxy", "proxy", "httpd"];

/// Usual names of the stage that runs in production.
const FINAL_STAGE_NAMES: [&str; 6] =
    ["production", "prod", "release", "runner", "runtime", "final"];

/// Files such as `Dockerfile.md` or `Dockerfile.j2` have the name, but cannot be built.
const NON_DOCKERFILE_EXTENSIONS: [&str; 8] =
    ["dockerignore", "md", "j2", "in", "tt", "erb", "tmpl", "template"];

/// Limits of the search: its depth, the entries visited, and the Dockerfiles read.
const DEPTH_MAX: usize = 4;
const ENTRIES_MAX: usize = 100_000;
const FILES_MAX: usize = 50;

pub(super) struct DockerfileCandidate {
    pub build: DeclaredBuild,
    pub dockerfile: Dockerfile,
    pub stage: BuildStage,
    pub suitability: Suitability,
    /// Whether another file of the project, such as a Compose file, names it for production.
    is_declared: bool,
}

/// How well a Dockerfile suits production. Each reason completes a sentence that starts with the
/// file's path, such as "is for development".
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suitability {
    Suitable,
    /// Used only if no framework is detected.
    Doubtful(String),
    Unsuitable(String),
}

/// Returns whether a command runs a development server, or only keeps a container alive.
pub(super) fn is_development_server(command: &str) -> bool {
    let pattern = r"\b(?:runserver\w*|nodemon|(?:npm|pnpm|yarn|bun|next|nuxt|vite|fastapi)(?: run)? (?:start:)?dev|ng serve|sleep infinity)\b|--reload\b|--watch\b|bin/dev\b|tail -f /dev/null";
    Regex::new(pattern).is_ok_and(|it| it.is_match(command))
}

fn starts_service(stage: &BuildStage) -> bool {
    let servers = [&PROXY_NAMES[..], &["php", "wordpress", "tomcat"]].concat();
    stage.command.is_some()
        || stage.entrypoint.is_some()
        || !stage.ports.is_empty()
        || has_word(&stage.base, &servers)
}

fn is_for_development(stage: &BuildStage) -> bool {
    let is_set_to_development =
        |name: &str| stage.env.get(name).is_some_and(|it| it == "development");
    stage.name.as_ref().is_some_and(|it| has_word(it, &DEVELOPMENT_WORDS))
        || stage.command.iter().chain(&stage.entrypoint).any(|it| is_development_server(it))
        || ["NODE_ENV", "RAILS_ENV", "FLASK_ENV"].into_iter().any(is_set_to_development)
}

/// Returns the paths of the project's Dockerfiles, the shallowest first.
pub(super) fn find_dockerfiles(project: &Project) -> Vec<String> {
    let mut walk = WalkBuilder::new(&project.directory);
    walk.max_depth(Some(DEPTH_MAX))
        .hidden(false)
        .parents(false)
        .require_git(false)
        .git_global(false);
    walk.filter_entry(|entry| {
        !matches!(
            entry.file_name().to_str(),
            Some(".git" | ".github" | "node_modules" | "vendor" | "venv" | ".venv")
        )
    });
    let paths = walk.build().flatten().take(ENTRIES_MAX).filter_map(|entry| {
        let name = entry.file_name().to_str()?;
        let is_dockerfile = has_word(name, &["Dockerfile", "Containerfile"])
            && !NON_DOCKERFILE_EXTENSIONS.contains(&name.rsplit('.').next()?);
        let path = entry.path().strip_prefix(&project.directory).ok()?.to_str()?;
        (is_dockerfile && entry.path().is_file() && !path.contains(char::is_control))
            .then(|| (entry.depth(), path.to_owned()))
    });
    let mut paths = Vec::from_iter(paths);
    paths.sort();
    paths.into_iter().map(|(_, path)| path).take(FILES_MAX).collect()
}

impl DockerfileCandidate {
    /// Reads a Dockerfile, and chooses its target and context. Uses the project's declarations
    /// where they exist.
    pub(super) fn read(
        project: &Project,
        path: &str,
        declarations: &[Declarations],
    ) -> Result<Self, String> {
        let dockerfile = Dockerfile::read(&project.directory.join(path))?;
        let declared_builds = declarations.iter().filter_map(|declaration| {
            Some((
                declaration.build.clone().filter(|it| it.dockerfile == path)?,
                declaration.is_for_development,
            ))
        });
        let (mut build, is_declared) =
            match declared_builds.min_by_key(|(_, is_for_development)| *is_for_development) {
                Some((build, false)) => (build, true),
                development_build => (
                    DeclaredBuild {
                        dockerfile: path.to_owned(),
                        context: development_build.and_then(|it| it.0.context),
                        ..DeclaredBuild::default()
                    },
                    false,
                ),
            };
        build.target.take_if(|it| dockerfile.stage(Some(it)).is_none());
        if build.target.is_none() {
            // A stage for development or for tests often comes last.
            let usable_last_stage = dockerfile
                .stage(None)
                .filter(|stage| !is_for_development(stage) && starts_service(stage));
            // Only a stage named `production` or `prod` wins over a usable last stage.
            let names = if usable_last_stage.is_some() {
                &FINAL_STAGE_NAMES[..2]
            } else {
                &FINAL_STAGE_NAMES
            };
            let final_stage = names.iter().find_map(|it| dockerfile.stage(Some(it))?.name.clone());
            let can_use_last_stage = |target: &String| {
                usable_last_stage.is_some_and(|last_stage| {
                    last_stage.name.as_ref().is_none_or(|name| {
                        name == target || FINAL_STAGE_NAMES.contains(&name.as_str())
                    })
                })
            };
            build.target = final_stage.filter(|it| !can_use_last_stage(it));
        }
        let stage = dockerfile.stage(build.target.as_deref()).cloned().unwrap_or_default();
        let missing_sources = |context: &str| {
            Vec::from_iter(stage.sources.iter().filter(|it| !project.has_source(context, it)))
        };
        // `COPY . .` works in any context. Then prefer the Dockerfile's directory only if it has a
        // package manifest.
        let ancestors =
            Vec::from_iter(path.match_indices('/').filter_map(|(at, _)| path.get(..at)));
        // Sort keys: the fewest missing sources first, then a package manifest, and then the
        // deepest directory that has one.
        let contexts = [""].into_iter().chain(ancestors).map(|directory| {
            (
                missing_sources(directory).len(),
                !project.has_manifest(directory),
                Reverse(directory.len() * usize::from(project.has_manifest(directory))),
                directory,
            )
        });
        let context = build
            .context
            .take()
            .unwrap_or_else(|| contexts.min().map(|it| it.3.to_owned()).unwrap_or_default());
        let image = stage.base.rsplit('/').next().unwrap_or_default();
        let suitability = match missing_sources(&context).first() {
            _ if has_word(path, &DEVELOPMENT_WORDS) || is_for_development(&stage) => {
                Suitability::Unsuitable("is for development".to_owned())
            }
            _ if has_word(image, &BACKING_SERVICES)
                || (path.contains('/')
                    && has_word(path, &[&BACKING_SERVICES[..], &PROXY_NAMES].concat())) =>
            {
                Suitability::Unsuitable("is for another service".to_owned())
            }
            Some(source) => {
                Suitability::Doubtful(format!("copies {source}, which git does not have"))
            }
            None if stage.sources.is_empty() => {
                Suitability::Doubtful("copies nothing of the project".to_owned())
            }
            None if !starts_service(&stage) => {
                Suitability::Doubtful("starts no service".to_owned())
            }
            None => Suitability::Suitable,
        };
        build.context = join_paths("", &context).filter(|it| !it.is_empty());
        Ok(Self { build, dockerfile, stage, suitability, is_declared })
    }

    /// Returns a sort key that puts the best candidate first.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let path = &self.build.dockerfile;
        let has_default_name =
            matches!(path.rsplit('/').next(), Some("Dockerfile" | "Containerfile"))
                || has_word(path, &["default"]);
        let merits = [
            self.is_declared,
            has_word(path, &PRODUCTION_WORDS),
            !path.contains('/'),
            !self.stage.ports.is_empty(),
            has_default_name,
        ];
        let suitability_rank = (
            matches!(self.suitability, Suitability::Unsuitable(_)),
            self.suitability != Suitability::Suitable,
        );
        (suitability_rank, Reverse(merits))
    }
}
