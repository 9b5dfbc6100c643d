//! Work of the commands that set servers up. It needs a person's `sudo`, so no daemon does it.
//!
//! * [`provisioning`]: packages, sites and units for a group; [`adoption`]: services that ran before baton; [`admission`]: tokens and signing keys

pub mod admission;
pub mod adoption;
pub mod conversion;
pub mod provisioning;
