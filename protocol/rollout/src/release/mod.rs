//! The releases that are registered in the mesh, and which of them the servers keep.

mod apply;
pub mod build_request;
pub mod closed_paths;
mod plain;
pub mod prefetch;
pub mod state;
