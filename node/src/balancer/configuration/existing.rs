//! A backend that somebody else wrote: baton only adds what its servers need to be drained.

use std::collections::BTreeMap;

use baton_protocol::slot::Slot;

use super::servers::{Backend, Kind, Reading, Server};
use super::syntax::{with_word_at, with_words, words, written_words};
use crate::api::view::BalancerServer;

/// Line that baton cannot handle.
pub struct Refusal {
    /// Position in the whole configuration.
    pub at: usize,
    pub why: String,
}

/// New lines of a backend.
pub struct Rewritten {
    pub lines: Vec<String>,
    /// New name of each server that has got the name of its node, by its old one.
    pub names: BTreeMap<String, String>,
}

/// Returns a backend in which each server of the group has the name of its node, and an agent-check. The group's main backend also gets
/// all nodes, and checks: only there does a trial notice a check that does harm.
pub fn rewritten(
    reading: &Reading<'_>,
    backend: &Backend<'_>,
    is_main: bool,
) -> Result<Rewritten, Refusal> {
    let is_missing = |node: &&BalancerServer| !backend.has(node);
    let nodes = reading.view.servers.iter().filter(is_missing);
    let new = Vec::from_iter(nodes.clone().filter(|it| is_main && it.slot == Slot::First));
    let model =
        backend.members().rfind(|(_, node)| node.slot == Slot::First).map(|(server, _)| server);
    if !new.is_empty() {
        if let Some((server, why)) = backend.unclear() {
            return Err(Refusal { at: server.at, why: why.to_owned() });
        }
        if let Some(server) = model.filter(|it| it.is_conditional) {
            return Err(Refusal {
                at: server.at,
                why: format!(
                    "it stands under a condition, so add the line of {} yourself",
                    names(&new)
                ),
            });
        }
    }
    // Without weights of 100, HAProxy cannot send a small share of the requests to a server. Present weights stay, and all
    // servers get the same.
    let lacks_weights = backend.servers.iter().all(|it| it.options().value("weight").is_none());
    let (names, mut lines) = (new_names(backend, &new)?, Vec::new());
    for (at, text) in
        backend.lines.clone().zip(reading.lines.get(backend.lines.clone()).unwrap_or_default())
    {
        let Some(server) = backend.servers.iter().find(|it| it.at == at) else {
            lines.push((*text).to_owned());
            continue;
        };
        let mut own = vec![(
            names
                .get(server.name)
                .map_or_else(|| (*text).to_owned(), |it| with_word_at(text, 1, it)),
            server.node(),
        )];
        if let Kind::Member(node, address) = &server.kind {
            let second = |first: &BalancerServer| {
                nodes.clone().find(|it| it.name == Slot::Second.of(&first.name).to_string())
            };
            own.extend(
                second(node)
                    .and_then(|it| Some((copy_for(text, it, &address.before_port)?, Some(it)))),
            );
            for first in new.iter().filter(|_| model.is_some_and(|it| it.at == at)) {
                let copy =
                    first.host.as_ref().and_then(|host| Some((copy_for(text, first, host)?, host)));
                let why = || format!("{} has announced no address", first.name);
                let (line, host) = copy.ok_or_else(|| Refusal { at, why: why() })?;
                let other =
                    second(first).and_then(|it| Some((copy_for(&line, it, host)?, Some(it))));
                own.extend([(line, Some(*first))].into_iter().chain(other));
            }
        }
        for (position, (line, node)) in own.iter().enumerate() {
            let has_port = position > 0
                || !matches!(&server.kind, Kind::Member(_, address) if !address.has_port);
            let completed = completed(
                reading,
                server,
                line,
                *node,
                Lacks { check: is_main, weight: lacks_weights, port: !has_port },
            );
            lines.push(completed.map_err(|why| Refusal { at, why })?);
        }
    }
    // HAProxy takes a new server for available until its first check, although its service may not listen yet.
    if lines.len() > backend.lines.len()
        && !lines.iter().any(|line| words(line).any(|it| it == "redispatch"))
    {
        lines.insert(1, "    option redispatch 1".to_owned());
    }
    Ok(Rewritten { lines, names })
}

fn names(nodes: &[&BalancerServer]) -> String {
    Vec::from_iter(nodes.iter().map(|it| it.name.as_str())).join(", ")
}

