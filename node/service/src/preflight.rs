//! Preflight checks: whether a release can run on this server. A plan collects the facts from every
//! server before any service is stopped.

use std::fs;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_base::level::Level;
use baton_rollout::slot::Slot;
use baton_spec::database::DatabaseAddress;
use baton_spec::service::ServiceSpec;
use serde::{Deserialize, Serialize};

use super::container::volumes;
use super::directory::persist;
use super::env_files::{EnvFile, EnvFileConsumer, is_valid_name};
use super::requirements::{detection, missing::supported_architectures};
use super::settings_support::{LocalGroupSettings, ReleaseFeatures};
use super::systemd::environment::{FILE_COPY_EXTENSION, OUTPUT_COPY_EXTENSION, last_output_path};
use super::systemd::{self, drop_in, unit_file};
use baton_api::fix::Fix;
use baton_api::health::{VariablesProblem, VariablesSeverity};
use baton_api::requirements::ReleaseRequirements;
use baton_api::shell::suggest;
use baton_api::text::list_paths;
use baton_files::engine::ContainerEngine;
use baton_files::image;
use baton_files::paths::current_link;
use baton_host::config::{Config, GroupConfig};

/// Facts about one group on one server.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PreflightFacts {
    /// Problems in the env files.
    #[serde(rename = "variables")]
    pub variable_problems: Vec<VariablesProblem>,
    /// The server's local settings for the group; `None` from an older daemon.
    #[serde(rename = "own")]
    pub local_settings: Option<LocalGroupSettings>,
    /// Paths outside of `persist` that hold data of the service.
    #[serde(rename = "data")]
    pub data_outside_persist: Vec<PathBuf>,
    /// CPU architectures of the images that can run here, the native one first. Empty if unknown.
    #[serde(rename = "processors")]
    architectures: Vec<String>,
    /// Whether baton generates the unit, so that the variables of a release pass through systemd.
    #[serde(rename = "has_written_unit")]
    has_generated_unit: bool,
    /// Why the group's container engine cannot run any release.
    #[serde(rename = "engine_obstacle")]
    engine_blocker: Option<String>,
    /// Paths of the group's `persist` that this server does not keep, because its `node.toml` does
    /// not list them.
    #[serde(rename = "unkept")]
    ignored_persist_paths: Vec<PathBuf>,
    /// Paths of the group's `persist`, if the server runs images.
    #[serde(rename = "kept_in_containers")]
    container_persist_paths: Vec<PathBuf>,
    /// Container paths at which the server mounts something.
    #[serde(rename = "mounted")]
    mount_points: Vec<PathBuf>,
    /// Set if the group's variables name a SQLite database.
    pub database_file: Option<DatabaseFile>,
}

/// What a server tells of a SQLite database. Its path is part of a secret, and stays on the server.
#[derive(Debug, Serialize, Deserialize)]
pub struct DatabaseFile {
    pub variable: String,
    /// Whether the file is known to lie outside of the paths that outlast a release.
    pub is_unkept: bool,
}

impl DatabaseFile {
    fn detect(
        settings: &GroupConfig,
        (variable, address): (String, DatabaseAddress),
    ) -> Option<Self> {
        let DatabaseAddress::File(path) = address else { return None };
        let is_unkept = path.is_some_and(|path| match (&settings.container, Path::new(&path)) {
            // Only the image knows its working directory and its own volumes.
            (Some(_), _) => false,
            (None, path) => {
                let path = path.strip_prefix(&settings.unit.directory).unwrap_or(path);
                // Prisma takes the path from the directory of its schema, and a workspace from the member.
                let is_kept = |kept: &PathBuf| path.starts_with(kept) || kept.ends_with(path);
                path.is_relative() && !persist::paths(&settings.unit).iter().any(is_kept)
            }
        });
        Some(Self { variable, is_unkept: is_unkept && !settings.unit.is_adopted() })
    }
}

