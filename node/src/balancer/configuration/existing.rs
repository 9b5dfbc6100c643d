//! A backend that somebody else wrote: baton only adds what its servers need to be drained.

use std::collections::BTreeMap;
use std::net::ToSocketAddrs as _;
use std::ops::Range;

use baton_protocol::slot::Slot;

use crate::api::view::{BalancerServer, BalancerView};

/// Words that begin a section of HAProxy's configuration.
const SECTIONS: [&str; 14] = [
    "backend",
    "cache",
    "defaults",
    "frontend",
    "global",
    "http-errors",
    "listen",
    "log-forward",
    "mailers",
    "peers",
    "program",
    "resolvers",
    "ring",
    "userlist",
];

/// Returns the name of the group's backend, and the configuration in which it has each server, under the name of its node and with
/// an agent-check. Returns `None` if there is no such backend, or if baton has written it.
///
/// # Errors
/// Several backends have all servers, and neither their agent-checks nor their names tell which one is meant; or the only one is
/// that of another group.
pub fn with_agents(
    before: &str,
    backend: Option<&str>,
    view: &BalancerView,
) -> Result<Option<(String, String)>, String> {
    let lines: Vec<_> = before.lines().collect();
    let is_wanted = |name: &str| backend.is_none_or(|wanted| wanted == name);
    let serves_group = |lines: &[&str]| {
        let has = |server| lines.iter().any(|line| is_of(line, server));
        let firsts = || view.servers.iter().filter(|it| it.slot == Slot::First);
        // A backend may have only some of the servers on purpose.
        let agent = format!("\"{}\\n\"", view.group);
        let is_known = backend.is_some() || lines.iter().any(|line| has_word(line, &agent));
        firsts().any(has) && (is_known || firsts().all(has))
    };
    let found = sections(&lines).into_iter().filter_map(|section| {
        let name = name_of(&section, &lines).filter(|name| is_wanted(name))?;
        serves_group(lines.get(section.clone())?).then(|| (name.to_owned(), section))
    });
    let mut found: Vec<_> = found.collect();
    // Sites that share their servers have a backend each.
    let rank = |(name, section): &(String, Range<usize>)| {
        let has = |word: &str| {
            lines.get(section.clone()).unwrap_or_default().iter().any(|line| has_word(line, word))
        };
        (has(&format!("\"{}\\n\"", view.group)), !has("agent-send"), *name == view.group.as_str())
    };
    let best = found.iter().map(rank).max();
    found.retain(|it| Some(rank(it)) == best);
    let Some((name, section)) = found.pop() else { return Ok(None) };
    if let Some((other, _)) = found.pop() {
        return Err(format!(
            "the backends {other} and {name} both have the servers of {}: name one with --backend",
            view.group
        ));
    }
    let asks_for_another =
        lines.get(section.clone()).unwrap_or_default().iter().any(|it| has_word(it, "agent-send"));
    if asks_for_another
        && backend.is_none()
        && best.is_some_and(|(asks_for_group, ..)| !asks_for_group)
    {
        let group = &view.group;
        return Err(format!(
            "the backend {name} has the servers of {group}, but its agent-check asks for something else. To use it all the same, add \
             --backend {name}. For a new one: --backend {group}"
        ));
    }
    let changed = with_all_nodes(lines.get(section.clone()).unwrap_or_default(), view);
    let changed = with_second_slots(&changed.iter().map(String::as_str).collect::<Vec<_>>(), view);
    let mut changed = completed(&changed.iter().map(String::as_str).collect::<Vec<_>>(), view);
    // HAProxy takes a new server for available until its first check, although its service may not listen yet.
    if changed.len() > section.len() && !changed.iter().any(|line| has_word(line, "redispatch")) {
        changed.insert(1, "    option redispatch 1".to_owned());
    }
    let mut all: Vec<_> = lines.iter().map(|line| (*line).to_owned()).collect();
    all.splice(section, changed);
    Ok(Some((name, all.join("\n") + "\n")))
}

