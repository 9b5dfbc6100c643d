//! Analyzes how an nginx configuration uses one group: its upstream, and the blocks that send
//! requests to it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::blocks::Block;
use super::files::{GroupPaths, is_managed};
use super::log_placement::LogPlacement;
use super::syntax::Directive;
use crate::site_frontend::SiteFrontend;

/// Directives that replace an upstream's default weighted round robin.
const BALANCING_METHODS: [&str; 5] = ["least_conn", "ip_hash", "hash", "random", "least_time"];

/// What the nginx configuration says about one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupLayout {
    /// Name of the upstream that includes the group's servers.
    pub(super) upstream: Option<String>,
    /// Method by which that upstream chooses servers, if it names one.
    pub(super) method: Option<String>,
    /// Whether nginx would reject the cookie: the upstream has a `backup` server, or a block would
    /// set the cookie twice.
    pub(super) rejects_cookie: bool,
    /// Whether the upstream has servers besides those that baton lists.
    pub(super) has_other_servers: bool,
    /// See [`cookie::inherited_headers`](super::cookie::inherited_headers).
    pub(super) inherited_headers: Option<BTreeMap<PathBuf, String>>,
    pub(super) logging: LogPlacement,
    /// Whether any block sends requests to the upstream.
    pub(super) is_used: bool,
    /// Whether baton's log gets any of these requests.
    pub(super) is_logged: bool,
    /// Whether a maintenance closes all blocks that send to the upstream.
    pub(super) can_close: bool,
    /// Frontend of a site that reaches the group by HTTP.
    pub(super) frontend: Option<SiteFrontend>,
}

impl GroupLayout {
    /// `default_log` is the file to which nginx logs if no directive names one.
    pub(super) fn from_config(
        config: &Directive<'_>,
        paths: &GroupPaths,
        default_log: &str,
    ) -> Self {
        let mut upstreams =
            config.children_named("http").flat_map(|it| it.children_named("upstream"));
        let upstream = upstreams.find(|it| it.includes(&paths.servers));
        let mut directives = upstream.into_iter().flat_map(|it| &it.block);
        let logging = LogPlacement::from_config(config, paths, default_log);
        let blocks = upstream.map(|it| proxying_blocks(config, it.word(1))).unwrap_or_default();
        Self {
            upstream: upstream.map(|it| it.word(1).to_owned()),
            method: upstream.and_then(balancing_method).map(|it| it.word(0).to_owned()),
            rejects_cookie: directives.any(|it| it.words.contains(&"backup"))
                || Block::all(config)
                    .iter()
                    .any(|block| duplicate_cookie(block.directive, paths).is_some()),
            has_other_servers: upstream.is_some_and(|it| {
                it.children_named("server").any(|line| line.file != paths.servers)
            }),
            inherited_headers: super::cookie::inherited_headers(config, paths, &blocks),
            is_used: !blocks.is_empty(),
            can_close: blocks.iter().all(|block| paths.closes_in_maintenance(block)),
            is_logged: blocks.iter().any(|it| logging.covers(it, paths)),
            logging,
            frontend: super::frontend::preferred_frontend(&blocks),
        }
    }

    /// Returns whether the admin's upstream balances by a hash, so that any change to the list
    /// moves users.
    pub(super) fn has_hash(&self) -> bool {
        self.method.as_deref().is_some_and(|it| it.ends_with("hash"))
    }
}

/// Returns the directive by which an admin has chosen an upstream's balancing method.
pub(super) fn balancing_method<'a>(upstream: &'a Directive<'a>) -> Option<&'a Directive<'a>> {
    upstream.block.iter().find(|directive| {
        BALANCING_METHODS.contains(&directive.word(0)) && !is_managed(directive.file)
    })
}

/// Returns the blocks that send requests to an upstream.
pub(super) fn proxying_blocks<'a>(config: &'a Directive<'a>, upstream: &str) -> Vec<Block<'a>> {
    let mentions_upstream = |directive: &Directive<'_>| {
        let value = directive.word(directive.words.len().saturating_sub(1));
        value.split('/').any(|part| part.eq_ignore_ascii_case(upstream))
    };
    let is_in_variable =
        config.descendants().into_iter().any(|directive| match directive.word(0) {
            "set" => mentions_upstream(directive),
            "map" | "geo" | "split_clients" => directive.block.iter().any(mentions_upstream),
            _ => false,
        });
    let leads_to_upstream = |block: &Block<'_>| {
        block.pass_directive().is_some_and(|it| it.leads_to(upstream, is_in_variable))
    };
    Block::all(config).into_iter().filter(leads_to_upstream).collect()
}

/// Returns a directive that would set the `userid` cookie a second time in a block.
pub(super) fn duplicate_cookie<'a>(
    block: &'a Directive<'a>,
    paths: &GroupPaths,
) -> Option<&'a Directive<'a>> {
    let is_cookie = |directive: &&Directive<'_>| {
        matches!(directive.word(0), "userid" | "userid_name" | "userid_path")
            && !is_managed(directive.file)
    };
    let location_include =
        block.find_include(&paths.location).or_else(|| block.find_include(&paths.proxy));
    match [location_include, block.find_include(&paths.cookie)] {
        [None, None] => None,
        [Some(_), Some(cookie_include)] => Some(cookie_include),
        _ => block.block.iter().find(is_cookie),
    }
}
