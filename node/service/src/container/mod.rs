//! Runs releases that are container images, with Docker or podman (the "engine"). No registry is
//! involved.
//!
//! - [`Container`]: the options that a release runs with
//! - `volumes`: paths that outlive a release
//! - `volume_migration`: fills a new volume from the running container
//! - `inspection`: what the engine reports about a container
//! - `layer`: files that a container wrote outside its volumes
//! - `written_data`: which of those files are data
//! - [`stray`]: finds that data, for a plan
//! - [`rescue`]: copies that data before the container is removed
//! - `limits`: the limits on Docker's log and on open files
//! - `engines`: keeps the engines' images in sync with the [store](baton_files::image)

mod engines;
pub(crate) mod gateway;
mod inspection;
mod layer;
mod limits;
mod options;
pub mod rescue;
pub mod stray;
mod volume_migration;
pub mod volumes;
pub(crate) mod written_data;

pub use engines::ContainerEngines;
pub use options::{Container, release_of_client};
pub(crate) use volume_migration::VolumeUser;
