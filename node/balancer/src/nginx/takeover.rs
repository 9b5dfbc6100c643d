//! Takes over an upstream that an admin wrote: replaces the lines of the group's servers by one
//! `include`, and keeps all other lines.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use baton_agent::server_list::ServerList;
use baton_base::slot::ServerName;

use super::files::HashWeights;
use super::layout;
use super::syntax::{ConfigFiles, Directive};
use crate::haproxy_config::HostResolver;

/// Options of a server that baton sets itself.
const MANAGED_OPTIONS: [&str; 3] = ["weight=", "down", "backup"];

/// Planned change to an admin's upstream.
#[derive(Debug, Default)]
pub(super) struct UpstreamTakeover {
    /// Files with their new texts.
    pub(super) files: Vec<(PathBuf, String)>,
    /// Options of the first server of the group, which all of them get.
    pub(super) server_options: Vec<String>,
    pub(super) hash_weights: HashWeights,
    pub(super) warnings: Vec<String>,
}

/// Line of an upstream that leads to a server of the group.
pub(super) struct MemberLine<'a> {
    pub(super) line: &'a Directive<'a>,
    pub(super) name: ServerName,
}

/// Whether an upstream belongs to no group. Groups may share their servers and ports, as sites
/// behind one web server do.
pub(super) fn is_unmanaged(upstream: &Directive<'_>) -> bool {
    !upstream.children_named("include").any(|it| it.word(1).ends_with(".servers"))
}

/// Splits an nginx address into host and port. The port defaults to 80.
pub(super) fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) =
        address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, "80"));
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

/// Returns the server of the list at an address.
pub(super) fn node_at(
    address: &str,
    list: &ServerList,
    lookup: HostResolver<'_>,
) -> Option<ServerName> {
    let (host, port) = split_address(address)?;
    list.iter().find_map(|(name, entry)| {
        let slot =
            entry.ports.balanced_slots().find(|slot| entry.ports.for_slot(*slot) == Some(port))?;
        let node_ips = lookup(entry.host.trim_matches(['[', ']']));
        let is_match = host.eq_ignore_ascii_case(name.as_str())
            || lookup(host).iter().any(|it| node_ips.contains(it));
        is_match.then(|| slot.with_name(name))
    })
}

/// Returns the lines of an upstream that lead to servers of the list.
pub(super) fn members<'a>(
    upstream: &'a Directive<'a>,
    list: &ServerList,
    lookup: HostResolver<'_>,
) -> Vec<MemberLine<'a>> {
    let member = |line: &'a Directive<'a>| {
        Some(MemberLine { line, name: node_at(line.word(1), list, lookup)? })
    };
    upstream.children_named("server").filter_map(member).collect()
}

