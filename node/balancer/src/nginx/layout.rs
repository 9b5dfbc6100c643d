//! Place of one group in a configuration: its upstream, and the blocks that send requests to it.

use super::blocks::Block;
use super::files::{Places, is_batons};
use super::site_logs::Logging;
use super::syntax::Directive;
use crate::entrance::Entrance;

/// Directives by which an upstream leaves the weighted round robin.
const METHODS: [&str; 5] = ["least_conn", "ip_hash", "hash", "random", "least_time"];

/// Facts from the configuration of nginx.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// Name of the upstream that includes the group's servers.
    pub(super) upstream: Option<String>,
    /// Method by which that upstream chooses servers, if it names one.
    pub(super) method: Option<String>,
    /// Whether nginx would refuse the cookie for canaries: beside a server with `backup`, or as a block's second one.
    pub(super) refuses_cookie: bool,
    pub(super) logging: Logging,
    /// Whether any block sends requests to the upstream.
    pub(super) is_used: bool,
    /// Whether baton's log gets any of those.
    pub(super) is_logged: bool,
    /// Whether a maintenance closes all those blocks.
    pub(super) can_close: bool,
    /// Way into a site that reaches the group by HTTP.
    pub(super) entrance: Option<Entrance>,
}

impl Layout {
    /// Reads the layout. `default_log` is the file to which nginx logs without any directive.
    pub(super) fn of(config: &Directive<'_>, places: &Places, default_log: &str) -> Self {
        let mut upstreams = config.all("http").flat_map(|it| it.all("upstream"));
        let upstream = upstreams.find(|it| it.includes(&places.servers));
        let mut theirs = upstream.into_iter().flat_map(|it| &it.block);
        let logging = Logging::of(config, places, default_log);
        let users = upstream.map(|it| users(config, it.word(1))).unwrap_or_default();
        Self {
            upstream: upstream.map(|it| it.word(1).to_owned()),
            method: upstream.and_then(method).map(|it| it.word(0).to_owned()),
            refuses_cookie: theirs.any(|it| it.words.contains(&"backup"))
                || Block::all(config).iter().any(|it| second_cookie(it.own, places).is_some()),
            is_used: !users.is_empty(),
            can_close: users.iter().all(|block| places.closes(block)),
            is_logged: users.iter().any(|it| logging.counts(it, places)),
            logging,
            entrance: super::entrance::among(&users),
        }
    }

    /// Whether a hash of the person's chooses the server, so that any change of the list moves users.
    pub(super) fn has_hash(&self) -> bool {
        self.method.as_deref().is_some_and(|it| it.ends_with("hash"))
    }
}

/// Returns the line by which a person has chosen the method of an upstream.
pub(super) fn method<'a>(upstream: &'a Directive<'a>) -> Option<&'a Directive<'a>> {
    upstream.block.iter().find(|it| METHODS.contains(&it.word(0)) && !is_batons(it.file))
}

/// Returns the blocks that send requests to an upstream.
pub(super) fn users<'a>(config: &'a Directive<'a>, upstream: &str) -> Vec<Block<'a>> {
    let names = |it: &Directive<'_>| {
        let value = it.word(it.words.len().saturating_sub(1));
        value.split('/').any(|part| part.eq_ignore_ascii_case(upstream))
    };
    let is_named = config.below().into_iter().any(|it| match it.word(0) {
        "set" => names(it),
        "map" | "geo" | "split_clients" => it.block.iter().any(names),
        _ => false,
    });
    let leads = |it: &Block<'_>| it.pass().is_some_and(|it| it.leads_to(upstream, is_named));
    Block::all(config).into_iter().filter(leads).collect()
}

/// Returns a line that would set the cookie of the module `userid` a second time in a block.
pub(super) fn second_cookie<'a>(
    block: &'a Directive<'a>,
    places: &Places,
) -> Option<&'a Directive<'a>> {
    let is_cookie = |it: &&Directive<'_>| {
        matches!(it.word(0), "userid" | "userid_name" | "userid_path") && !is_batons(it.file)
    };
    let whole = block.include_of(&places.location).or_else(|| block.include_of(&places.proxy));
    match [whole, block.include_of(&places.cookie)] {
        [None, None] => None,
        [Some(_), Some(second)] => Some(second),
        _ => block.block.iter().find(is_cookie),
    }
}
