//! The cookie by which nginx binds a user, and the directives that set it.
//!
//! nginx without its commercial modules can only choose a server by the hash of a key. While two
//! releases serve, the cookie is a random key for a consistent hash. With affinity, the cookie names
//! a server, and a `map` turns that name into a key whose hash is known to lead there.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use baton_api::fix::Fix;
use baton_base::id::GroupName;
use baton_host::nginx::ASSET_EXTENSIONS;
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_traffic::balancer::cookie::{ServingInstance, two_releases_serve};
use baton_traffic::balancer::weight::Weight;

use super::blocks::Block;
use super::files::{GroupPaths, UpstreamServers, variable_prefix};
use super::layout::GroupLayout;
use super::syntax::Directive;
use crate::cookie::{self, CANARY_MARK, NOT_REUSED, SHARED, STORED};

/// Number of keys that are tried for a list of servers. nginx's hash has 15 bits, so these reach
/// every server that any key reaches.
const KEYS_MAX: u32 = 1 << 18;

/// Why the users of a group need a cookie.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CookieNeed {
    #[default]
    None,
    TwoReleases,
    /// Two releases serve, and one of them is or was a canary.
    Canary,
    Affinity,
}

impl CookieNeed {
    /// Returns the need that follows this one.
    pub(super) fn next(self, has_affinity: bool, serving: &[ServingInstance]) -> Self {
        match two_releases_serve(serving.iter().copied()) {
            _ if has_affinity => Self::Affinity,
            false => Self::None,
            true if self == Self::Canary || serving.iter().any(|it| it.is_canary()) => Self::Canary,
            true => Self::TwoReleases,
        }
    }
}

/// How nginx binds users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    None,
    /// By a consistent hash. Its ring gives each release its share of the users, and a user only
    /// moves to a server that is added, or from one that is taken out.
    RandomKey,
    /// Like `RandomKey`, where no `add_header` can set the cookie. The module `userid` sets it on
    /// every response, even a cacheable one, so a plain rolling deployment does without.
    UserId,
    Server,
}

impl Binding {
    /// `has_userid` says whether nginx has that module.
    pub(super) fn choose(need: CookieNeed, layout: &GroupLayout, has_userid: bool) -> Self {
        match (need, layout.inherited_headers.is_some()) {
            _ if layout.method.is_some() || layout.rejects_cookie => Self::None,
            (CookieNeed::None, _) | (CookieNeed::TwoReleases, false) => Self::None,
            // A key's server depends on the whole list.
            (CookieNeed::Affinity, true) if !layout.has_other_servers => Self::Server,
            (_, true) => Self::RandomKey,
            (_, false) if has_userid => Self::UserId,
            (_, false) => Self::None,
        }
    }

    /// Returns the line for the upstream.
    pub(super) fn upstream_line(self, group: &GroupName) -> String {
        match self {
            Self::None => String::new(),
            Self::RandomKey => format!("hash ${}_key consistent;\n", variable_prefix(group)),
            Self::UserId => "hash $uid_got$uid_set consistent;\n".to_owned(),
            Self::Server => format!("hash ${}_key;\n", variable_prefix(group)),
        }
    }

    /// Returns the lines that set the cookie. `inherited` are those of [`inherited_headers`].
    pub(super) fn include_lines(self, group: &GroupName, inherited: &str) -> String {
        match self {
            Self::None => String::new(),
            Self::UserId => {
                format!("userid on;\nuserid_name {};\nuserid_path /;\n", cookie::name(group))
            }
            Self::RandomKey | Self::Server => {
                format!(
                    "{inherited}add_header Set-Cookie ${}_cookie always;\n",
                    variable_prefix(group)
                )
            }
        }
    }

    /// Returns the variables for the `http` block. They exist with any binding, so that the files
    /// are valid in whichever order they are written.
    pub(super) fn http_lines(self, group: &GroupName, servers: &UpstreamServers) -> String {
        let (prefix, name) = (variable_prefix(group), cookie::name(group));
        let mut text = format!(
            "map $http_cookie ${prefix}_sent {{ default ''; '~(?:^|;) *\\Q{name}\\E=(?<baton_sent>[-\\w.:]+)' $baton_sent; }}\n"
        );
        let value = match self {
            Self::Server => {
                text += &server_maps(&prefix, servers);
                format!("${prefix}_server")
            }
            _ => {
                let _ = writeln!(
                    text,
                    "map ${prefix}_sent ${prefix}_key {{ default $request_id; '~^\\w{{20,64}}$' ${prefix}_sent; }}"
                );
                format!("${prefix}_key")
            }
        };
        let (set, stored, not_reused) =
            (format!("'{name}={value}; Path=/; HttpOnly'"), STORED.join("|"), NOT_REUSED.join("|"));
        // The first pattern that matches wins. The first two: no server has responded, or the user
        // has the cookie already.
        let _ = writeln!(
            text,
            "map \"{value} ${prefix}_sent $request_uri $sent_http_expires|$sent_http_cache_control\" ${prefix}_cookie {{\n    \
             default {set};\n    \
             '~^ ' '';\n    \
             '~^(\\S+) \\1 ' '';\n    \
             '~*{SHARED}[^|]*$' '';\n    \
             '~*(?:{not_reused})[^|]*$' {set};\n    \
             '~*(?:{stored})[^|]*$' '';\n    \
             '~ GMT\\|' '';\n    \
             '~*^\\S+ \\S* [^? ]*\\.(?:{ASSET_EXTENSIONS})[? ]' '';\n}}"
        );
        text
    }
}

