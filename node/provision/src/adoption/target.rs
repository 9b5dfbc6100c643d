//! The thing that is adopted: a service with its own systemd unit, or a container.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

use super::AdoptOptions;
use super::container::RunningContainer;
use super::service::InspectedService;
use baton_api::exit::CommandError;
use baton_files::runnable::SERVICE_FILE;
use baton_host::config::edit;
use baton_service::adopted::changes::format_differences;
use baton_service::adopted::files;
use baton_service::directory::persist;
use baton_service::systemd::drop_in;
use baton_service::systemd::environment::ExportHandling;
use baton_source::image;

pub(super) enum AdoptionTarget {
    Unit(Box<InspectedService>),
    Container(Box<RunningContainer>),
}

impl AdoptionTarget {
    pub(super) async fn inspect(options: &AdoptOptions) -> Result<Self, CommandError> {
        Ok(match &options.container {
            Some(name) => {
                Self::Container(Box::new(RunningContainer::inspect(options, name).await?))
            }
            None => Self::Unit(Box::new(InspectedService::inspect(options).await?)),
        })
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::Unit(service) => service.describe(),
            Self::Container(container) => container.describe(),
        }
    }

    /// Returns the text of the config file with this service added.
    pub(super) fn updated_config(
        &self,
        config_text: &str,
        group: &GroupName,
    ) -> Result<String, String> {
        let updated_text = match self {
            Self::Unit(service) => {
                edit::with_unit(config_text, group, &service.unit, &service.workers, service.port)
                    .and_then(|text| {
                        edit::with_adoption_options(
                            &text,
                            group,
                            &service.together,
                            service.private_reason.is_none(),
                            service.port_owner.as_deref(),
                        )
                    })
            }
            Self::Container(container) => edit::with_container(
                config_text,
                group,
                &container.config,
                &container.env_file,
                container.port,
            ),
        };
        updated_text.map_err(|error| error.to_string())
    }

    /// Returns the path and text of a `baton.toml` for the service, if its directory has none.
    pub(super) fn missing_definition(&self) -> Option<(PathBuf, String)> {
        let Self::Unit(service) = self else { return None };
        let path = service.unit.directory.join(SERVICE_FILE);
        (!path.exists()).then(|| (path, service.definition()))
    }

    /// Describes what else an adoption writes.
    pub(super) fn preview(&self) -> String {
        match self {
            Self::Unit(service) => format!(
                "would write {}:\n\n{}",
                drop_in::path(&service.unit).display(),
                drop_in::render(&service.unit, None, ExportHandling::Dropped)
            ),
            Self::Container(container) => {
                format!(
                    "a release of it would have this {SERVICE_FILE}:\n\n{}",
                    container.definition()
                )
            }
        }
    }

    /// Describes how the service differs from the files of a release.
    pub(super) fn difference(
        &self,
        tree: &Path,
        version: &str,
    ) -> Result<Option<String>, CommandError> {
        match self {
            Self::Container(_) if image::check_definition(tree, version).is_err() => {
                Err(CommandError::refused(format!(
                    "release {version} is no image: adopt the container into another group"
                )))
            }
            Self::Container(container) => Ok(container.difference(tree).map(|difference| {
                format!("the container is not release {version}:\n{difference}")
            })),
            Self::Unit(service) => {
                let directory = &service.unit.directory;
                let unpacked_archives = service.archives.iter().map(PathBuf::from);
                let excluded_paths: Vec<_> =
                    persist::paths(&service.unit).into_iter().chain(unpacked_archives).collect();
                let differences = files::compare(directory, tree, &excluded_paths)
                    .map_err(CommandError::error)?;
                Ok((!differences.is_empty()).then(|| {
                    format!(
                        "the files in {} are not those of release {version}:\n{}",
                        directory.display(),
                        format_differences(&differences)
                    )
                }))
            }
        }
    }
}
