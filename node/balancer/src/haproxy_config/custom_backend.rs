//! Extends a custom backend (one that an admin wrote). baton adds only what the servers need to be
//! drained.
//!
//! A node has one `server` line per slot (a port on which it can run a release).

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::slot::Slot;

use super::additions::AGENT_INTERVAL;
use super::server_lines::{BackendParser, BackendSection, GroupRelation, ServerLine};
use super::settings::inherited_defaults;
use super::syntax::{append_words, raw_words, with_word_at, words};
use baton_api::view::BalancerServer;

/// Line that baton cannot handle.
pub struct UnsupportedLine {
    /// Index of the line in the whole configuration.
    pub line_index: usize,
    pub reason: String,
}

pub struct RewrittenBackend {
    pub lines: Vec<String>,
    /// Maps the old name of each renamed server to the name of its node.
    pub renames: BTreeMap<String, String>,
}

/// Returns the backend with each of the group's servers named after its node, and with an agent
/// check. The main backend also gets the missing nodes and health checks. Extra backends get no
/// health checks, because the verification after a reload would not notice a harmful check there.
pub fn rewrite(
    parser: &BackendParser<'_>,
    backend: &BackendSection<'_>,
    is_main: bool,
) -> Result<RewrittenBackend, UnsupportedLine> {
    let is_missing = |node: &&BalancerServer| !backend.has_node(node);
    let missing_nodes = parser.view.servers.iter().filter(is_missing);
    let nodes_to_add =
        Vec::from_iter(missing_nodes.clone().filter(|it| is_main && it.slot == Slot::First));
    let template =
        backend.members().rfind(|(_, node)| node.slot == Slot::First).map(|(server, _)| server);
    if !nodes_to_add.is_empty() {
        if let Some((server, reason)) = backend.first_unclear() {
            return Err(UnsupportedLine {
                line_index: server.line_index,
                reason: reason.to_owned(),
            });
        }
        if let Some(server) = template.filter(|it| it.is_conditional) {
            return Err(UnsupportedLine {
                line_index: server.line_index,
                reason: format!(
                    "it stands under a condition, so add the line of {} yourself",
                    join_names(&nodes_to_add)
                ),
            });
        }
    }
    // HAProxy needs weights of 100 to send a small share of the requests to one server. If any
    // server has a weight, all weights stay. Otherwise every server gets 100.
    let has_no_weights = backend.servers.iter().all(|it| it.options().value("weight").is_none());
    let (names, mut lines) = (new_names(backend, &nodes_to_add)?, Vec::new());
    for (at, text) in
        backend.lines.clone().zip(parser.lines.get(backend.lines.clone()).unwrap_or_default())
    {
        let Some(server) = backend.servers.iter().find(|it| it.line_index == at) else {
            lines.push((*text).to_owned());
            continue;
        };
        let mut new_lines = vec![(
            names
                .get(server.name)
                .map_or_else(|| (*text).to_owned(), |it| with_word_at(text, 1, it)),
            server.node(),
        )];
        let mut has_relative_port = false;
        if let GroupRelation::Member(node, address) = &server.relation {
            has_relative_port = address.relative_port.is_some();
            let second_line = |line: &str, first_slot: &BalancerServer, host: &str| {
                let second_slot = missing_nodes.clone().find(|node| {
                    node.name == Slot::Second.with_name(&first_slot.name).to_string()
                })?;
                Some((
                    copy_server_line(
                        backend,
                        line,
                        second_slot,
                        &format!("{host}:{}", second_slot.port?),
                    ),
                    Some(second_slot),
                ))
            };
            new_lines.extend(second_line(text, node, &address.before_port));
            for new_node in
                nodes_to_add.iter().filter(|_| template.is_some_and(|it| it.line_index == at))
            {
                let reason = || format!("{} has announced no address", new_node.name);
                let (host, port) = new_node
                    .host
                    .as_ref()
                    .zip(new_node.port)
                    .ok_or_else(|| UnsupportedLine { line_index: at, reason: reason() })?;
                let port = address
                    .relative_port
                    .clone()
                    .filter(|_| new_node.port == node.port)
                    .unwrap_or_else(|| port.to_string());
                let line = copy_server_line(
                    backend,
                    text,
                    new_node,
                    format!("{host}:{port}").trim_end_matches(':'),
                );
                let second_slot_line = second_line(&line, new_node, host);
                new_lines.extend([(line, Some(*new_node))].into_iter().chain(second_slot_line));
            }
        }
        for (line, node) in &new_lines {
            let needs_check_port =
                has_relative_port && node.is_some_and(|it| it.slot == Slot::First);
            let completed = add_drain_options(
                parser,
                server,
                line,
                *node,
                NeededOptions { check: is_main, weight: has_no_weights, port: needs_check_port },
            );
            lines.push(completed.map_err(|reason| UnsupportedLine { line_index: at, reason })?);
        }
    }
    // HAProxy considers a new server available until its first check, although its service may not
    // be listening yet.
    let mut settings = inherited_defaults(parser.lines, backend.lines.start)
        .into_iter()
        .chain(lines.iter().map(String::as_str));
    let has_redispatch = settings.any(|line| words(line).any(|it| it == "redispatch"));
    drop(settings);
    if lines.len() > backend.lines.len() && !has_redispatch {
        lines.insert(1, "    option redispatch 1".to_owned());
    }
    Ok(RewrittenBackend { lines, renames: names })
}

fn join_names(nodes: &[&BalancerServer]) -> String {
    Vec::from_iter(nodes.iter().map(|it| it.name.as_str())).join(", ")
}

