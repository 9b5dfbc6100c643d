//! Implements the commands that set up servers. They need an admin's `sudo`, so the daemon does not
//! run them.
//!
//! - [`provisioning`] installs the packages, sites and units for a group.
//! - [`adoption`] takes over services that ran before baton.
//! - [`conversion`] moves an adopted service into baton's own units.
//! - [`admission`] issues join tokens and signing keys.
//! - [`document`] edits a group's document for these commands.

pub mod admission;
pub mod adoption;
pub mod conversion;
pub mod document;
pub mod provisioning;
