//! Lines of servers in a configuration, and the node that each one leads to.

use std::net::IpAddr;
use std::ops::{Range, RangeInclusive};

use super::settings::defaults;
use super::syntax::{
    Variables, backend_name, depths, keyword, sections, target, words, written_words,
};
use baton_api::view::{BalancerServer, BalancerView};

/// Function that returns the addresses of a host, the most direct one first.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Vec<IpAddr>;

/// Section that can have servers.
pub struct Backend<'a> {
    pub name: &'a str,
    /// Lines of the section in the whole configuration.
    pub lines: Range<usize>,
    /// Whether it stands between baton's markers.
    pub is_batons: bool,
    pub servers: Vec<Server<'a>>,
}

/// Line `server` or `server-template`.
pub struct Server<'a> {
    /// Position in the whole configuration.
    pub at: usize,
    pub text: &'a str,
    pub name: &'a str,
    pub kind: Kind<'a>,
    /// Options that it gets from `default-server`.
    inherited: Vec<&'a str>,
    /// Whether it stands between `.if` and `.endif`.
    pub is_conditional: bool,
}

/// Relation of a server to the group.
pub enum Kind<'a> {
    Member(&'a BalancerServer, Address),
    /// The server is on the host of this node, at another port.
    Beside(&'a BalancerServer),
    Foreign,
    /// baton cannot tell, or cannot use the line, for this reason.
    Unclear(&'static str),
}

/// Address of a server.
pub struct Address {
    /// Text before the port, with a prefix such as `ipv4@`.
    pub before_port: String,
    /// Offset such as `+1000`, or nothing, if HAProxy goes by the port at which the request has arrived.
    pub relative_port: Option<String>,
}

impl<'a> Backend<'a> {
    /// Returns the servers that lead to nodes of the group.
    pub fn members(&self) -> impl DoubleEndedIterator<Item = (&Server<'a>, &'a BalancerServer)> {
        self.servers.iter().filter_map(|it| Some((it, it.node()?)))
    }

    pub fn has(&self, node: &BalancerServer) -> bool {
        self.members().any(|(_, it)| it.name == node.name)
    }

    /// Returns the first line that may lead to the group, and that baton cannot use.
    pub fn unclear(&self) -> Option<(&Server<'a>, &'static str)> {
        self.servers
            .iter()
            .find_map(|it| if let Kind::Unclear(why) = it.kind { Some((it, why)) } else { None })
    }
}

impl<'a> Server<'a> {
    pub fn node(&self) -> Option<&'a BalancerServer> {
        if let Kind::Member(node, _) = self.kind { Some(node) } else { None }
    }

    /// Returns the same server with another line.
    pub fn options_of(&self, line: &'a str) -> Options<'a> {
        Options(self.inherited.iter().copied().chain(written_words(line).skip(3)).collect())
    }

    pub fn options(&self) -> Options<'a> {
        self.options_of(self.text)
    }
}

/// Options of a server as they are written. Later ones override earlier ones.
pub struct Options<'a>(Vec<&'a str>);

impl<'a> Options<'a> {
    /// Returns whether a switch is on, or off by its `no-` form; `None` if neither is written.
    pub fn switch(&self, name: &str) -> Option<bool> {
        self.0.iter().rev().find(|it| it.trim_start_matches("no-") == name).map(|it| *it == name)
    }

    /// Returns the words with a variable.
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

/// Whole configuration, as one group sees it.
pub struct Reading<'a> {
    pub lines: &'a [&'a str],
    pub variables: &'a Variables,
    pub view: &'a BalancerView,
    pub lookup: Lookup<'a>,
}