/// Returns the new name of each server that needs one. The node that reads HAProxy identifies a
/// server by its node's name.
fn new_names(
    backend: &BackendSection<'_>,
    nodes_to_add: &[&BalancerServer],
) -> Result<BTreeMap<String, String>, UnsupportedLine> {
    let mut name_owners: BTreeMap<&str, &str> = BTreeMap::new();
    // If two servers lead to one node, the one that already has the node's name keeps it.
    for (server, node) in backend.members() {
        if server.name == node.name || !name_owners.contains_key(node.name.as_str()) {
            name_owners.insert(&node.name, server.name);
        }
    }
    // Each branch of a condition may have a line for the node.
    let owns_name = |server: &ServerLine<'_>, node: &BalancerServer| {
        server.is_conditional || name_owners.get(node.name.as_str()) == Some(&server.name)
    };
    let is_needed = |name: &str| {
        name_owners.contains_key(name) || nodes_to_add.iter().any(|it| it.name == name)
    };
    let conflicts = |server: &&ServerLine<'_>| {
        is_needed(server.name) && !server.node().is_some_and(|node| owns_name(server, node))
    };
    if let Some(ServerLine { line_index: at, name, .. }) = backend.servers.iter().find(conflicts) {
        return Err(UnsupportedLine {
            line_index: *at,
            reason: format!(
                "it has the name of the server {name}, but another address or port. Correct it, or rename the server"
            ),
        });
    }
    let renamed = backend
        .members()
        .filter(|(server, node)| server.name != node.name && owns_name(server, node));
    Ok(renamed.map(|(server, node)| (server.name.to_owned(), node.name.clone())).collect_map())
}

/// Copies a server line for a new node, or for the second slot of the same node. Options that apply
/// only to the original are dropped.
fn copy_server_line(
    backend: &BackendSection<'_>,
    line: &str,
    new_node: &BalancerServer,
    address: &str,
) -> String {
    let indent = line.strip_suffix(line.trim_start()).unwrap_or_default();
    let (mut copy, mut words) =
        (format!("{indent}server {} {address}", new_node.name), raw_words(line).skip(3));
    while let Some(word) = words.next() {
        match (word, new_node.slot) {
            ("cookie", slot) => {
                let second_slot_cookie = format!("{}-2", words.next().unwrap_or_default());
                let mut value = slot.pick([new_node.name.clone(), second_slot_cookie]);
                while backend
                    .servers
                    .iter()
                    .any(|server| server.options().value("cookie") == Some(&value))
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

/// Options to add to a line that does not have them yet.
struct NeededOptions {
    check: bool,
    weight: bool,
    /// Port for the check. It is needed if the address has no fixed port.
    port: bool,
}

/// Returns `line` with all options that a drain of `node` needs. The line inherits the same
/// defaults as `server`.
fn add_drain_options<'a>(
    parser: &BackendParser<'_>,
    server: &ServerLine<'a>,
    line: &'a str,
    node: Option<&BalancerServer>,
    needed: NeededOptions,
) -> Result<String, String> {
    let (options, mut added) = (server.options_for_line(line), Vec::new());
    // HAProxy refuses a check beside `track`.
    if let Some(node) = node.filter(|_| {
        needed.check && options.flag("check").is_none() && options.value("track").is_none()
    }) {
        added.push("check".to_owned());
        added.extend(
            node.port
                .filter(|_| needed.port && options.value("port").is_none())
                .map(|port| format!("port {port}")),
        );
    }
    added.extend(needed.weight.then(|| "weight 100".to_owned()));
    let Some((node, port)) = node.and_then(|it| Some((it, it.agent_port?))) else {
        return Ok(append_words(line, &added));
    };
    // HAProxy ends a line at an empty word.
    if options
        .with_variables()
        .any(|word| parser.variables.expand(word).is_none_or(|it| it.is_empty()))
        && options.flag("agent-check").is_none()
    {
        return Err("an option has a variable that may be empty, or stand for several words. Write the options out".to_owned());
    }
    let (instance, queried_instance) =
        (node.slot.with_name(&parser.view.group).to_string(), parser.queried_instance(&options));
    let has_agent_port = options.value("agent-port").and_then(|it| parser.variables.expand(it))
        == Some(port.to_string());
    let has_agent = options.flag("agent-check") == Some(true);
    let queries_this_group = queried_instance
        .as_ref()
        .is_some_and(|agent_send| agent_send.split(':').next() == Some(&parser.view.group));
    if has_agent && !has_agent_port && !queries_this_group {
        return Err(format!(
            "it has an agent-check of its own, and HAProxy asks only one agent. Remove it, so that baton can add its own at port {port}"
        ));
    }
    // An admin may have chosen to follow the agent of another group.
    let has_agent_send = queried_instance
        .is_some_and(|agent_send| agent_send == instance || (has_agent && !queries_this_group));
    let required_options = [
        (has_agent, "agent-check".to_owned()),
        (has_agent_port, format!("agent-port {port}")),
        (has_agent || options.value("agent-inter").is_some(), AGENT_INTERVAL.join(" ")),
        (has_agent_send, format!("agent-send \"{instance}\\n\"")),
    ];
    // HAProxy would query the agent at the address of the health check.
    let needs_agent_addr =
        !has_agent && ["addr", "agent-addr"].iter().any(|it| options.value(it).is_some());
    let agent_addr_option = node
        .host
        .as_ref()
        .filter(|_| needs_agent_addr)
        .map(|host| format!("agent-addr {}", host.trim_matches(['[', ']'])));
    added.extend(
        required_options
            .into_iter()
            .filter(|(is_set, _)| !is_set)
            .map(|(_, words)| words)
            .chain(agent_addr_option),
    );
    Ok(append_words(line, &added))
}
