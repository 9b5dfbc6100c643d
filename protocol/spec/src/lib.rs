//! `baton.toml`: what a release says about its service. `example.toml` explains each key.
//!
//! Start with [`service`], which has the types and the entry of the reader. [`keys`] and [`duration`] hold for all configuration files.
//! This crate gets text, and does no I/O.

pub mod container;
pub mod duration;
pub mod http_probe;
pub mod intended;
pub mod job;
pub mod keys;
mod parser;
pub mod route;
pub mod runtime;
pub mod schedule;
pub mod service;
pub mod site;
pub mod task;
mod template;
pub mod time_zone;
