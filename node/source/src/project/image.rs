//! Choice of the Dockerfile that a project has for production, with its context and its stage.

use std::cmp::Reverse;

use ignore::WalkBuilder;
use regex_lite::Regex;

use super::declared::{BACKING, Build, Declared, has_word, joined};
use super::files::Project;
use crate::dockerfile::{Dockerfile, Stage};

/// Words in the path of a Dockerfile, or in the name of a stage.
pub(super) const PRODUCTION: [&str; 2] = ["prod", "production"];
pub(super) const DEVELOPMENT: [&str; 19] = [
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
pub(super) const PROXIES: [&str; 6] = ["nginx", "caddy", "traefik", "haproxy", "proxy", "httpd"];

/// Names of the stage that is meant to run.
const FINAL: [&str; 6] = ["production", "prod", "release", "runner", "runtime", "final"];

/// Endings of files that only are about a Dockerfile.
const OTHER_ENDINGS: [&str; 8] =
    ["dockerignore", "md", "j2", "in", "tt", "erb", "tmpl", "template"];

/// Depth of the search, the entries that it sees, and the Dockerfiles that it reads.
const DEPTH_MAX: usize = 4;
const ENTRIES_MAX: usize = 100_000;
const FILES_MAX: usize = 50;

/// Dockerfile of a project.
pub(super) struct Candidate {
    pub build: Build,
    pub dockerfile: Dockerfile,
    pub stage: Stage,
    pub fitness: Fitness,
    /// Whether a file of the project names it for production.
    is_declared: bool,
}

/// Use of a Dockerfile for production. Each text continues its path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Fit,
    /// The file is better than no proposal.
    Doubtful(String),
    Unfit(String),
}

/// Returns whether a command runs a server for development, or only keeps a container alive.
pub(super) fn is_development_server(command: &str) -> bool {
    let pattern = r"\b(?:runserver\w*|nodemon|(?:npm|pnpm|yarn|bun|next|nuxt|vite|fastapi)(?: run)? (?:start:)?dev|ng serve|sleep infinity)\b|--reload\b|--watch\b|bin/dev\b|tail -f /dev/null";
    Regex::new(pattern).is_ok_and(|it| it.is_match(command))
}

fn starts_service(stage: &Stage) -> bool {
    let servers = [&PROXIES[..], &["php", "wordpress", "tomcat"]].concat();
    stage.command.is_some()
        || stage.entrypoint.is_some()
        || !stage.ports.is_empty()
        || has_word(&stage.base, &servers)
}

fn is_for_development(stage: &Stage) -> bool {
    let is_set = |name: &str| stage.env.get(name).is_some_and(|it| it == "development");
    stage.name.as_ref().is_some_and(|it| has_word(it, &DEVELOPMENT))
        || stage.command.iter().chain(&stage.entrypoint).any(|it| is_development_server(it))
        || ["NODE_ENV", "RAILS_ENV", "FLASK_ENV"].into_iter().any(is_set)
}

/// Returns the paths of the project's Dockerfiles, the topmost first.
pub(super) fn find(project: &Project) -> Vec<String> {
    let mut walk = WalkBuilder::new(&project.0);
    walk.max_depth(Some(DEPTH_MAX))
        .hidden(false)
        .parents(false)
        .require_git(false)
        .git_global(false);
    walk.filter_entry(|it| {
        !matches!(
            it.file_name().to_str(),
            Some(".git" | ".github" | "node_modules" | "vendor" | "venv" | ".venv")
        )
    });
    let paths = walk.build().flatten().take(ENTRIES_MAX).filter_map(|entry| {
        let name = entry.file_name().to_str()?;
        let is_one = has_word(name, &["Dockerfile", "Containerfile"])
            && !OTHER_ENDINGS.contains(&name.rsplit('.').next()?);
        let path = entry.path().strip_prefix(&project.0).ok()?.to_str()?;
        (is_one && entry.path().is_file() && !path.contains(char::is_control))
            .then(|| (entry.depth(), path.to_owned()))
    });
    let mut paths = Vec::from_iter(paths);
    paths.sort();
    paths.into_iter().map(|(_, path)| path).take(FILES_MAX).collect()
}

