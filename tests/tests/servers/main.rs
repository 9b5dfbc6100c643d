//! End-to-end tests on booted servers, whose services run under systemd. Each test boots its own
//! set of servers, called a `Lab`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod adopt;
mod ansible;
mod applications;
mod bad_days;
mod balancers;
mod churn;
mod closed;
mod cloud;
mod containers;
mod contract;
mod conversion;
mod deployments;
mod documents;
mod domains;
mod drill;
mod first_steps;
mod first_tries;
mod from_a_server;
mod gallery;
mod generated_units;
mod groups;
mod guide;
mod journeys;
mod laptop;
mod macos;
mod maintenance;
mod networks;
mod packages;
mod problems;
mod provisioning;
mod routes;
mod service;
mod setup;
mod shop;
mod spreading;
mod stories;
mod strategy_guides;
mod systems;
mod workers;

const TROUBLESHOOTING: &str = include_str!("../../steps/troubleshooting.txt");
