//! Views: the response types of the API, built from the node's state.
//!
//! `-o json` on the command line prints exactly these types, so fields may be added but never
//! renamed or removed.

mod action;
mod audit;
mod balancer;
mod balancer_types;
mod blocker;
mod credential;
mod deployers;
mod directory;
mod distribution;
mod format;
mod frontend;
mod group;
mod history;
mod job;
mod join_token;
mod level;
mod maintenance;
mod mesh;
mod missing_leader;
mod notice;
mod overview;
mod permit;
mod plan;
mod progress;
mod release;
mod roles;
mod rollout;
mod server_data;
mod site;
mod suspension;
mod traffic;

pub use {
    action::*, audit::*, balancer::*, balancer_types::*, blocker::*, credential::*, deployers::*,
    directory::*, distribution::*, format::*, frontend::*, group::*, history::*, job::*,
    join_token::*, level::*, maintenance::*, mesh::*, notice::*, overview::*, permit::*, plan::*,
    progress::*, release::*, roles::*, rollout::*, server_data::*, site::*, suspension::*,
    traffic::*,
};
