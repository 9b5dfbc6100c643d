//! Releases that are images, and run in containers of Docker or podman. No registry takes part.
//!
//! * [`Container`]: options with which a release runs
//! * `volumes`: the paths that outlast a release; `handover`: fills a new volume from the container that runs
//! * `engines`: keeps the images of the engines in step with the [store](baton_files::image)

mod engines;
mod handover;
mod options;
pub mod volumes;

pub use engines::Engines;
pub(crate) use handover::User;
pub use options::{Container, release_of_client};
