//! Types and parser for `baton.toml`, the file in which a release describes its service.
//! `example.toml` explains each key.
//!
//! Start with [`service`], which has the types and exports the parser. [`keys`] and [`duration`]
//! are shared by all configuration files. This crate takes text and does no I/O.

pub mod container;
pub mod database;
pub mod duration;
pub mod http_probe;
pub mod intended;
pub mod job;
mod parser;
pub mod private_files;
pub mod route;
pub mod runtime;
pub mod schedule;
pub mod service;
pub mod site;
pub mod task;
mod template;
pub mod time_zone;
pub mod toml_reader;
