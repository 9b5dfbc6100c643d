//! Upstreams that a person has written. baton replaces the lines of the group's servers by one `include`, and keeps all others.

use std::path::{Path, PathBuf};

use baton_protocol::agent::listing::List;

use super::syntax::{Directive, Texts};
use crate::balancer::configuration::Lookup;

/// Options of a server that baton sets itself.
const BATONS: [&str; 3] = ["weight=", "down", "backup"];

/// Change of a person's upstream.
#[derive(Debug, Default)]
pub(super) struct Takeover {
    /// Files with their new texts.
    pub(super) files: Vec<(PathBuf, String)>,
    /// Options of the first server of the group, which all of them get.
    pub(super) server_options: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Returns the lines of an upstream that lead to servers of the list.
pub(super) fn members<'a>(
    upstream: &'a Directive<'a>,
    list: &List,
    lookup: Lookup<'_>,
) -> Vec<&'a Directive<'a>> {
    let is_member = |line: &&Directive<'_>| {
        let address = line.word(1);
        let (host, port) =
            address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, "80"));
        let host = host.trim_matches(['[', ']']);
        let mut at_port = list.iter().filter(|(_, it)| {
            it.ports.balanced().any(|slot| it.ports.of(slot) == port.parse().ok())
        });
        at_port.any(|(name, entry)| {
            let of_node = lookup(entry.host.trim_matches(['[', ']']));
            host.eq_ignore_ascii_case(name.as_str())
                || lookup(host).iter().any(|it| of_node.contains(it))
        })
    };
    upstream.all("server").filter(is_member).collect()
}

/// Returns the change by which `upstream` gets its `members` from the file `servers`.
pub(super) fn of(
    texts: &Texts,
    upstream: &Directive<'_>,
    members: &[&Directive<'_>],
    servers: &Path,
) -> Takeover {
    let mut takeover = Takeover::default();
    for (file, old) in texts {
        let mut text = old.clone();
        for line in members.iter().rev().filter(|it| it.file == file) {
            // A comment after the directive goes with it, unless the line has more.
            let start =
                old.get(..line.span.start).map_or(0, |it| it.rfind('\n').map_or(0, |at| at + 1));
            let end = old
                .get(line.span.end..)
                .and_then(|it| it.find('\n'))
                .map_or(old.len(), |at| line.span.end + at + 1);
            let [before, after] = [start..line.span.start, line.span.end..end]
                .map(|it| old.get(it).unwrap_or_default().trim());
            let is_alone = before.is_empty() && (after.is_empty() || after.starts_with('#'));
            text.replace_range(if is_alone { start..end } else { line.span.clone() }, "");
        }
        if file == upstream.file {
            // It may have `hash`, which must come before `keepalive`.
            let line_end = if old.contains("\r\n") { "\r\n" } else { "\n" };
            let mut lines = format!("{line_end}    include {};", servers.display());
            // A POST fails if its server closes the idle connection just then.
            if upstream.all("keepalive").next().is_some()
                && upstream.all("keepalive_timeout").next().is_none()
            {
                lines += &format!("{line_end}    keepalive_timeout 1s;");
            }
            text.insert_str(upstream.span.end, &lines);
        }
        takeover.files.extend((text != *old).then(|| (file.clone(), text)));
    }
    let is_batons = |word: &&&str| BATONS.iter().any(|it| word.starts_with(it));
    let options = members.first().into_iter().flat_map(|it| it.words.iter().skip(2));
    takeover.server_options =
        options.filter(|it| !is_batons(it)).map(|it| (*it).to_owned()).collect();
    for line in upstream.all("server") {
        let (address, is_member) = (line.word(1), members.iter().any(|it| std::ptr::eq(*it, line)));
        takeover.warnings.extend(match line.words.iter().skip(2).find(is_batons) {
            Some(word) if is_member => Some(format!("{address} loses `{word}`: baton sets the weights of the group's servers")),
            Some(word) if !word.starts_with("weight=") => None,
            _ if is_member => None,
            _ => Some(format!("{address} is no server of the group, and stays. The group's servers have weight=100 from now on: adapt its weight")),
        });
    }
    takeover
}