/// Returns whether a frontend sends requests to a backend of this name.
pub fn is_used(config: &str, name: &str) -> bool {
    config.lines().any(|line| {
        let mut words = words(line);
        matches!(words.next(), Some("default_backend" | "use_backend" | "listen"))
            && words.next() == Some(name)
    })
}

/// Returns the name of a backend that somebody else wrote, and that has any server of the group.
pub fn find_partial(config: &str, view: &BalancerView) -> Option<String> {
    let lines: Vec<_> = config.lines().collect();
    let is_member = |line: &&str| view.servers.iter().any(|server| is_of(line, server));
    let mut serving = sections(&lines)
        .into_iter()
        .filter(|it| lines.get(it.clone()).unwrap_or_default().iter().any(is_member));
    serving.find_map(|section| name_of(&section, &lines)).map(str::to_owned)
}

/// Returns the old and the new name of each server in a backend that has kept its address, but not its name.
pub fn renamed<'a>(before: &'a str, after: &'a str, backend: &str) -> Vec<(&'a str, &'a str)> {
    let [old, new] = [before, after].map(|config| {
        let mut lines: Vec<_> = config.lines().collect();
        let servers =
            lines.drain(lines_of(&lines, backend).unwrap_or_default()).filter_map(server_in);
        servers.map(|(name, host, port)| ((host, port), name)).collect::<BTreeMap<_, _>>()
    });
    old.iter()
        .filter_map(|(address, name)| Some((*name, *new.get(address)?)))
        .filter(|(old, new)| old != new)
        .collect()
}

/// Returns the names of a backend's servers that have no agent-check.
pub fn list_undrained<'a>(config: &'a str, backend: &str) -> Vec<&'a str> {
    let mut lines: Vec<_> = config.lines().collect();
    let section = lines_of(&lines, backend).unwrap_or_default();
    let without = lines.drain(section).filter(|line| !has_word(line, "agent-check"));
    without.filter_map(server_in).map(|(name, ..)| name).collect()
}

/// Refuses to rename a server that another line refers to.
pub fn check_references(before: &str, after: &str, backend: &str) -> Result<(), String> {
    for (old, new) in renamed(before, after, backend) {
        let refers = |line: &&str| {
            line.contains(&format!("{backend}/{old}"))
                || (has_word(line, "use-server") && has_word(line, old))
        };
        if let Some(line) = after.lines().find(refers) {
            return Err(format!(
                "baton finds a server by the name of its node. Rename {old} to {new}, also in: {}",
                line.trim()
            ));
        }
    }
    Ok(())
}

/// Returns whether a line is the first one of a section.
pub fn begins_section(line: &str) -> bool {
    SECTIONS.contains(&line.split_whitespace().next().unwrap_or_default())
}

/// Returns whether the configuration has a backend of this name.
pub fn has_backend(config: &str, name: &str) -> bool {
    config.lines().any(|line| backend_name(line) == Some(name))
}

/// Returns the lines of the backend `name`, whoever has written it.
pub fn lines_of(lines: &[&str], name: &str) -> Option<Range<usize>> {
    sections(lines)
        .into_iter()
        .find(|section| lines.get(section.start).and_then(|it| backend_name(it)) == Some(name))
}

/// Returns the name of the section that a line begins, if it can have servers.
pub fn backend_name(line: &str) -> Option<&str> {
    let mut words = words(line);
    matches!(words.next(), Some("backend" | "listen")).then(|| words.next())?
}

/// Returns the lines of each section.
pub fn sections(lines: &[&str]) -> Vec<Range<usize>> {
    let starts =
        lines.iter().enumerate().filter(|(_, line)| begins_section(line)).map(|(at, _)| at);
    let starts: Vec<_> = starts.chain([lines.len()]).collect();
    starts.iter().zip(starts.iter().skip(1)).map(|(from, to)| *from..*to).collect()
}

