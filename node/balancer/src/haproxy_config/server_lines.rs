//! Parses the `server` lines of an HAProxy configuration, and matches each one with the node that
//! it leads to.

use std::net::IpAddr;
use std::ops::{Range, RangeInclusive};

use super::settings::inherited_defaults;
use super::syntax::{
    ConfigVariables, backend_name, condition_depths, keyword, raw_words, sections, target_backend,
    words,
};
use baton_api::view::{BalancerServer, BalancerView};

/// Function that returns the addresses of a host, the most direct one first.
pub type HostResolver<'a> = &'a dyn Fn(&str) -> Vec<IpAddr>;

/// A `backend` or `listen` section.
pub struct BackendSection<'a> {
    pub name: &'a str,
    /// Lines of the section in the whole configuration.
    pub lines: Range<usize>,
    /// Whether it stands between baton's markers.
    pub is_generated: bool,
    pub servers: Vec<ServerLine<'a>>,
}

/// A `server` or `server-template` line.
pub struct ServerLine<'a> {
    /// Index of the line in the whole configuration.
    pub line_index: usize,
    pub text: &'a str,
    pub name: &'a str,
    pub relation: GroupRelation<'a>,
    /// Options that it gets from `default-server`.
    inherited_options: Vec<&'a str>,
    /// Whether it stands between `.if` and `.endif`.
    pub is_conditional: bool,
}

/// Relation of a server to the group.
pub enum GroupRelation<'a> {
    Member(&'a BalancerServer, ServerLineAddress),
    /// The server is on this node's host, but at another port.
    OtherPort(&'a BalancerServer),
    Unrelated,
    /// baton cannot determine the relation, or cannot use the line, for this reason.
    Unclear(&'static str),
}

pub struct ServerLineAddress {
    /// Text before the port, with a prefix such as `ipv4@`.
    pub before_port: String,
    /// Set if HAProxy uses the port at which the request arrived: an offset such as `+1000`, or an
    /// empty string.
    pub relative_port: Option<String>,
}

impl<'a> BackendSection<'a> {
    /// Returns the servers that lead to nodes of the group.
    pub fn members(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&ServerLine<'a>, &'a BalancerServer)> {
        self.servers.iter().filter_map(|it| Some((it, it.node()?)))
    }

    pub fn has_node(&self, node: &BalancerServer) -> bool {
        self.members().any(|(_, it)| it.name == node.name)
    }

    /// Returns the first line that may lead to the group, and that baton cannot use.
    pub fn first_unclear(&self) -> Option<(&ServerLine<'a>, &'static str)> {
        self.servers.iter().find_map(|server| {
            if let GroupRelation::Unclear(reason) = server.relation {
                Some((server, reason))
            } else {
                None
            }
        })
    }
}

impl<'a> ServerLine<'a> {
    pub fn node(&self) -> Option<&'a BalancerServer> {
        if let GroupRelation::Member(node, _) = self.relation { Some(node) } else { None }
    }

    /// Returns the options that this server would have if `line` were its text.
    pub fn options_for_line(&self, line: &'a str) -> ServerOptions<'a> {
        ServerOptions(
            self.inherited_options.iter().copied().chain(raw_words(line).skip(3)).collect(),
        )
    }

    pub fn options(&self) -> ServerOptions<'a> {
        self.options_for_line(self.text)
    }
}

/// Options of a server as they are written. Later ones override earlier ones.
pub struct ServerOptions<'a>(Vec<&'a str>);

impl<'a> ServerOptions<'a> {
    /// Returns whether a switch is on, or off by its `no-` form; `None` if neither is written.
    pub fn flag(&self, name: &str) -> Option<bool> {
        self.0.iter().rev().find(|it| it.trim_start_matches("no-") == name).map(|it| *it == name)
    }

    /// Returns the words that contain a variable.
    pub fn with_variables(&self) -> impl Iterator<Item = &'a str> {
        self.0.iter().copied().filter(|it| it.contains('$'))
    }

    pub fn value(&self, name: &str) -> Option<&'a str> {
        self.0
            .windows(2)
            .rev()
            .find_map(|pair| pair.last().filter(|_| pair.first() == Some(&name)))
            .copied()
    }
}

/// Parses the backends of a whole configuration, relative to one group.
pub struct BackendParser<'a> {
    pub lines: &'a [&'a str],
    pub variables: &'a ConfigVariables,
    pub view: &'a BalancerView,
    pub lookup: HostResolver<'a>,
}