/// What a release requires of its servers.
#[derive(Debug, Default)]
pub struct PreflightRequirements {
    architecture: Option<String>,
    /// Variable whose name systemd would drop.
    invalid_variable: Option<String>,
    /// Whether the release is an image; `None` if that is not known.
    is_image: Option<bool>,
    /// Settings that the release can use; `None` if that is not known.
    pub features: Option<ReleaseFeatures>,
    /// Each `VOLUME` of the image.
    pub volumes: Vec<PathBuf>,
    /// Requirements that each server checks itself.
    pub host_requirements: ReleaseRequirements,
    /// Whether the group rolls back to the release. Nothing may block a rollback.
    pub is_rollback: bool,
}

impl PreflightRequirements {
    /// Returns the requirements of the release whose files are in `tree`. Does blocking I/O.
    pub fn for_release(spec: &ServiceSpec, tree: &Path) -> Self {
        if let Some(container) = &spec.container {
            let mut volumes =
                Vec::from_iter(image::ImageSettings::load(tree).unwrap_or_default().volumes());
            volumes.retain(|volume| {
                !volumes::mount_points_in_args(&container.arguments).contains(volume)
            });
            return Self {
                architecture: image::cpu_architecture(tree),
                is_image: Some(true),
                features: Some(ReleaseFeatures::from_spec(spec)),
                volumes,
                ..Self::default()
            };
        }
        let mut names =
            [&spec.run].into_iter().chain(spec.workers.values()).flat_map(|run| run.env.keys());
        Self {
            invalid_variable: names.find(|name| !is_valid_name(name)).cloned(),
            is_image: Some(false),
            host_requirements: detection::for_release(spec, tree),
            features: Some(ReleaseFeatures::from_spec(spec)),
            ..Self::default()
        }
    }
}

impl PreflightFacts {
    /// Does blocking I/O.
    pub fn env_file_problems(config: &Config, group: &GroupName) -> Vec<VariablesProblem> {
        let is_new = !current_link(&config.data_dir, group).exists();
        config
            .groups
            .get(group)
            .map(|settings| check_env_files(settings, is_new))
            .unwrap_or_default()
    }

    /// Inspects this server. `database` comes from the group's variables. Does blocking I/O.
    pub fn detect(
        config: &Config,
        group: &GroupName,
        database: Option<(String, DatabaseAddress)>,
    ) -> Self {
        let settings = config.groups.get(group);
        Self {
            database_file: settings
                .zip(database)
                .and_then(|(settings, it)| DatabaseFile::detect(settings, it)),
            variable_problems: Self::env_file_problems(config, group),
            local_settings: settings.map(|group_config| {
                LocalGroupSettings::detect(group, group_config, config.sources.display_keys(group))
            }),
            architectures: supported_architectures(),
            data_outside_persist: settings
                .map(|settings| super::user_data::outside_persist(group, settings))
                .unwrap_or_default(),
            ignored_persist_paths: settings
                .map(GroupConfig::ignored_persist_paths)
                .unwrap_or_default(),
            container_persist_paths: settings
                .filter(|it| it.container.is_some())
                .map(|it| it.mesh_persist_paths.clone())
                .unwrap_or_default(),
            mount_points: settings
                .and_then(|it| it.container.as_ref())
                .map(volumes::configured_mount_points)
                .unwrap_or_default(),
            engine_blocker: settings.and_then(|it| it.container.as_ref()?.engine.blocker()),
            has_generated_unit: systemd::runs_this_process()
                && !settings.is_some_and(|it| it.unit.is_adopted()),
        }
    }

    /// Describes the data that an admin expects to survive a deployment, but that this server would
    /// not keep.
    pub fn data_loss_warning(
        &self,
        requirements: &PreflightRequirements,
        group: &str,
        level: Level,
    ) -> Option<String> {
        let volumes = requirements.volumes.iter().filter(|it| !self.mount_points.contains(it));
        let container_paths = Vec::from_iter(volumes.chain(&self.container_persist_paths).cloned());
        let files = Vec::from_iter(
            self.container_persist_paths.iter().filter(|it| volumes::looks_like_file(it)).cloned(),
        );
        // `level` is the mesh's feature level. From level 5 on, baton keeps a container's data in
        // volumes.
        if !self.ignored_persist_paths.is_empty() {
            Some(format!(
                "persist has no effect for {}, because node.toml there has a `directory` of its own. To consent, add these paths to `persist` \
                 under [groups.{group}] in that file, and run there: {}",
                list_paths(&self.ignored_persist_paths),
                suggest(Fix::reload_config())
            ))
        } else if requirements.is_image == Some(false) && !self.container_persist_paths.is_empty() {
            Some(format!(
                "persist keeps {} only for images, because node.toml there has [groups.{group}.container], and this release is no image",
                list_paths(&self.container_persist_paths)
            ))
        } else if level >= Level::FIFTH && requirements.is_image.is_none() && !files.is_empty() {
            Some(format!(
                "a container keeps only directories, and {} counts as a file unless the image has such a directory. Each start would \
                 lose it, so move that data into a path of persist without an ending",
                list_paths(&files)
            ))
        } else {
            (level < Level::FIFTH && !container_paths.is_empty()).then(|| {
                format!(
                    "each start of the container loses the data at {}. baton keeps it once the features of baton 0.5 (level 5) are turned on: {}",
                    list_paths(&container_paths),
                    suggest(Fix::raise_level())
                )
            })
        }
    }