/// Returns the new name of each server that needs one. The node beside HAProxy finds a server by the name of its node.
fn new_names(
    backend: &Backend<'_>,
    new: &[&BalancerServer],
) -> Result<BTreeMap<String, String>, Refusal> {
    let mut bearers: BTreeMap<&str, &str> = BTreeMap::new();
    // Of two servers that lead to one node, the one that has its name keeps it.
    for (server, node) in backend.members() {
        if server.name == node.name || !bearers.contains_key(node.name.as_str()) {
            bearers.insert(&node.name, server.name);
        }
    }
    let is_needed = |name: &str| bearers.contains_key(name) || new.iter().any(|it| it.name == name);
    let is_in_the_way =
        |it: &&Server<'_>| is_needed(it.name) && !bearers.values().any(|old| *old == it.name);
    if let Some(Server { at, name, .. }) = backend.servers.iter().find(is_in_the_way) {
        return Err(Refusal {
            at: *at,
            why: format!(
                "it has the name of the node {name}, but another address or port. Correct it, or rename the server"
            ),
        });
    }
    Ok(bearers
        .into_iter()
        .filter(|(new, old)| new != old)
        .map(|(new, old)| (old.to_owned(), new.to_owned()))
        .collect())
}

/// Returns a line for a new node, or for the second slot of the same node. Options stay, unless they concern only the original.
fn copy_for(line: &str, new: &BalancerServer, host: &str) -> Option<String> {
    let indent = line.strip_suffix(line.trim_start())?;
    let (mut copy, mut words) =
        (format!("{indent}server {} {host}:{}", new.name, new.port?), written_words(line).skip(3));
    while let Some(word) = words.next() {
        match (word, new.slot) {
            ("cookie", Slot::First) => {
                copy += &format!(" cookie {}", words.next().and(Some(&new.name))?)
            }
            ("cookie", Slot::Second) => copy += &format!(" cookie {}-2", words.next()?),
            ("addr" | "agent-addr", Slot::First) | ("port", Slot::Second) => drop(words.next()),
            ("id" | "track" | "agent-port" | "agent-send", _) => drop(words.next()),
            ("backup" | "disabled", Slot::First) | ("agent-check" | "no-check", _) => {}
            _ => copy += &format!(" {word}"),
        }
    }
    Some(copy)
}

/// Options that a line gets unless it has them.
struct Lacks {
    check: bool,
    weight: bool,
    /// Port for the check, which an address without one needs.
    port: bool,
}

/// Returns a line at the place of `server` with everything that a drain of this node needs.
fn completed<'a>(
    reading: &Reading<'_>,
    server: &Server<'a>,
    line: &'a str,
    node: Option<&BalancerServer>,
    lacks: Lacks,
) -> Result<String, String> {
    let (options, mut added) = (server.options_of(line), Vec::new());
    // HAProxy refuses a check beside `track`.
    if let Some(node) = node.filter(|_| {
        lacks.check && options.switch("check").is_none() && options.value("track").is_none()
    }) {
        added.push("check".to_owned());
        added.extend(
            node.port
                .filter(|_| lacks.port && options.value("port").is_none())
                .map(|port| format!("port {port}")),
        );
    }
    added.extend(lacks.weight.then(|| "weight 100".to_owned()));
    let Some((node, port)) = node.and_then(|it| Some((it, it.agent_port?))) else {
        return Ok(with_words(line, &added));
    };
    let (instance, asked) =
        (node.slot.of(&reading.view.group).to_string(), reading.asks_for(&options));
    let is_at_port = options.value("agent-port").and_then(|it| reading.variables.value(it))
        == Some(port.to_string());
    let has_agent = options.switch("agent-check") == Some(true);
    let is_of_group =
        asked.as_ref().is_some_and(|it| it.split(':').next() == Some(&reading.view.group));
    if has_agent && !is_at_port && !is_of_group {
        return Err(format!(
            "it has an agent-check of its own, and HAProxy asks only one agent. Remove it, so that baton can add its own at port {port}"
        ));
    }
    // A person may have chosen to go by the agent of another group.
    let is_asked = asked.is_some_and(|it| it == instance || (has_agent && !is_of_group));
    let wanted = [
        (has_agent, "agent-check".to_owned()),
        (is_at_port, format!("agent-port {port}")),
        (has_agent || options.value("agent-inter").is_some(), "agent-inter 1s".to_owned()),
        (is_asked, format!("agent-send \"{instance}\\n\"")),
    ];
    added.extend(wanted.into_iter().filter(|(is_there, _)| !is_there).map(|(_, words)| words));
    Ok(with_words(line, &added))
}
