//! Subject of an adoption: a service with its own unit, or a container.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

use super::Request;
use super::container::RunningContainer;
use super::service::Service;
use baton_api::exit::Failed;
use baton_files::runnable::SERVICE_FILE;
use baton_host::config::edit;
use baton_service::adopted::changes::in_words;
use baton_service::adopted::files;
use baton_service::directory::persist;
use baton_service::systemd::drop_in;
use baton_service::systemd::environment::Exports;
use baton_source::image;

/// Service that is to be adopted.
pub(super) enum Subject {
    Unit(Box<Service>),
    Container(Box<RunningContainer>),
}

impl Subject {
    pub(super) async fn inspect(request: &Request) -> Result<Self, Failed> {
        Ok(match &request.container {
            Some(name) => {
                Self::Container(Box::new(RunningContainer::inspect(request, name).await?))
            }
            None => Self::Unit(Box::new(Service::inspect(request).await?)),
        })
    }

    pub(super) fn in_words(&self) -> String {
        match self {
            Self::Unit(service) => service.in_words(),
            Self::Container(container) => container.in_words(),
        }
    }

    /// Returns the text of the config file with this service.
    pub(super) fn config(&self, before: &str, group: &GroupName) -> Result<String, String> {
        let after = match self {
            Self::Unit(it) => edit::with_unit(before, group, &it.unit, &it.workers, it.port)
                .and_then(|text| {
                    edit::with_companions(
                        &text,
                        group,
                        &it.together,
                        it.private_because.is_none(),
                        it.port_owner.as_deref(),
                    )
                }),
            Self::Container(it) => {
                edit::with_container(before, group, &it.config, &it.env_file, it.port)
            }
        };
        after.map_err(|error| error.to_string())
    }

    /// Returns the `baton.toml` that the directory of the service lacks, with its path.
    pub(super) fn missing_definition(&self) -> Option<(PathBuf, String)> {
        let Self::Unit(service) = self else { return None };
        let path = service.unit.directory.join(SERVICE_FILE);
        (!path.exists()).then(|| (path, service.definition()))
    }

    /// Describes what else an adoption writes.
    pub(super) fn preview(&self) -> String {
        match self {
            Self::Unit(it) => format!(
                "would write {}:\n\n{}",
                drop_in::path(&it.unit).display(),
                drop_in::text(&it.unit, None, Exports::Dropped)
            ),
            Self::Container(it) => {
                format!("a release of it would have this {SERVICE_FILE}:\n\n{}", it.definition())
            }
        }
    }

    /// Describes how the service differs from the files of a release.
    pub(super) fn difference(&self, tree: &Path, version: &str) -> Result<Option<String>, Failed> {
        match self {
            Self::Container(_) if image::check_definition(tree, version).is_err() => {
                Err(Failed::refused(format!(
                    "release {version} is no image: adopt the container into another group"
                )))
            }
            Self::Container(it) => Ok(it
                .difference(tree)
                .map(|how| format!("the container is not release {version}:\n{how}"))),
            Self::Unit(it) => {
                let directory = &it.unit.directory;
                let unpacked = it.archives.iter().map(PathBuf::from);
                let except: Vec<_> = persist::paths(&it.unit).into_iter().chain(unpacked).collect();
                let all = files::compare(directory, tree, &except).map_err(Failed::error)?;
                Ok((!all.is_empty()).then(|| {
                    format!(
                        "the files in {} are not those of release {version}:\n{}",
                        directory.display(),
                        in_words(&all)
                    )
                }))
            }
        }
    }
}