impl<'a> BackendParser<'a> {
    pub fn backends(&self) -> Vec<BackendSection<'a>> {
        let depths = condition_depths(self.lines);
        let backend = |lines: Range<usize>| {
            let name = backend_name(self.lines.get(lines.start)?)?;
            let line_above =
                lines.start.checked_sub(1).and_then(|at| self.lines.get(at)).unwrap_or(&"");
            let options = |line: &'a str| {
                raw_words(line).skip(1).filter(move |_| keyword(line) == "default-server")
            };
            let mut inherited_options = Vec::from_iter(
                inherited_defaults(self.lines, lines.start).into_iter().flat_map(options),
            );
            let mut servers = Vec::new();
            for (at, text) in lines.clone().zip(self.lines.get(lines.clone())?.iter().copied()) {
                inherited_options.extend(options(text));
                if let Some(server_relation) = self.classify(name, text) {
                    let (name, inherited_options) =
                        (words(text).nth(1)?, inherited_options.clone());
                    let is_conditional = depths.get(at) > depths.get(lines.start);
                    servers.push(ServerLine {
                        line_index: at,
                        text,
                        name,
                        relation: server_relation,
                        inherited_options,
                        is_conditional,
                    });
                }
            }
            Some(BackendSection {
                name,
                lines,
                is_generated: line_above.trim().starts_with("# baton: begin of backend"),
                servers,
            })
        };
        sections(self.lines).into_iter().filter_map(backend).collect()
    }

    /// Returns what a line of a backend leads to; `None` if it defines no server.
    fn classify(&self, backend: &str, line: &str) -> Option<GroupRelation<'a>> {
        let (name, word, is_template) = match raw_words(line).collect::<Vec<_>>()[..] {
            ["server", name, address, ..] => (name.trim_matches(['"', '\'']), address, false),
            ["server-template", name, _, address, ..] => (name, address, true),
            _ => return None,
        };
        let Some(address) = self.variables.expand(word) else {
            return Some(GroupRelation::Unclear(
                "its address has a variable that neither the files nor the start of HAProxy set",
            ));
        };
        let (family, host_and_port) = address.rsplit_once('@').unwrap_or(("", &address));
        if host_and_port.starts_with('/')
            || ["unix", "ux", "abns", "fd", "sockpair"].iter().any(|it| family.contains(it))
        {
            return Some(GroupRelation::Unrelated);
        }
        let (host, port) = host_and_port
            .rsplit_once(':')
            .filter(|_| !host_and_port.ends_with(']'))
            .unwrap_or((host_and_port, ""));
        let before_port =
            address.split_at(address.len() - host_and_port.len() + host.len()).0.to_owned();
        let has_port = port.starts_with(|it: char| it.is_ascii_digit());
        // Without a port, or with a sign before it, HAProxy derives the port from the frontend's.
        let (ports, offset) = match has_port {
            true => (Vec::from_iter(port.parse().ok().map(|it: u16| it..=it)), Some(0)),
            false => (
                self.bound_ports(backend),
                if port.is_empty() { Some(0) } else { port.parse::<i32>().ok() },
            ),
        };
        let is_reached = |port: u16| {
            Some(
                u16::try_from(i32::from(port).checked_sub(offset?)?)
                    .is_ok_and(|port| ports.iter().any(|it| it.contains(&port))),
            )
        };
        let nodes_at_port = Vec::from_iter(
            self.view
                .servers
                .iter()
                .filter(|server| server.port.and_then(is_reached) == Some(true)),
        );
        if is_template {
            // DNS SRV records carry their own ports.
            let may_be_group = !nodes_at_port.is_empty() || host.starts_with('_');
            let reason = "server-template numbers its servers, and baton needs a line `server` for each node";
            return Some(if may_be_group {
                GroupRelation::Unclear(reason)
            } else {
                GroupRelation::Unrelated
            });
        }
        let host = host.trim_matches(['[', ']']);
        if let Some(node) = self.match_node(&nodes_at_port, name, host) {
            return Some(GroupRelation::Member(
                node,
                ServerLineAddress {
                    before_port,
                    relative_port: (!has_port).then(|| port.to_owned()),
                },
            ));
        }
        // Host names are not resolved here, because a file can have thousands.
        let is_host = |node: &&BalancerServer| {
            node.name == host
                || node.host.as_ref().is_some_and(|it| it.trim_matches(['[', ']']) == host)
        };
        Some(
            self.view
                .servers
                .iter()
                .find(is_host)
                .map_or(GroupRelation::Unrelated, GroupRelation::OtherPort),
        )
    }

    /// Returns the node that best matches a line: by exact address, then by any shared address, and
    /// then by name.
    fn match_node(
        &self,
        nodes: &[&'a BalancerServer],
        name: &str,
        host: &str,
    ) -> Option<&'a BalancerServer> {
        let addresses = if nodes.is_empty() { Vec::new() } else { (self.lookup)(host) };
        let score = |node: &BalancerServer| {
            let node_host = node.host.as_deref().unwrap_or_default().trim_matches(['[', ']']);
            let node_ips = if node_host.is_empty() { Vec::new() } else { (self.lookup)(node_host) };
            let is_exact = !node_host.is_empty()
                && (node_host.eq_ignore_ascii_case(host)
                    || node_ips.first().is_some_and(|it| addresses.first() == Some(it)));
            [
                is_exact,
                node_ips.iter().any(|it| addresses.contains(it)),
                name == node.name || host.eq_ignore_ascii_case(&node.name),
            ]
        };
        let scores = nodes
            .iter()
            .rev()
            .map(|node| (score(node), *node))
            .filter(|(score, _)| score.contains(&true));
        scores.max_by_key(|(score, _)| *score).map(|(_, node)| node)
    }

    /// Returns the ports of the frontends that send to a backend.
    fn bound_ports(&self, backend: &str) -> Vec<RangeInclusive<u16>> {
        let sections = sections(self.lines).into_iter().filter_map(|it| self.lines.get(it));
        let frontends = sections
            .filter(move |lines| lines.iter().any(|line| target_backend(line) == Some(backend)));
        let binds = frontends.flatten().filter(|line| keyword(line) == "bind");
        let addresses =
            Vec::from_iter(binds.filter_map(|line| self.variables.expand(raw_words(line).nth(1)?)));
        let range = |address: &str| {
            let ports = address.rsplit_once(':')?.1;
            let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
            Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
        };
        Vec::from_iter(addresses.iter().flat_map(|it| it.split(',')).filter_map(range))
    }

    /// Returns the instance name that a server's `agent-send` sends to the agent.
    pub fn queried_instance(&self, options: &ServerOptions<'_>) -> Option<String> {
        Some(
            self.variables
                .expand(options.value("agent-send")?)
                .unwrap_or_default()
                .trim()
                .to_owned(),
        )
    }
}