/// Returns the name of a section, if it has servers and baton has not written it.
fn name_of<'a>(section: &Range<usize>, lines: &[&'a str]) -> Option<&'a str> {
    let above = section.start.checked_sub(1).and_then(|at| lines.get(at)).unwrap_or(&"");
    let is_ours = above.trim().starts_with("# baton: begin of backend");
    backend_name(lines.get(section.start)?).filter(|_| !is_ours)
}

/// Returns the name, host and port in the line of a server.
fn server_in(line: &str) -> Option<(&str, &str, u16)> {
    let mut words = line.split_whitespace();
    let name = words.next().filter(|word| *word == "server").and(words.next())?;
    let (host, port) = words.next()?.rsplit_once(':')?;
    Some((name, host, port.parse().ok()?))
}

/// Whether a line defines this server, by its name or its address. Servers of two groups differ in their ports.
fn is_of(line: &str, server: &BalancerServer) -> bool {
    let Some((name, host, _)) = server_in(line).filter(|(.., port)| Some(*port) == server.port)
    else {
        return false;
    };
    let addresses = |host: &str| format!("{host}:0").to_socket_addrs().into_iter().flatten();
    let is_there = |own: &String| addresses(own).any(|own| addresses(host).any(|it| it == own));
    name == server.name || host == server.name || server.host.as_ref().is_some_and(is_there)
}

/// Returns the lines of a section with a server for each node. The node beside HAProxy finds a server by the name of its node.
fn with_all_nodes(section: &[&str], view: &BalancerView) -> Vec<String> {
    let member = |line: &str| view.servers.iter().find(|server| is_of(line, server));
    let renamed = |line: &&str| {
        let ((indent, rest), (name, ..)) = (line.split_once("server")?, server_in(line)?);
        let new = member(line)?.name.as_str();
        let is_taken =
            section.iter().filter_map(|line| server_in(line)).any(|(name, ..)| name == new);
        (!is_taken).then(|| format!("{indent}server{}", rest.replacen(name, new, 1)))
    };
    let mut lines: Vec<_> =
        section.iter().map(|line| renamed(line).unwrap_or_else(|| (*line).to_owned())).collect();
    if let Some((at, last)) = section.iter().enumerate().rfind(|(_, line)| member(line).is_some()) {
        let is_new = |it: &&BalancerServer| {
            it.slot == Slot::First && !section.iter().any(|line| is_of(line, it))
        };
        lines.splice(
            at + 1..at + 1,
            view.servers.iter().filter(is_new).filter_map(|new| copy_for(last, new, &view.group)),
        );
    }
    lines
}

/// Returns the lines of a section with a server for each second slot, below that of the first.
fn with_second_slots(section: &[&str], view: &BalancerView) -> Vec<String> {
    let second_line = |line: &str| {
        let first = view.servers.iter().find(|server| is_of(line, server))?;
        let name = Slot::Second.of(&first.name).to_string();
        let second = view.servers.iter().find(|server| server.name == name)?;
        let is_missing = !section.iter().any(|line| is_of(line, second));
        is_missing.then(|| copy_for(line, second, &view.group))?
    };
    section
        .iter()
        .flat_map(|line| [Some((*line).to_owned()), second_line(line)])
        .flatten()
        .collect()
}

/// Returns a line for a new node, or for the second slot of the same node. Options stay, unless they concern only the original.
fn copy_for(line: &str, new: &BalancerServer, group: &str) -> Option<String> {
    let (indent, code) = split_comment(line).0.split_once("server")?;
    let mut words = code.split_whitespace().skip(1);
    let (host, _) = words.next()?.rsplit_once(':')?;
    let host = new.slot.pick([new.host.as_deref(), Some(host)])?;
    let mut copy = format!("{indent}server {} {host}:{}", new.name, new.port?);
    while let Some(word) = words.next() {
        match word {
            "cookie" if new.slot == Slot::First => {
                copy += &format!(" cookie {}", words.next().and(Some(&new.name))?)
            }
            "addr" if new.slot == Slot::First => drop(words.next()),
            "backup" | "disabled" if new.slot == Slot::First => {}
            "cookie" => copy += &format!(" cookie {}-2", words.next()?),
            "id" | "port" | "agent-send" => drop(words.next()),
            "agent-check" => {
                copy += &format!(" agent-check agent-send \"{}\\n\"", new.slot.of(&group))
            }
            _ => copy += &format!(" {word}"),
        }
    }
    Some(copy)
}

