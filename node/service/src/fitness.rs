//! Facts about this server that decide whether a release can run here. A plan asks each server for them, before any stops.

use std::fs;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_base::level::Level;
use baton_rollout::slot::Slot;
use baton_spec::service::ServiceSpec;
use serde::{Deserialize, Serialize};

use super::container::volumes;
use super::effect::{OwnSettings, Uses};
use super::needs::{demands, lacks::processors};
use super::systemd::environment::{FILE_COPY, OUTPUT_COPY, last_output};
use super::systemd::{self, drop_in, unit_file};
use super::variables::{Reader, Source, is_plain_name};
use baton_api::health::{Gravity, VariablesProblem};
use baton_api::needs::Demands;
use baton_api::text::named;
use baton_files::engine::Engine;
use baton_files::image;
use baton_files::paths::current_link;
use baton_host::config::{Config, GroupConfig};

/// Facts about one group on one server.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Fitness {
    /// Faults in the files of variables.
    pub variables: Vec<VariablesProblem>,
    /// Facts that decide over the group's settings; `None` from an older daemon.
    pub own: Option<OwnSettings>,
    /// Places outside of `persist` that hold data of the service.
    pub data: Vec<PathBuf>,
    /// Kinds of images that run here. Empty if that is not known.
    processors: Vec<String>,
    /// Whether the variables of a release pass through systemd.
    has_written_unit: bool,
    /// Reason why the engine of the group runs no release.
    engine_obstacle: Option<String>,
    /// Paths of the group's `persist` to which the server has not consented.
    unkept: Vec<PathBuf>,
    /// Paths of the group's `persist`, if the server runs images.
    kept_in_containers: Vec<PathBuf>,
    /// Places in a container at which the server mounts something.
    mounted: Vec<PathBuf>,
}

/// Demands of a release on its servers.
#[derive(Debug, Default)]
pub struct Needs {
    processor: Option<String>,
    /// Variable whose name systemd would drop.
    odd_name: Option<String>,
    /// Whether the release is an image; `None` if that is not known.
    is_image: Option<bool>,
    /// Settings that the release can use; `None` if that is not known.
    pub uses: Option<Uses>,
    /// Each `VOLUME` of the image.
    pub volumes: Vec<PathBuf>,
    /// Things that each server is asked for.
    pub demands: Demands,
    /// Whether the group returns to the release, which nothing may hold up.
    pub is_return: bool,
}

impl Needs {
    /// Returns the demands of the release with these files. Blocks.
    pub fn of(spec: &ServiceSpec, tree: &Path) -> Self {
        if let Some(container) = &spec.container {
            let mut volumes = Vec::from_iter(image::Places::of(tree).unwrap_or_default().volumes());
            volumes.retain(|it| !volumes::in_arguments(&container.arguments).contains(it));
            return Self {
                processor: image::processor(tree),
                is_image: Some(true),
                uses: Some(Uses::of(spec)),
                volumes,
                ..Self::default()
            };
        }
        let mut names =
            [&spec.run].into_iter().chain(spec.workers.values()).flat_map(|run| run.env.keys());
        Self {
            odd_name: names.find(|name| !is_plain_name(name)).cloned(),
            is_image: Some(false),
            demands: demands::of_release(spec, tree),
            uses: Some(Uses::of(spec)),
            ..Self::default()
        }
    }
}

impl Fitness {
    /// Returns the faults in the files of a group's variables. Blocks.
    pub fn variables_of(config: &Config, group: &GroupName) -> Vec<VariablesProblem> {
        let is_new = !current_link(&config.data_dir, group).exists();
        config.groups.get(group).map(|settings| variables(settings, is_new)).unwrap_or_default()
    }

    /// Looks at this server. Blocks.
    pub fn of(config: &Config, group: &GroupName) -> Self {
        let settings = config.groups.get(group);
        Self {
            variables: Self::variables_of(config, group),
            own: settings.map(|it| OwnSettings::of(group, it, config.sources.keys_of(group))),
            processors: processors(),
            data: settings
                .map(|settings| super::data::outside_persist(group, settings))
                .unwrap_or_default(),
            unkept: settings.map(GroupConfig::unkept).unwrap_or_default(),
            kept_in_containers: settings
                .filter(|it| it.container.is_some())
                .map(|it| it.group_persist.clone())
                .unwrap_or_default(),
            mounted: settings
                .and_then(|it| it.container.as_ref())
                .map(volumes::of_server)
                .unwrap_or_default(),
            engine_obstacle: settings.and_then(|it| it.container.as_ref()?.engine.obstacle()),
            has_written_unit: systemd::runs_this_process()
                && !settings.is_some_and(|it| it.unit.is_adopted()),
        }
    }

