//! `baton.toml`: what a release says about its service. `example.toml` explains each key.
//!
//! * `reader`: reads and checks the file; [`keys`], [`duration`]: rules for all configuration files; `template`: placeholders
//! * [`service`]: how the service is run, probed and drained; [`container`]: the same for an image; [`question`]: a probe by HTTP; [`intended`]: answers that are no failures
//! * [`task`]: commands that run once for each release; [`job`], [`schedule`]: commands that run by the clock

pub mod container;
pub mod duration;
pub mod intended;
pub mod job;
pub mod keys;
pub mod question;
mod reader;
pub mod runtime;
pub mod schedule;
pub mod service;
pub mod site;
pub mod task;
mod template;
