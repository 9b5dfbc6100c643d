//! Releases that are images, and run in containers of Docker or podman. No registry takes part.
//!
//! * [`image`]: files of an image in a release; [`layer`]: one layer of it
//! * [`Engine`]: commands of Docker and podman; `engines`: keeps their images in step with the store
//! * [`Container`]: options with which a release runs

mod engine;
mod engines;
pub mod image;
pub mod layer;
mod options;

pub use engine::Engine;
pub(crate) use engines::Engines;
pub use options::{Container, release_of_client};
