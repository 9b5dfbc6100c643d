//! Releases that are images, and run in containers of Docker or podman. No registry takes part.
//!
//! * [`Container`]: options with which a release runs
//! * `volumes`: the paths that outlast a release; `handover`: fills a new volume from the container that runs
//! * `inspection`: what an engine says about a container; `layer`: the files that it has written outside its volumes
//! * [`stray`]: the databases among those, for a plan; [`rescue`]: copies them before the container is removed
//! * `log_limit`: bounds Docker's own copy of the output
//! * `engines`: keeps the images of the engines in step with the [store](baton_files::image)

mod engines;
pub(crate) mod gateway;
mod inspection;
mod layer;
mod log_limit;
mod options;
pub mod rescue;
pub mod stray;
mod volume_migration;
pub mod volumes;

pub use engines::ContainerEngines;
pub use options::{Container, release_of_client};
pub(crate) use volume_migration::VolumeUser;