    /// Describes the data that a person expects to outlast a release, and that this server would not keep.
    pub fn lost_data(&self, needs: &Needs, group: &str, level: Level) -> Option<String> {
        let volumes = needs.volumes.iter().filter(|it| !self.mounted.contains(it));
        let in_containers = Vec::from_iter(volumes.chain(&self.kept_in_containers).cloned());
        let files = Vec::from_iter(
            self.kept_in_containers.iter().filter(|it| volumes::looks_like_file(it)).cloned(),
        );
        if !self.unkept.is_empty() {
            Some(format!(
                "persist has no effect for {}, because node.toml there has a `directory` of its own. To consent, add these paths to `persist` \
                 under [groups.{group}] in that file, and run there: baton config reload",
                named(&self.unkept)
            ))
        } else if needs.is_image == Some(false) && !self.kept_in_containers.is_empty() {
            Some(format!(
                "persist keeps {} only for images, because node.toml there has [groups.{group}.container], and this release is no image",
                named(&self.kept_in_containers)
            ))
        } else if level >= Level::FIFTH && needs.is_image.is_none() && !files.is_empty() {
            Some(format!(
                "a container keeps only directories, and {} counts as a file unless the image has such a directory. Each start would \
                 lose it, so move that data into a path of persist without an ending",
                named(&files)
            ))
        } else {
            (level < Level::FIFTH && !in_containers.is_empty()).then(|| {
                format!(
                    "each start of the container loses the data at {}. baton keeps it once the features of baton 0.5 (level 5) are turned on: baton level raise",
                    named(&in_containers)
                )
            })
        }
    }

    /// Returns why a release would fail here.
    pub fn obstacle(&self, needs: &Needs) -> Option<String> {
        if let Some((image, own)) = needs.processor.as_ref().zip(self.processors.first())
            && !self.processors.contains(image)
        {
            return Some(format!(
                "the image is for {image}, and the CPU is {own}. Build it with --platform linux/{own}"
            ));
        }
        if needs.uses.as_ref().is_some_and(|it| !it.is_files)
            && self.own.as_ref().is_some_and(OwnSettings::is_site)
        {
            return Some(
                "nginx has the group's port, to serve releases with [files], and this one has a process. Give it a group of its own".to_owned(),
            );
        }
        if let Some(name) = needs.odd_name.as_ref().filter(|_| self.has_written_unit) {
            return Some(format!(
                "systemd would drop the variable {} of baton.toml. Use a name of letters, digits and _, with no digit first. Spring, for \
                 example, reads SERVER_PORT as server.port, and .NET reads A__B as A:B",
                name.escape_debug()
            ));
        }
        let fatal = self.variables.iter().find(|it| it.gravity == Gravity::Fatal);
        self.engine_obstacle.clone().or_else(|| fatal.map(|it| it.text.clone()))
    }
}

fn variables(group: &GroupConfig, is_new: bool) -> Vec<VariablesProblem> {
    let reader = match group.container.as_ref().map(|it| it.engine) {
        None => Reader::Systemd,
        Some(Engine::Docker) => Reader::Docker,
        Some(Engine::Podman) => Reader::Podman,
    };
    let units = Slot::BOTH.map(|slot| group.unit_of(slot));
    let written = units
        .iter()
        .map(|unit| if unit.is_adopted() { drop_in::path(unit) } else { unit_file::path(unit) });
    let written: String = written.filter_map(|file| fs::read_to_string(file).ok()).collect();
    // A group of files has no unit for its service.
    let is_mended = |copy| written.contains(copy) || (written.is_empty() && !is_new);
    let mut problems = Vec::new();
    if let Some(path) = &group.unit.environment.file {
        problems.extend(
            Source {
                path,
                title: &path.to_string_lossy(),
                reader,
                is_mended: is_mended(FILE_COPY),
            }
            .problems(),
        );
    }
    let outputs = units.iter().filter(|unit| !unit.environment.command.is_empty()).map(last_output);
    if let Some(path) = &outputs
        .max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok())
        .filter(|file| file.exists())
    {
        let source = Source {
            path,
            title: "the last output of env_command",
            reader,
            is_mended: is_mended(OUTPUT_COPY),
        };
        // Its next output may be right, and only a start would show that.
        problems.extend(
            source
                .problems()
                .into_iter()
                .map(|it| VariablesProblem { gravity: it.gravity.max(Gravity::Lost), ..it }),
        );
    }
    problems
}
