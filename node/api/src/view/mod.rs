//! Data types that the API returns, built from the node's state. `-o json` of the command line prints exactly
//! these. Fields are only ever added.

mod action;
mod audit;
mod balanced;
mod balancer;
mod credential;
mod data;
mod deployers;
mod front;
mod group;
mod history;
mod job;
mod join_token;
mod level;
mod maintenance;
mod mesh;
mod notice;
mod obstacle;
mod overview;
mod permit;
mod plan;
mod release;
mod roles;
mod rollout;
mod site;
mod spread;
mod suspension;
mod traffic;
mod words;

pub use {
    action::*, audit::*, balanced::*, balancer::*, credential::*, data::*, deployers::*, front::*,
    group::*, history::*, job::*, join_token::*, level::*, maintenance::*, mesh::*, notice::*,
    obstacle::*, overview::*, permit::*, plan::*, release::*, roles::*, rollout::*, site::*,
    spread::*, suspension::*, traffic::*, words::*,
};
