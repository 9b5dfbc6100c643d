//! Deployment of each push to a branch, or of each release on GitHub.

pub mod state;
