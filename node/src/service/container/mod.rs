//! Releases that are images, and run in containers of Docker or podman. No registry takes part.
//!
//! * [`Container`]: options with which a release runs
//! * `engines`: keeps the images of the engines in step with the [store](crate::store::image)

mod engines;
mod options;

pub(crate) use engines::Engines;
pub use options::{Container, release_of_client};