impl Candidate {
    /// Reads a Dockerfile, with what the project declares about its build.
    pub(super) fn of(project: &Project, path: &str, declared: &[Declared]) -> Result<Self, String> {
        let dockerfile = Dockerfile::read(&project.0.join(path))?;
        let named = declared.iter().filter_map(|it| {
            Some((it.build.clone().filter(|it| it.dockerfile == path)?, it.is_for_development))
        });
        let (mut build, is_declared) =
            match named.min_by_key(|(_, is_for_development)| *is_for_development) {
                Some((build, false)) => (build, true),
                other => (
                    Build {
                        dockerfile: path.to_owned(),
                        context: other.and_then(|it| it.0.context),
                        ..Build::default()
                    },
                    false,
                ),
            };
        build.target.take_if(|it| dockerfile.stage(Some(it)).is_none());
        if build.target.is_none() {
            // A stage for development or for tests often comes last.
            let last =
                dockerfile.stage(None).filter(|it| !is_for_development(it) && starts_service(it));
            let names = if last.is_some() { &FINAL[..2] } else { &FINAL };
            let meant = names.iter().find_map(|it| dockerfile.stage(Some(it))?.name.clone());
            let is_used = |it: &String| {
                last.is_some_and(|last| {
                    last.name
                        .as_ref()
                        .is_none_or(|name| name == it || FINAL.contains(&name.as_str()))
                })
            };
            build.target = meant.filter(|it| !is_used(it));
        }
        let stage = dockerfile.stage(build.target.as_deref()).cloned().unwrap_or_default();
        let lacking = |context: &str| {
            Vec::from_iter(stage.sources.iter().filter(|it| !project.has_source(context, it)))
        };
        // With `COPY . .` alone, the directory of the Dockerfile is the context only if it is that of an application.
        let ancestors =
            Vec::from_iter(path.match_indices('/').filter_map(|(at, _)| path.get(..at)));
        let contexts = [""].into_iter().chain(ancestors).map(|it| {
            (
                lacking(it).len(),
                !project.has_application(it),
                Reverse(it.len() * usize::from(project.has_application(it))),
                it,
            )
        });
        let context = build
            .context
            .take()
            .unwrap_or_else(|| contexts.min().map(|it| it.3.to_owned()).unwrap_or_default());
        let image = stage.base.rsplit('/').next().unwrap_or_default();
        let fitness = match lacking(&context).first() {
            _ if has_word(path, &DEVELOPMENT) || is_for_development(&stage) => {
                Fitness::Unfit("is for development".to_owned())
            }
            _ if has_word(image, &BACKING)
                || (path.contains('/') && has_word(path, &[&BACKING[..], &PROXIES].concat())) =>
            {
                Fitness::Unfit("is for another service".to_owned())
            }
            Some(source) => Fitness::Doubtful(format!("copies {source}, which git does not have")),
            None if stage.sources.is_empty() => {
                Fitness::Doubtful("copies nothing of the project".to_owned())
            }
            None if !starts_service(&stage) => Fitness::Doubtful("starts no service".to_owned()),
            None => Fitness::Fit,
        };
        build.context = joined("", &context).filter(|it| !it.is_empty());
        Ok(Self { build, dockerfile, stage, fitness, is_declared })
    }

    /// Returns a key by which the best candidate is the least.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let path = &self.build.dockerfile;
        let is_plain = matches!(path.rsplit('/').next(), Some("Dockerfile" | "Containerfile"))
            || has_word(path, &["default"]);
        let merits = [
            self.is_declared,
            has_word(path, &PRODUCTION),
            !path.contains('/'),
            !self.stage.ports.is_empty(),
            is_plain,
        ];
        let class = (matches!(self.fitness, Fitness::Unfit(_)), self.fitness != Fitness::Fit);
        (class, Reverse(merits))
    }
}
