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
    pub(super) async fn inspect(request: &AdoptOptions) -> Result<Self, CommandError> {
        Ok(match &request.container {
            Some(name) => {
                Self::Container(Box::new(RunningContainer::inspect(request, name).await?))
            }
            None => Self::Unit(Box::new(InspectedService::inspect(request).await?)),
        })
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::Unit(service) => service.describe(),
            Self::Container(container) => container.describe(),
        }
    }

    /// Returns the config file `before` with this service added.
    pub(super) fn updated_config(&self, before: &str, group: &GroupName) -> Result<String, String> {
        let after = match self {
            Self::Unit(service) => {
                edit::with_unit(before, group, &service.unit, &service.workers, service.port)
                    .and_then(|text| {
                        edit::with_companions(
                            &text,
                            group,
                            &service.together,
                            service.private_reason.is_none(),
                            service.port_owner.as_deref(),
                        )
                    })
            }
            Self::Container(container) => edit::with_container(
                before,
                group,
                &container.config,
                &container.env_file,
                container.port,
            ),
        };
        after.map_err(|error| error.to_string())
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
            Self::Container(container) => Ok(container
                .difference(tree)
                .map(|how| format!("the container is not release {version}:\n{how}"))),
            Self::Unit(service) => {
                let directory = &service.unit.directory;
                let unpacked = service.archives.iter().map(PathBuf::from);
                let except: Vec<_> =
                    persist::paths(&service.unit).into_iter().chain(unpacked).collect();
                let all = files::compare(directory, tree, &except).map_err(CommandError::error)?;
                Ok((!all.is_empty()).then(|| {
                    format!(
                        "the files in {} are not those of release {version}:\n{}",
                        directory.display(),
                        format_differences(&all)
                    )
                }))
            }
        }
    }
}
