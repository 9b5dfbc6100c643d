//! First deployments of new projects: the commands that `baton new` prints, and the checks before a
//! release is distributed.

mod builds;
mod checks;
mod mistakes;
mod suggested_commands;