impl<'a> Reading<'a> {
    pub fn backends(&self) -> Vec<Backend<'a>> {
        let depths = depths(self.lines);
        let backend = |lines: Range<usize>| {
            let name = backend_name(self.lines.get(lines.start)?)?;
            let above = lines.start.checked_sub(1).and_then(|at| self.lines.get(at)).unwrap_or(&"");
            let options = |line: &'a str| {
                written_words(line).skip(1).filter(move |_| keyword(line) == "default-server")
            };
            let mut inherited =
                Vec::from_iter(defaults(self.lines, lines.start).into_iter().flat_map(options));
            let mut servers = Vec::new();
            for (at, text) in lines.clone().zip(self.lines.get(lines.clone())?.iter().copied()) {
                inherited.extend(options(text));
                if let Some(kind) = self.kind(name, text) {
                    let (name, inherited) = (words(text).nth(1)?, inherited.clone());
                    let is_conditional = depths.get(at) > depths.get(lines.start);
                    servers.push(Server { at, text, name, kind, inherited, is_conditional });
                }
            }
            Some(Backend {
                name,
                lines,
                is_batons: above.trim().starts_with("# baton: begin of backend"),
                servers,
            })
        };
        sections(self.lines).into_iter().filter_map(backend).collect()
    }

    /// Returns what a line of a backend leads to; `None` if it defines no server.
    fn kind(&self, backend: &str, line: &str) -> Option<Kind<'a>> {
        let (name, word, is_template) = match written_words(line).collect::<Vec<_>>()[..] {
            ["server", name, address, ..] => (name.trim_matches(['"', '\'']), address, false),
            ["server-template", name, _, address, ..] => (name, address, true),
            _ => return None,
        };
        let Some(address) = self.variables.value(word) else {
            return Some(Kind::Unclear(
                "its address has a variable that neither the files nor the start of HAProxy set",
            ));
        };
        let (family, rest) = address.rsplit_once('@').unwrap_or(("", &address));
        if rest.starts_with('/')
            || ["unix", "ux", "abns", "fd", "sockpair"].iter().any(|it| family.contains(it))
        {
            return Some(Kind::Foreign);
        }
        let (host, port) =
            rest.rsplit_once(':').filter(|_| !rest.ends_with(']')).unwrap_or((rest, ""));
        let before_port = address.split_at(address.len() - rest.len() + host.len()).0.to_owned();
        let has_port = port.starts_with(|it: char| it.is_ascii_digit());
        // Without a port, or with a sign before it, HAProxy goes by that of the frontend.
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
        let at_port = Vec::from_iter(
            self.view.servers.iter().filter(|it| it.port.and_then(is_reached) == Some(true)),
        );
        if is_template {
            // The records of a service in DNS bring their own ports.
            let may_be_group = !at_port.is_empty() || host.starts_with('_');
            let why = "server-template numbers its servers, and baton needs a line `server` for each node";
            return Some(if may_be_group { Kind::Unclear(why) } else { Kind::Foreign });
        }
        let host = host.trim_matches(['[', ']']);
        if let Some(node) = self.node(&at_port, name, host) {
            return Some(Kind::Member(
                node,
                Address { before_port, relative_port: (!has_port).then(|| port.to_owned()) },
            ));
        }
        // A name is not looked up for this, because a file can have thousands.
        let is_host = |node: &&BalancerServer| {
            node.name == host
                || node.host.as_ref().is_some_and(|it| it.trim_matches(['[', ']']) == host)
        };
        Some(self.view.servers.iter().find(is_host).map_or(Kind::Foreign, Kind::Beside))
    }

    /// Returns the node at an address, whatever the line calls it. Another address may still lead to the node that it names.
    fn node(
        &self,
        nodes: &[&'a BalancerServer],
        name: &str,
        host: &str,
    ) -> Option<&'a BalancerServer> {
        let addresses = if nodes.is_empty() { Vec::new() } else { (self.lookup)(host) };
        let fit = |node: &BalancerServer| {
            let own = node.host.as_deref().unwrap_or_default().trim_matches(['[', ']']);
            let of_node = if own.is_empty() { Vec::new() } else { (self.lookup)(own) };
            let is_exact = !own.is_empty()
                && (own.eq_ignore_ascii_case(host)
                    || of_node.first().is_some_and(|it| addresses.first() == Some(it)));
            [
                is_exact,
                of_node.iter().any(|it| addresses.contains(it)),
                name == node.name || host.eq_ignore_ascii_case(&node.name),
            ]
        };
        let fits = nodes
            .iter()
            .rev()
            .map(|node| (fit(node), *node))
            .filter(|(fit, _)| fit.contains(&true));
        fits.max_by_key(|(fit, _)| *fit).map(|(_, node)| node)
    }

    /// Returns the ports of the frontends that send to a backend.
    fn bound_ports(&self, backend: &str) -> Vec<RangeInclusive<u16>> {
        let sections = sections(self.lines).into_iter().filter_map(|it| self.lines.get(it));
        let frontends =
            sections.filter(move |lines| lines.iter().any(|line| target(line) == Some(backend)));
        let binds = frontends.flatten().filter(|line| keyword(line) == "bind");
        let addresses = Vec::from_iter(
            binds.filter_map(|line| self.variables.value(written_words(line).nth(1)?)),
        );
        let range = |address: &str| {
            let ports = address.rsplit_once(':')?.1;
            let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
            Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
        };
        Vec::from_iter(addresses.iter().flat_map(|it| it.split(',')).filter_map(range))
    }

    /// Returns the instance for which the agent-check of a server asks.
    pub fn asks_for(&self, options: &Options<'_>) -> Option<String> {
        Some(
            self.variables
                .value(options.value("agent-send")?)
                .unwrap_or_default()
                .trim()
                .to_owned(),
        )
    }
}