/// Returns the maps from a cookie to the key of its server, and from the server that has responded
/// to its cookie. A user whose server gets no traffic is treated like a new one.
fn server_maps(prefix: &str, servers: &UpstreamServers) -> String {
    // A server that is down has the weight 1.
    let weights =
        Vec::from_iter(servers.values().map(|(_, weight)| weight.map_or(1, |it| it.0.into())));
    let (mut to_key, mut to_cookie, keys) =
        (String::new(), String::new(), keys_by_position(&weights));
    for (position, (name, (address, weight))) in servers.iter().enumerate() {
        let Some((weight, key)) = weight.zip(keys.get(&position)) else { continue };
        let (optional, mark) = if weight < Weight::FULL { ("", CANARY_MARK) } else { ("?", "") };
        let _ = writeln!(to_key, "    '~^\\Q{name}\\E(?:{CANARY_MARK}){optional}$' {key};");
        let _ = writeln!(to_cookie, "    '~(?:^| )\\Q{address}\\E$' {name}{mark};");
    }
    format!(
        "map ${prefix}_sent ${prefix}_key {{\n    default $request_id;\n{to_key}}}\n\
         map $upstream_addr ${prefix}_server {{\n    default '';\n{to_cookie}}}\n"
    )
}

/// Returns for each position in a list of servers with these weights a key that nginx's `hash` leads
/// to. nginx documents that this hash is the one of Cache::Memcached.
fn keys_by_position(weights: &[u32]) -> BTreeMap<usize, u32> {
    let ends = Vec::from_iter(weights.iter().scan(0, |sum, weight| {
        *sum += weight;
        Some(*sum)
    }));
    let (mut keys, total) = (BTreeMap::new(), ends.last().copied().unwrap_or(1));
    for key in 0..KEYS_MAX {
        if keys.len() == weights.len() {
            break;
        }
        let hash = (crc32fast::hash(key.to_string().as_bytes()) >> 16) & 0x7fff;
        keys.entry(ends.partition_point(|end| *end <= hash % total)).or_insert(key);
    }
    keys
}

/// Returns for each of baton's includes the admin's `add_header` lines that it must repeat: a block
/// with an `add_header` of its own inherits none.
///
/// Returns `None` if baton's line would change the headers of some block, or would not reach one of
/// the `proxying_blocks`.
pub(super) fn inherited_headers(
    config: &Directive<'_>,
    paths: &GroupPaths,
    proxying_blocks: &[Block<'_>],
) -> Option<BTreeMap<PathBuf, String>> {
    let includes = [&paths.location, &paths.proxy, &paths.cookie];
    let is_custom = |line: &Directive<'_>| includes.iter().all(|file| line.file != *file);
    let has_headers = |block: &Directive<'_>| block.children_named("add_header").any(is_custom);
    let has_include = |block: &Directive<'_>| includes.iter().any(|file| block.includes(file));
    // An `if` with its own headers usually answers by itself, as for a CORS preflight.
    let is_reached = |block: &Block<'_>| {
        let mut levels = block.self_and_ancestors().filter(|it| it.word(0) != "if");
        levels.find(|it| has_include(it) || has_headers(it)).is_none_or(has_include)
            || !block.self_and_ancestors().any(has_include)
    };
    if !proxying_blocks.iter().all(is_reached)
        || config.descendants().iter().any(|line| line.word(0) == "add_header_inherit")
    {
        return None;
    }
    let mut headers = BTreeMap::new();
    for block in Block::all(config) {
        let inherited = block.effective_directives("add_header", is_custom);
        let inherited = inherited.iter().filter(|_| !has_headers(block.directive));
        let lines = String::from_iter(inherited.map(|line| line.words.join(" ") + ";\n"));
        for file in includes.into_iter().filter(|file| block.directive.includes(file)) {
            if *headers.entry(file.clone()).or_insert_with(|| lines.clone()) != lines {
                return None;
            }
        }
    }
    Some(headers)
}

/// Returns why the users of a group with affinity may not stay on their servers.
pub(super) fn affinity_warning(
    group: &GroupName,
    no_cookie: bool,
    layout: &GroupLayout,
) -> Option<BalancerConfigWarning> {
    let (cause, fix) = match &layout.method {
        _ if no_cookie => ("it was set up with --no-cookie".to_owned(), Fix::apply_nginx(group).to_string()),
        Some(method) => (format!("the upstream has `{method}`"), "remove that line".to_owned()),
        None if layout.has_other_servers => {
            ("the upstream has a server of your own".to_owned(), "remove that server".to_owned())
        }
        None if layout.inherited_headers.is_none() => (
            "its cookie would change which `add_header` lines a location inherits".to_owned(),
            "give each location that leads to the group its own `add_header` lines, and baton's include".to_owned(),
        ),
        None => return None,
    };
    let problem = format!("nginx cannot keep the users of {group} on their servers: {cause}");
    Some(BalancerConfigWarning { impact: ConfigImpact::Harm, problem, fix })
}
