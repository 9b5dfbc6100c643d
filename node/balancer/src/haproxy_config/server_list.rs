//! Computes the text of an HAProxy file after a group's servers are added, moved or removed. It
//! does no I/O.

use std::net::IpAddr;

use baton_agent::server_list::{ServerList, ServerListEntry};
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_base::slot::Slot;

use super::edit::BackendEdit;
use super::settings::inherited_defaults;
use super::syntax::{backend_range, keyword, with_word_at, words};
use baton_api::view::{BalancerServer, BalancerView};

/// Returns the servers of a list, each at the address where its identity was verified.
pub(super) fn to_servers(list: &ServerList) -> Vec<BalancerServer> {
    let slots = list.iter().flat_map(|(name, entry)| {
        entry.ports.balanced_slots().map(move |slot| (name, entry, slot))
    });
    let server = |(name, entry, slot): (&NodeName, &ServerListEntry, Slot)| BalancerServer {
        name: slot.with_name(name).to_string(),
        slot,
        host: Some(host(entry)),
        port: entry.ports.for_slot(slot),
        agent_port: entry.ports.agent_check,
        state: None,
    };
    slots.map(server).collect()
}

fn host(entry: &ServerListEntry) -> String {
    match entry.ip {
        Some(IpAddr::V6(ip)) => format!("[{ip}]"),
        Some(ip) => ip.to_string(),
        None => entry.host.clone(),
    }
}

/// Returns `text` with the servers of `backends` changed from the `old` list to the `new` one. The
/// main backend comes first.
///
/// # Errors
/// The backend has a line that baton cannot handle.
pub(super) fn update_text(
    edit: &BackendEdit<'_>,
    text: &str,
    backends: &[&str],
    [old, new]: [&ServerList; 2],
) -> Result<String, String> {
    let with_list = |list: &ServerList, text: &str| {
        let view = BalancerView { servers: to_servers(list), ..edit.view.clone() };
        BackendEdit { view: &view, ..*edit }.apply_to(text).map(|edited| edited.text)
    };
    let text = with_state_file(edit, text, backends.first().copied().unwrap_or_default());
    let with_new_addresses = map_server_lines(&text, backends, |name, line| {
        let addresses = old.get(name).zip(new.get(name));
        Some(
            addresses.map_or_else(|| line.to_owned(), |(old, new)| replace_address(line, old, new)),
        )
    });
    // Add before removing: a new server copies the options of an existing one, which may be about
    // to leave.
    let with_old_and_new_servers =
        with_list(&old.clone().into_iter().chain(new.clone()).collect_map(), &with_new_addresses)?;
    let stays = |name: &NodeName| new.contains_key(name) || !old.contains_key(name);
    with_list(
        new,
        &map_server_lines(&with_old_and_new_servers, backends, |name, line| {
            stays(name).then(|| line.to_owned())
        }),
    )
}

/// Maps each `server` line of these backends through `change`, which gets the name of the line's
/// node. `None` deletes the line.
fn map_server_lines(
    text: &str,
    backends: &[&str],
    change: impl Fn(&NodeName, &str) -> Option<String>,
) -> String {
    let lines = Vec::from_iter(text.lines());
    let sections = Vec::from_iter(backends.iter().filter_map(|name| backend_range(&lines, name)));
    let line = |(at, line): (usize, &&str)| {
        let is_server = keyword(line) == "server" && sections.iter().any(|it| it.contains(&at));
        let name = words(line).nth(1).and_then(|name| name.split(':').next()?.parse().ok());
        name.filter(|_| is_server)
            .map_or_else(|| Some((*line).to_owned()), |name| change(&name, line))
    };
    lines.iter().enumerate().filter_map(line).map(|line| line + "\n").collect()
}

/// Replaces the old address in a line by the new one. Any other address stays, because an admin
/// chose it, for example for a second network.
fn replace_address(line: &str, old: &ServerListEntry, new: &ServerListEntry) -> String {
    let (old_host, new_host) = (host(old), host(new));
    let without_brackets = |host: &str| host.trim_matches(['[', ']']).to_owned();
    let mut result = line.to_owned();
    for (at, word) in words(line).enumerate().skip(2).filter(|_| old_host != new_host) {
        let (family, address) = word.split_at(word.rfind('@').map_or(0, |at| at + 1));
        let port =
            [&old_host, &old.host].into_iter().find_map(|host| address.strip_prefix(&**host));
        match port.filter(|port| port.is_empty() || port.starts_with(':')) {
            // The third word of a `server` line is its address.
            Some(port) if at == 2 => {
                result = with_word_at(&result, at, &format!("{family}{new_host}{port}"))
            }
            _ if word == without_brackets(&old_host) => {
                result = with_word_at(&result, at, &without_brackets(&new_host))
            }
            _ => {}
        }
    }
    result
}