/// Returns the lines of a section with everything that a drain needs.
fn completed(section: &[&str], view: &BalancerView) -> Vec<String> {
    let is_server = |line: &&str| line.split_whitespace().next() == Some("server");
    // Without weights of 100, HAProxy cannot send a small share of the requests to a server. Present weights stay, and all
    // servers get the same.
    let has_weights = section.iter().any(|line| has_word(line, "weight"));
    let complete = |line: &&str| {
        let server = view.servers.iter().find(|server| is_of(line, server));
        let group = server.map(|it| it.slot).unwrap_or_default().of(&view.group);
        let agent = server.and_then(|server| server.agent_port).map(|port| {
            format!("agent-check agent-port {port} agent-inter 1s agent-send \"{group}\\n\"")
        });
        let wanted = [
            ("check", server.map(|_| "check".to_owned())),
            ("weight", (is_server(line) && !has_weights).then(|| "weight 100".to_owned())),
            ("agent-check", agent),
        ];
        let missing = wanted.into_iter().filter(|(word, _)| !has_word(line, word));
        let missing: Vec<_> = missing.filter_map(|(_, words)| words).collect();
        with_words(line, &missing)
    };
    section.iter().map(complete).collect()
}

/// Returns the words of a line, without its comment and without the quotes around a word.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    split_comment(line).0.split_whitespace().map(|word| word.trim_matches(['"', '\'']))
}

fn has_word(line: &str, wanted: &str) -> bool {
    split_comment(line).0.split_whitespace().any(|word| word == wanted)
}

/// Adds words to a line, before its comment.
fn with_words(line: &str, words: &[String]) -> String {
    if words.is_empty() {
        return line.to_owned();
    }
    let (code, comment) = split_comment(line);
    let gap = if comment.is_empty() { "" } else { " " };
    format!("{} {}{gap}{comment}", code.trim_end(), words.join(" "))
}

/// Splits a line at the `#` that begins its comment.
pub fn split_comment(line: &str) -> (&str, &str) {
    let (mut quote, mut is_escaped) = (None, false);
    for (at, sign) in line.char_indices() {
        if core::mem::take(&mut is_escaped) {
            continue;
        }
        match (quote, sign) {
            (None, '#') => return line.split_at(at),
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(sign),
            (Some(open), sign) if sign == open => quote = None,
            _ => {}
        }
    }
    (line, "")
}