/// Returns the change that makes `upstream` include the file `servers` in place of its `members`.
pub(super) fn plan(
    texts: &ConfigFiles,
    upstream: &Directive<'_>,
    members: &[MemberLine<'_>],
    servers: &Path,
) -> UpstreamTakeover {
    let hash = layout::balancing_method(upstream).filter(|it| it.word(0).ends_with("hash"));
    let weights = hash.map(|_| hash_weights(members)).unwrap_or_default();
    let members = &Vec::from_iter(members.iter().map(|it| it.line));
    // A hash depends on the order of the servers, so the include takes the first member's position.
    let line_to_replace = members.first().filter(|_| hash.is_some());
    let include = format!("include {};", servers.display());
    let mut takeover = UpstreamTakeover { hash_weights: weights, ..UpstreamTakeover::default() };
    for (file, old_text) in texts {
        let mut text = old_text.clone();
        for line in members.iter().rev().filter(|it| it.file == file) {
            if line_to_replace.is_some_and(|it| std::ptr::eq(*it, *line)) {
                text.replace_range(line.span.clone(), &include);
                continue;
            }
            // Remove the whole line with its comment, unless it has other directives.
            let start = old_text
                .get(..line.span.start)
                .map_or(0, |before_line| before_line.rfind('\n').map_or(0, |at| at + 1));
            let end = old_text
                .get(line.span.end..)
                .and_then(|it| it.find('\n'))
                .map_or(old_text.len(), |at| line.span.end + at + 1);
            let [before, after] = [start..line.span.start, line.span.end..end]
                .map(|range| old_text.get(range).unwrap_or_default().trim());
            let is_alone_on_line =
                before.is_empty() && (after.is_empty() || after.starts_with('#'));
            text.replace_range(if is_alone_on_line { start..end } else { line.span.clone() }, "");
        }
        if file == upstream.file {
            // The include goes first, because it may contain `hash`, which must come before
            // `keepalive`.
            let line_end = if old_text.contains("\r\n") { "\r\n" } else { "\n" };
            let mut lines = if line_to_replace.is_some() {
                String::new()
            } else {
                format!("{line_end}    {include}")
            };
            // A POST fails if its server closes the idle connection at that moment, so nginx must
            // close it first.
            if upstream.children_named("keepalive").next().is_some()
                && upstream.children_named("keepalive_timeout").next().is_none()
            {
                lines += &format!("{line_end}    keepalive_timeout 1s;");
            }
            text.insert_str(upstream.span.end, &lines);
        }
        takeover.files.extend((text != *old_text).then(|| (file.clone(), text)));
    }
    let is_managed_option = |word: &&&str| MANAGED_OPTIONS.iter().any(|it| word.starts_with(it));
    let options = members.first().into_iter().flat_map(|it| it.words.iter().skip(2));
    takeover.server_options =
        options.filter(|it| !is_managed_option(it)).map(|it| (*it).to_owned()).collect();
    for line in upstream.children_named("server") {
        let (address, is_member) = (line.word(1), members.iter().any(|it| std::ptr::eq(*it, line)));
        let is_lost = |word: &&&str| {
            is_managed_option(word) && (hash.is_none() || !word.starts_with("weight="))
        };
        takeover.warnings.extend(match line.words.iter().skip(2).find(is_lost) {
            Some(word) if is_member => Some(format!("{address} loses `{word}`: baton sets the weights of the group's servers")),
            Some(word) if !word.starts_with("weight=") => None,
            _ if is_member || hash.is_some() => None,
            _ => Some(format!("{address} is no server of the group, and stays. The group's servers have weight=100 from now on: adapt its weight")),
        });
    }
    takeover.warnings.extend(hash.and_then(|hash| rehash_warning(upstream, hash, members)));
    takeover
}

/// Returns the weight of each node, in the order of the lines.
fn hash_weights(members: &[MemberLine<'_>]) -> HashWeights {
    let mut weights = HashWeights::new();
    for MemberLine { line, name } in members {
        let weight = line.words.iter().find_map(|it| it.strip_prefix("weight=")?.parse().ok());
        if weights.iter().all(|(node, _)| *node != name.name) {
            weights.push((name.name.clone(), weight.unwrap_or(1)));
        }
    }
    weights
}

/// Returns a warning if the hash will send some users to a different server after the takeover.
fn rehash_warning(
    upstream: &Directive<'_>,
    hash: &Directive<'_>,
    members: &[&Directive<'_>],
) -> Option<String> {
    let [first, last] = [members.first()?, members.last()?].map(|it| it.span.start);
    let lines_in_span =
        upstream.children_named("server").filter(|it| (first..=last).contains(&it.span.start));
    let has_names = members.iter().any(|member| member.word(1).parse::<SocketAddr>().is_err());
    let reason = match hash.words.contains(&"consistent") {
        true => has_names
            .then_some("it goes by the names of the servers, and baton writes their IP addresses"),
        false => (lines_in_span.count() > members.len()).then_some(
            "it goes by the order of the servers, and another one stood between those of the group",
        ),
    };
    reason.map(|reason| format!("{hash} sends some users to another server from now on: {reason}"))
}