/// Makes a backend load the server-state file. Otherwise, after each reload, HAProxy would send
/// users to a dead machine until its first check times out.
fn with_state_file(edit: &BackendEdit<'_>, text: &str, backend: &str) -> String {
    let full_config = edit.files.full_text(text);
    let config_lines = Vec::from_iter(full_config.lines());
    let has_state_file_setting = backend_range(&config_lines, backend).is_none_or(|section| {
        let section_lines = config_lines.get(section.clone()).unwrap_or_default().iter().copied();
        let mut settings =
            inherited_defaults(&config_lines, section.start).into_iter().chain(section_lines);
        settings.any(|line| keyword(line) == "load-server-state-from-file")
    });
    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    if let Some(section) =
        backend_range(&Vec::from_iter(text.lines()), backend).filter(|_| !has_state_file_setting)
    {
        let added = [
            "    load-server-state-from-file local # keeps dead servers out after a reload"
                .to_owned(),
            format!("    server-state-file-name {}", edit.view.state_file.display()),
        ];
        lines.splice(section.start + 1..section.start + 1, added);
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use baton_base::id::NodeId;
    use baton_traffic::balancer::ports::Ports;

    use super::super::files::SurroundingFiles;
    use super::super::{HaProxyRequest, resolver};
    use super::*;

    fn list(servers: &[(u8, u8)]) -> ServerList {
        let entry = |(number, at): &(u8, u8)| {
            let ports = Ports { service: Some(8000), agent_check: Some(7401), side_by_side: None };
            let host = format!("10.0.0.{at}");
            let entry =
                ServerListEntry { node: NodeId([*number; 32]), ip: host.parse().ok(), host, ports };
            (format!("web{number}").parse().unwrap(), entry)
        };
        servers.iter().map(entry).collect()
    }

    /// Returns the text after an `--apply` with the first list, and after the change to the second
    /// one.
    fn apply_and_update(text: &str, lists: [&[(u8, u8)]; 2]) -> [String; 2] {
        let [old, new] = lists.map(list);
        let (group, backend) = ("web".parse().unwrap(), Some("web".to_owned()));
        let request = HaProxyRequest {
            group,
            backend,
            httpchk: None,
            http2: false,
            no_cookie: false,
            reload: None,
        };
        let (group, servers) = ("web".to_owned(), to_servers(&old));
        let view = BalancerView {
            group,
            servers,
            watched: true,
            state_file: "/run/s".into(),
            ..Default::default()
        };
        let edit = BackendEdit {
            request: &request,
            files: &SurroundingFiles::default(),
            view: &view,
            groups: &[],
            lookup: &resolver(),
        };
        let applied = edit.apply_to(text).unwrap().text;
        let next = update_text(&edit, &applied, &["web"], [&old, &new]).unwrap();
        let view = BalancerView { servers: to_servers(&new), ..view.clone() };
        assert_eq!(
            BackendEdit { view: &view, ..edit }.apply_to(&next).unwrap().text,
            next,
            "--apply would change it again"
        );
        [applied, next]
    }

    fn addresses(text: &str) -> Vec<String> {
        let servers = text.lines().filter(|it| keyword(it) == "server");
        servers.map(|line| Vec::from_iter(words(line).skip(1).take(2)).join(" ")).collect()
    }

    const HEAD: &str = "defaults\n  mode http\nfrontend f\n  default_backend web\n";

    #[test]
    fn servers_are_added_moved_and_removed_in_a_generated_backend() {
        let [_, text] = apply_and_update(HEAD, [&[(1, 1), (2, 2)], &[(2, 20), (3, 3)]]);
        assert_eq!(addresses(&text), ["web2 10.0.0.20:8000", "web3 10.0.0.3:8000"]);
        assert!(
            text.starts_with(HEAD) && text.contains("server-state-file-name /run/s\n"),
            "{text}"
        );
    }

    #[test]
    fn custom_backend_keeps_its_options_and_unrelated_servers() {
        let custom = format!(
            "{HEAD}backend web\n  server web1 10.0.0.1:8000 check maxconn 9 # first\n  server web2 10.0.0.2:8000 check maxconn 9\n  \
             server sorry 10.0.0.11:80 backup\nbackend other\n  server web2 10.0.0.2:9000\n"
        );
        let [_, text] = apply_and_update(&custom, [&[(1, 1), (2, 2)], &[(1, 10), (3, 3)]]);
        let expected = [
            "web1 10.0.0.10:8000",
            "web3 10.0.0.3:8000",
            "sorry 10.0.0.11:80",
            "web2 10.0.0.2:9000",
        ];
        assert_eq!(addresses(&text), expected);
        assert!(text.matches("maxconn 9").count() == 2 && text.contains("# first"), "{text}");
        let [_, text] = apply_and_update(&custom, [&[(1, 1), (2, 2)], &[(4, 4)]]);
        assert_eq!(addresses(&text)[..2], ["web4 10.0.0.4:8000", "sorry 10.0.0.11:80"]);
    }
}
