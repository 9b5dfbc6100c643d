//! The facts by which a plan decides whether a release can run on this server. The plan collects
//! them from every server before any service is stopped.

use std::fs;
use std::path::{Path, PathBuf};

use crate::isolation;
use baton_base::id::GroupName;
use baton_base::slot::Slot;
use baton_spec::database::DatabaseAddress;
use baton_spec::service::ServiceSpec;
use serde::{Deserialize, Serialize};

use super::container::volumes;
use super::directory::{GroupDirectory, persist};
use super::env_files::{EnvFile, EnvFileConsumer, is_valid_name};
use super::requirements::{detection, missing::supported_architectures};
use super::settings_support::{LocalGroupSettings, ReleaseFeatures};
use super::systemd::environment::{FILE_COPY_EXTENSION, OUTPUT_COPY_EXTENSION, last_output_path};
use super::systemd::{self, drop_in, unit_file};
use baton_api::health::{VariablesProblem, VariablesSeverity};
use baton_api::requirements::ReleaseRequirements;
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
    /// The server's local settings for the group.
    #[serde(rename = "own")]
    pub local_settings: Option<LocalGroupSettings>,
    /// Paths outside of `persist` that hold data of the service.
    #[serde(rename = "data")]
    pub data_outside_persist: Vec<PathBuf>,
    /// CPU architectures of the images that can run here, the native one first. Empty if unknown.
    #[serde(rename = "processors")]
    pub architectures: Vec<String>,
    /// Whether baton generates the unit, so that the variables of a release pass through systemd.
    #[serde(rename = "has_written_unit")]
    pub has_generated_unit: bool,
    /// Why the group's container engine cannot run any release.
    #[serde(rename = "engine_obstacle")]
    pub engine_blocker: Option<String>,
    /// Paths of the group's `persist` that this server does not keep, because its `node.toml` does
    /// not list them.
    #[serde(rename = "unkept")]
    pub ignored_persist_paths: Vec<PathBuf>,
    /// Paths of the group's `persist`, if the server runs images.
    #[serde(rename = "kept_in_containers")]
    pub container_persist_paths: Vec<PathBuf>,
    /// Container paths at which the server mounts something.
    #[serde(rename = "mounted")]
    pub mount_points: Vec<PathBuf>,
    /// Set if the group's variables name a SQLite database.
    pub database_file: Option<DatabaseFile>,
    /// Whether a path of `persist` has data here.
    pub has_persisted_data: bool,
    /// Why the group's data cannot be closed to other users.
    pub isolation_blocker: Option<String>,
    pub ports: crate::ports::PortFacts,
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
    pub architecture: Option<String>,
    /// Variable whose name systemd would drop.
    pub invalid_variable: Option<String>,
    /// Whether the release is an image; `None` if that is not known.
    pub is_image: Option<bool>,
    /// Settings that the release can use; `None` if that is not known.
    pub features: Option<ReleaseFeatures>,
    /// Each `VOLUME` of the image.
    pub volumes: Vec<PathBuf>,
    /// Requirements that each server checks itself.
    pub host_requirements: ReleaseRequirements,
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
            isolation_blocker: settings.and_then(|it| {
                isolation::blocker(group, it).or_else(|| isolation::unwritable_storage(group, it))
            }),
            has_persisted_data: settings.is_some_and(|GroupConfig { unit, .. }| {
                let local_files = GroupDirectory::new(&unit.directory, &unit.persist).local_files();
                unit.persist
                    .iter()
                    .any(|path| crate::shared_storage::has_user_data(&local_files.join(path)))
            }),
            ports: Default::default(),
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
