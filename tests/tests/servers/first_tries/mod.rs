//! New projects: the lines that `baton new` prints, and the checks before a release spreads.

mod checks;
mod suggested_commands;
