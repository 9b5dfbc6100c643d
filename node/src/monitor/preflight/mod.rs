//! Preflight: asks servers what a change would meet there, before it is made.
//!
//! | change | module | asks |
//! | --- | --- | --- |
//! | a release | [`requirements`], [`containers`], [`shared_storage`] | for [facts](crate::facts) |
//! | a group's definition | [`definition`] | ports, provisioning, and data that would be left behind |
//! | a new server in a group | `consistency` | whether it has the others' snippets and storage |
//! | the removal of a server | [`server_data`] | which data of users it holds |

pub(super) mod consistency;
pub(crate) mod containers;
pub(crate) mod definition;
pub(crate) mod requirements;
pub(crate) mod server_data;
pub(crate) mod shared_storage;
