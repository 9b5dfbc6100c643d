//! Steps that several commands share to set up a mesh, a server or a group.

pub mod balancers;
pub mod conversion;
pub mod deployers;
pub mod founding;
pub mod parallel;
pub mod proxy_trust;
pub mod queue;
pub mod reloads;
pub mod removal;
pub mod replacement;
pub mod root;
pub mod servers;
pub mod settings;
pub mod setup;
pub mod snippets;
