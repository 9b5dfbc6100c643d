//! Steps that several commands take to set up a mesh, a server or a group.

pub mod balancers;
pub mod conversion;
pub mod deployers;
pub mod founding;
pub mod lines;
pub mod preparation;
pub mod proxies;
pub mod removal;
pub mod settings;
pub mod succession;
