//! A backend that somebody else wrote: baton only adds what its servers need to be drained.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_rollout::slot::Slot;

use super::additions::AGENT_INTERVAL;
use super::servers::{Backend, Kind, Reading, Server};
use super::settings::defaults;
use super::syntax::{with_word_at, with_words, words, written_words};
use baton_api::view::BalancerServer;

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
        let mut has_relative_port = false;
        if let Kind::Member(node, address) = &server.kind {
            has_relative_port = address.relative_port.is_some();
            let second_line = |line: &str, first: &BalancerServer, host: &str| {
                let second = nodes
                    .clone()
                    .find(|it| it.name == Slot::Second.with_name(&first.name).to_string())?;
                Some((
                    copy_for(backend, line, second, &format!("{host}:{}", second.port?)),
                    Some(second),
                ))
            };
            own.extend(second_line(text, node, &address.before_port));
            for first in new.iter().filter(|_| model.is_some_and(|it| it.at == at)) {
                let why = || format!("{} has announced no address", first.name);
                let (host, port) = first
                    .host
                    .as_ref()
                    .zip(first.port)
                    .ok_or_else(|| Refusal { at, why: why() })?;
                let port = address
                    .relative_port
                    .clone()
                    .filter(|_| first.port == node.port)
                    .unwrap_or_else(|| port.to_string());
                let line =
                    copy_for(backend, text, first, format!("{host}:{port}").trim_end_matches(':'));
                let other = second_line(&line, first, host);
                own.extend([(line, Some(*first))].into_iter().chain(other));
            }
        }
        for (line, node) in &own {
            let port = has_relative_port && node.is_some_and(|it| it.slot == Slot::First);
            let completed = completed(
                reading,
                server,
                line,
                *node,
                Lacks { check: is_main, weight: lacks_weights, port },
            );
            lines.push(completed.map_err(|why| Refusal { at, why })?);
        }
    }
    // HAProxy takes a new server for available until its first check, although its service may not listen yet.
    let mut settings = defaults(reading.lines, backend.lines.start)
        .into_iter()
        .chain(lines.iter().map(String::as_str));
    let is_chosen = settings.any(|line| words(line).any(|it| it == "redispatch"));
    drop(settings);
    if lines.len() > backend.lines.len() && !is_chosen {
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
    // Each branch of a condition may have a line for the node.
    let is_bearer = |server: &Server<'_>, node: &BalancerServer| {
        server.is_conditional || bearers.get(node.name.as_str()) == Some(&server.name)
    };
    let is_needed = |name: &str| bearers.contains_key(name) || new.iter().any(|it| it.name == name);
    let is_in_the_way =
        |it: &&Server<'_>| is_needed(it.name) && !it.node().is_some_and(|node| is_bearer(it, node));
    if let Some(Server { at, name, .. }) = backend.servers.iter().find(is_in_the_way) {
        return Err(Refusal {
            at: *at,
            why: format!(
                "it has the name of the node {name}, but another address or port. Correct it, or rename the server"
            ),
        });
    }
    let renamed = backend
        .members()
        .filter(|(server, node)| server.name != node.name && is_bearer(server, node));
    Ok(renamed.map(|(server, node)| (server.name.to_owned(), node.name.clone())).collect_map())
}

/// Returns a line for a new node, or for the second slot of the same node. Options stay, unless they concern only the original.
fn copy_for(backend: &Backend<'_>, line: &str, new: &BalancerServer, address: &str) -> String {
    let indent = line.strip_suffix(line.trim_start()).unwrap_or_default();
    let (mut copy, mut words) =
        (format!("{indent}server {} {address}", new.name), written_words(line).skip(3));
    while let Some(word) = words.next() {
        match (word, new.slot) {
            ("cookie", slot) => {
                let second = format!("{}-2", words.next().unwrap_or_default());
                let mut value = slot.pick([new.name.clone(), second]);
                while backend.servers.iter().any(|it| it.options().value("cookie") == Some(&value))
                {
                    value.push('_');
                }
                copy += &format!(" cookie {value}");
            }
            ("addr" | "agent-addr", Slot::First) | ("port", Slot::Second) => drop(words.next()),
            ("id" | "track" | "agent-port" | "agent-send", _) => drop(words.next()),
            ("backup" | "disabled", Slot::First) | ("agent-check" | "no-check", _) => {}
            _ => copy += &format!(" {word}"),
        }
    }
    copy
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
    // HAProxy ends a line at an empty word.
    if options
        .with_variables()
        .any(|word| reading.variables.value(word).is_none_or(|it| it.is_empty()))
        && options.switch("agent-check").is_none()
    {
        return Err("an option has a variable that may be empty, or stand for several words. Write the options out".to_owned());
    }
    let (instance, asked) =
        (node.slot.with_name(&reading.view.group).to_string(), reading.asks_for(&options));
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
        (has_agent || options.value("agent-inter").is_some(), AGENT_INTERVAL.join(" ")),
        (is_asked, format!("agent-send \"{instance}\\n\"")),
    ];
    // HAProxy would ask the agent at the address of the check.
    let is_elsewhere =
        !has_agent && ["addr", "agent-addr"].iter().any(|it| options.value(it).is_some());
    let address = node
        .host
        .as_ref()
        .filter(|_| is_elsewhere)
        .map(|host| format!("agent-addr {}", host.trim_matches(['[', ']'])));
    added.extend(
        wanted.into_iter().filter(|(is_there, _)| !is_there).map(|(_, words)| words).chain(address),
    );
    Ok(with_words(line, &added))
}