/// Returns the tool that a comment names as the owner of the configuration.
pub fn manager(config: &str) -> Option<&'static str> {
    let comments = config.lines().filter(|line| line.trim_start().starts_with('#'));
    let comments = comments.collect::<String>().to_lowercase();
    ["Ansible", "Puppet", "Chef"].into_iter().find(|tool| comments.contains(&tool.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(port: u16) -> BalancerView {
        let server = |name: &str| BalancerServer {
            name: name.to_owned(),
            host: None,
            port: Some(port),
            agent_port: Some(7401),
            state: None,
            slot: Default::default(),
        };
        BalancerView {
            group: "web".to_owned(),
            servers: vec![server("web1"), server("web2")],
            ..BalancerView::default()
        }
    }

    #[test]
    fn only_a_comment_names_the_tool_that_manages_the_file() {
        assert_eq!(manager("global\n# BEGIN ANSIBLE MANAGED BLOCK\n"), Some("Ansible"));
        assert_eq!(manager("backend puppet\n"), None);
    }

    #[test]
    fn only_what_is_missing_is_added_to_the_servers_of_the_group() {
        let before = "frontend web\n  default_backend shop\nbackend shop\n  server web1 web1:80 check # rack 1\n  \
                      server web2 web2:80\n  server old old:80\nbackend api\n  server web1 a:81\n  server web2 b:81\n";
        let agent = r#"agent-check agent-port 7401 agent-inter 1s agent-send "web\n""#;
        let after = before
            .replace("web1:80 check #", &format!("web1:80 check weight 100 {agent} #"))
            .replace("web2:80\n", &format!("web2:80 check weight 100 {agent}\n"))
            .replace("old:80\n", "old:80 weight 100\n");
        let found = with_agents(before, None, &view(80)).unwrap().unwrap();
        assert_eq!(found, ("shop".to_owned(), after.clone()));
        let again = with_agents(&after, None, &view(80)).unwrap().unwrap();
        assert_eq!(again.1, after, "it is complete");
        assert_eq!(with_agents(before, Some("web"), &view(80)), Ok(None));
        assert_eq!(with_agents(before, None, &view(81)).unwrap().unwrap().0, "api");
    }

    #[test]
    fn servers_are_found_by_their_addresses_and_new_ones_are_added() {
        let mut view = view(80);
        view.servers[0].host = Some("10.0.0.1".to_owned());
        let before = "backend shop\n  server app1 10.0.0.1:80 cookie a\n  server e 10.0.0.2:80 cookie b maxconn 9\n";
        assert_eq!(with_agents(before, None, &view), Ok(None));
        assert_eq!(find_partial(before, &view).unwrap(), "shop");
        view.servers[1].host = Some("10.0.0.2".to_owned());
        let (_, after) = with_agents(before, None, &view).unwrap().unwrap();
        assert!(after.contains("  server web2 10.0.0.2:80 cookie b maxconn 9 check"), "{after}");
        view.servers.push(BalancerServer {
            name: "web3".to_owned(),
            host: Some("10.0.0.3".to_owned()),
            ..view.servers[0].clone()
        });
        let (_, after) = with_agents(&after, None, &view).unwrap().unwrap();
        assert!(
            after.contains(
                "  server web3 10.0.0.3:80 cookie web3 maxconn 9 check weight 100 agent-check"
            ),
            "{after}"
        );
    }

    #[test]
    fn weights_that_somebody_chose_stay() {
        let before = "backend shop\n  server web1 a:80 weight 5\n  server web2 b:80\n";
        let (_, after) = with_agents(before, None, &view(80)).unwrap().unwrap();
        assert!(after.contains("weight 5 check agent-check") && !after.contains("100"), "{after}");
    }

    #[test]
    fn of_several_backends_a_person_names_one() {
        let before = "backend a\n server web1 a:80\n server web2 b:80\n";
        let before = before.to_owned() + &before.replace("backend a", "backend b");
        assert!(with_agents(&before, None, &view(80)).unwrap_err().contains("--backend"));
        assert_eq!(with_agents(&before, Some("b"), &view(80)).unwrap().unwrap().0, "b");
    }

    #[test]
    fn of_the_backends_of_two_sites_the_free_one_or_that_with_the_groups_name_is_meant() {
        let backend =
            |name: &str| format!("backend {name}\n server web1 a:80\n server web2 b:80\n");
        let meant = |before: String| with_agents(&before, None, &view(80)).unwrap().unwrap().0;
        assert_eq!(meant(backend("web") + &backend("blog")), "web");
        let connected = with_agents(&backend("a"), None, &view(80)).unwrap().unwrap().1;
        assert_eq!(meant(connected.clone() + &backend("web")), "a");
        let taken = connected.replace("web\\n", "blog\\n");
        assert_eq!(meant(backend("b") + &taken), "b");
        assert!(with_agents(&taken, None, &view(80)).unwrap_err().contains("--backend web"));
    }

    #[test]
    fn a_backend_of_batons_own_is_left_to_baton() {
        let own =
            "# baton: begin of backend web\nbackend web\n server web1 a:80\n server web2 b:80\n";
        assert_eq!(with_agents(own, None, &view(80)), Ok(None));
        assert_eq!(with_agents("global\n", None, &view(80)), Ok(None));
        assert_eq!(with_agents("", None, &view(80)), Ok(None));
    }
}