    /// Returns why a release would fail here.
    pub fn blocker(&self, requirements: &PreflightRequirements) -> Option<String> {
        if let Some((image_architecture, native_architecture)) =
            requirements.architecture.as_ref().zip(self.architectures.first())
            && !self.architectures.contains(image_architecture)
        {
            return Some(format!(
                "the image is for {image_architecture}, and the CPU is {native_architecture}. Build it with --platform linux/{native_architecture}"
            ));
        }
        if requirements.features.as_ref().is_some_and(|it| !it.is_files)
            && self.local_settings.as_ref().is_some_and(LocalGroupSettings::is_site)
        {
            return Some(
                "nginx has the group's port, to serve releases with [files], and this one has a process. Give it a group of its own".to_owned(),
            );
        }
        if let Some(name) =
            requirements.invalid_variable.as_ref().filter(|_| self.has_generated_unit)
        {
            return Some(format!(
                "systemd would drop the variable {} of baton.toml. Use a name of letters, digits and _, with no digit first. Spring, for \
                 example, reads SERVER_PORT as server.port, and .NET reads A__B as A:B",
                name.escape_debug()
            ));
        }
        let fatal_problem =
            self.variable_problems.iter().find(|it| it.gravity == VariablesSeverity::Fatal);
        self.engine_blocker.clone().or_else(|| fatal_problem.map(|it| it.text.clone()))
    }
}

fn check_env_files(group: &GroupConfig, is_new: bool) -> Vec<VariablesProblem> {
    let consumer = match group.container.as_ref().map(|it| it.engine) {
        None => EnvFileConsumer::Systemd,
        Some(ContainerEngine::Docker) => EnvFileConsumer::Docker,
        Some(ContainerEngine::Podman) => EnvFileConsumer::Podman,
    };
    let units = Slot::BOTH.map(|slot| group.slot_unit(slot));
    let unit_files = units
        .iter()
        .map(|unit| if unit.is_adopted() { drop_in::path(unit) } else { unit_file::path(unit) });
    let unit_text: String = unit_files.filter_map(|file| fs::read_to_string(file).ok()).collect();
    // A group of files has no unit for its service.
    let strips_exports_for =
        |copy_extension| unit_text.contains(copy_extension) || (unit_text.is_empty() && !is_new);
    let mut problems = Vec::new();
    if let Some(path) = &group.unit.environment.file {
        problems.extend(
            EnvFile {
                path,
                title: &path.to_string_lossy(),
                consumer,
                strips_exports: strips_exports_for(FILE_COPY_EXTENSION),
            }
            .problems(),
        );
    }
    let outputs =
        units.iter().filter(|unit| !unit.environment.command.is_empty()).map(last_output_path);
    if let Some(path) = &outputs
        .max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok())
        .filter(|file| file.exists())
    {
        let source = EnvFile {
            path,
            title: "the last output of env_command",
            consumer,
            strips_exports: strips_exports_for(OUTPUT_COPY_EXTENSION),
        };
        // The command's next output may be valid, and only a start would show that. So the problem
        // is never fatal.
        problems.extend(source.problems().into_iter().map(|problem| VariablesProblem {
            gravity: problem.gravity.max(VariablesSeverity::Lost),
            ..problem
        }));
    }
    problems
}
