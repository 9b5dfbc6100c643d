//! Selects servers from an Ansible inventory, given as the output of `ansible-inventory --list`.

mod source;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use baton_api::exit::CommandError;
use baton_base::collect::CollectTree as _;
use baton_mesh::trust::certificate::MemberRole;
use globset::Glob;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::host::SetupHost;
use crate::ssh::without_user;
use variables::HostVariables;

/// Group of all hosts.
const ALL: &str = "all";

/// Output of `ansible-inventory --list`.
#[derive(Debug, Deserialize)]
pub struct Inventory {
    #[serde(rename = "_meta")]
    meta: Meta,
    #[serde(flatten)]
    groups: BTreeMap<String, Group>,
}

#[derive(Debug, Deserialize)]
struct Meta {
    /// Variables of each host, including those of its groups. Hosts without variables are not
    /// listed.
    hostvars: BTreeMap<String, Map<String, Value>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Group {
    #[serde(deserialize_with = "names")]
    hosts: Vec<String>,
    #[serde(deserialize_with = "names")]
    children: Vec<String>,
    /// The group's variables. They appear here only with `--export`.
    vars: Map<String, Value>,
}

/// Deserializes names, which an inventory plugin may have wrapped in `__ansible_unsafe` to mark
/// them as literal.
fn names<'de, D: serde::Deserializer<'de>>(list: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Name {
        Plain(String),
        Marked {
            #[serde(rename = "__ansible_unsafe")]
            name: String,
        },
    }
    let names = Vec::<Name>::deserialize(list)?.into_iter();
    Ok(names.map(|(Name::Plain(name) | Name::Marked { name })| name).collect())
}

impl Inventory {
    /// Returns the servers to set up. `limit` has patterns, as for `--limit` of Ansible. The
    /// witnesses may be hosts of the inventory or other servers.
    pub fn hosts(
        &self,
        limit: &[String],
        witnesses: &[String],
    ) -> Result<Vec<SetupHost>, CommandError> {
        let mut members = self.select(limit)?;
        let witness_hosts: Vec<_> =
            witnesses.iter().map(|witness| self.find_host(witness)).collect();
        members.retain(|name| !witness_hosts.contains(&Some(name)));
        let members = members.into_iter().map(|name| self.host(name));
        let witnesses = witnesses.iter().zip(&witness_hosts).map(|(witness, inventory_name)| {
            match inventory_name {
                // A witness written as `USER@HOST` logs in as that user, and not as the inventory
                // says.
                Some(name) if !witness.contains('@') => {
                    Ok(SetupHost { role: MemberRole::Witness, ..self.host(name)? })
                }
                _ => Ok(SetupHost::from_destination(witness, MemberRole::Witness)),
            }
        });
        members.chain(witnesses).collect()
    }

    /// Returns the name of the host that has this name or address.
    fn find_host(&self, destination: &str) -> Option<&str> {
        let address = without_user(destination);
        let has_address = |name: &str| {
            self.host(name).is_ok_and(|host| without_user(&host.login.destination) == address)
        };
        self.all_hosts().into_iter().find(|name| *name == address || has_address(name))
    }

    fn host(&self, name: &str) -> Result<SetupHost, CommandError> {
        // As in Ansible, a nested group overrides its parents, a later name overrides an earlier
        // one, and the host overrides all groups.
        let has_host = |group: &&String| {
            *group == ALL || self.members(group).is_ok_and(|it| it.contains(name))
        };
        let mut groups = Vec::from_iter(
            self.groups.iter().filter(|(group, it)| !it.vars.is_empty() && has_host(group)),
        );
        groups.sort_by_cached_key(|(group, _)| self.depth(group));
        let layers = groups.into_iter().map(|(_, it)| &it.vars).chain(self.meta.hostvars.get(name));
        HostVariables { host: name, values: Some(&layers.flat_map(Map::clone).collect()) }.to_host()
    }

    /// Returns the length of the longest path from `all` down to a group.
    fn depth(&self, group: &str) -> usize {
        let parents = |level: &BTreeSet<&str>| {
            let parent_groups = self.groups.iter().filter(|(_, parent)| {
                parent.children.iter().any(|child| level.contains(child.as_str()))
            });
            Some(parent_groups.map(|(name, _)| name.as_str()).collect_set())
                .filter(|it| !it.is_empty())
        };
        std::iter::successors(Some([group].into()), parents).take(self.groups.len()).count()
    }

    fn all_hosts(&self) -> BTreeSet<&str> {
        let grouped = self.groups.values().flat_map(|group| &group.hosts);
        grouped.chain(self.meta.hostvars.keys()).map(String::as_str).collect_set()
    }

    fn select(&self, limit: &[String]) -> Result<BTreeSet<&str>, CommandError> {
        // Colons separate patterns, except in an IPv6 address.
        let is_separator = |word: &str, character| {
            character == ':' && word.trim_start_matches(['!', '&']).parse::<Ipv6Addr>().is_err()
        };
        let words = limit
            .iter()
            .map(|word| word.trim())
            .flat_map(|word| word.split(move |character| is_separator(word, character)));
        let words = words.map(str::trim).filter(|word| !word.is_empty());
        // As in Ansible, `!` excludes hosts and `&` intersects with them. Both apply after the
        // plain patterns.
        let (narrowing_patterns, included_patterns): (Vec<_>, Vec<_>) =
            words.partition(|word| word.starts_with(['!', '&']));
        let mut selected_hosts =
            if included_patterns.is_empty() { self.all_hosts() } else { BTreeSet::new() };
        for pattern in included_patterns {
            selected_hosts.append(&mut self.matching(pattern)?);
        }
        for pattern in narrowing_patterns {
            let members = self.matching(pattern.trim_start_matches(['!', '&']))?;
            selected_hosts.retain(|host| members.contains(host) == pattern.starts_with('&'));
        }
        match selected_hosts.is_empty() {
            true => {
                Err(CommandError::refused("the inventory has no hosts, or --limit leaves none"))
            }
            false => Ok(selected_hosts),
        }
    }

    /// Returns the hosts that match a pattern, by their own name or by a group's. The pattern may
    /// have the wildcards `*` and `?`.
    fn matching(&self, pattern: &str) -> Result<BTreeSet<&str>, CommandError> {
        if !pattern.contains(['*', '?']) {
            return self.members(pattern);
        }
        let glob = Glob::new(pattern).map_err(CommandError::refused)?.compile_matcher();
        let mut hosts = self.all_hosts().into_iter().filter(|it| glob.is_match(it)).collect_set();
        for group in self.groups.keys().filter(|it| glob.is_match(it)) {
            hosts.append(&mut self.members(group)?);
        }
        if hosts.is_empty() { Err(self.unknown_name_error(pattern)) } else { Ok(hosts) }
    }

    /// Returns the hosts of a group and of its subgroups, or the host with this name.
    fn members(&self, name: &str) -> Result<BTreeSet<&str>, CommandError> {
        let all_hosts = self.all_hosts();
        if name == ALL {
            return Ok(all_hosts);
        }
        let Some(group) = self.groups.get(name) else {
            let host = all_hosts.get(name).map(|host| BTreeSet::from([*host]));
            return host.ok_or_else(|| self.unknown_name_error(name));
        };
        let (mut hosts, mut pending, mut seen) = (BTreeSet::new(), vec![group], BTreeSet::new());
        while let Some(group) = pending.pop() {
            hosts.extend(group.hosts.iter().map(String::as_str));
            // A group can be in several others.
            let unvisited_children =
                group.children.iter().filter(|name| seen.insert(name.as_str()));
            pending.extend(unvisited_children.filter_map(|name| self.groups.get(name)));
        }
        Ok(hosts)
    }

    fn unknown_name_error(&self, name: &str) -> CommandError {
        let groups: Vec<_> = self.groups.keys().map(String::as_str).collect();
        CommandError::refused(format!(
            "the inventory has no group or host {name}. Its groups are: {}",
            groups.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exported_group_variables_apply_to_their_hosts() {
        let listing = r#"{"_meta": {"hostvars": {"b": {"ansible_user": "own"}}}, "all": {"children": ["app", "z"], "vars": {"ansible_user": "any"}},
            "z": {"hosts": ["c"]}, "app": {"hosts": ["a", "b"], "vars": {"ansible_user": "deploy"}}}"#;
        let hosts = serde_json::from_str::<Inventory>(listing).unwrap().hosts(&[], &[]).unwrap();
        assert_eq!(
            Vec::from_iter(hosts.iter().map(|it| &it.login.destination)),
            ["deploy@a", "own@b", "any@c"]
        );
    }

    /// Output of ansible-core 2.19 for the comment below.
    ///
    /// ```ini
    /// bastion.example.org
    /// [web]
    /// web[01:03].example.org ansible_user=deploy
    /// [db]
    /// db-[a:b]:2200
    /// [production:children]
    /// web
    /// db
    /// [balancers]
    /// lb1 ansible_host=10.0.0.5
    /// ```
    const LISTING: &str = r#"{
        "_meta": {"hostvars": {
            "db-a": {"ansible_port": 2200},
            "db-b": {"ansible_port": 2200},
            "lb1": {"ansible_host": "10.0.0.5"},
            "web01.example.org": {"ansible_user": "deploy"},
            "web02.example.org": {"ansible_user": "deploy"},
            "web03.example.org": {"ansible_user": "deploy"}
        }, "profile": "inventory_legacy"},
        "all": {"children": ["ungrouped", "production", "balancers"]},
        "balancers": {"hosts": ["lb1"]},
        "db": {"hosts": ["db-a", "db-b"]},
        "production": {"children": ["web", "db"]},
        "ungrouped": {"hosts": ["bastion.example.org"]},
        "web": {"hosts": ["web01.example.org", "web02.example.org", "web03.example.org"]}
    }"#;

    /// Returns the destinations of the chosen hosts, each with its role.
    fn hosts(limit: &[&str], witnesses: &[&str]) -> Result<Vec<String>, CommandError> {
        let inventory: Inventory = serde_json::from_str(LISTING).unwrap();
        let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
        let hosts = inventory.hosts(&texts(limit), &texts(witnesses))?;
        Ok(hosts.iter().map(|host| format!("{} {}", host.login.destination, host.role)).collect())
    }

    #[test]
    fn groups_and_hosts_are_chosen_as_in_ansible() {
        assert_eq!(hosts(&[], &[]).unwrap().len(), 7);
        assert_eq!(hosts(&["all"], &[]).unwrap(), hosts(&[], &[]).unwrap());
        let web = [
            "deploy@web01.example.org member",
            "deploy@web02.example.org member",
            "deploy@web03.example.org member",
        ];
        assert_eq!(hosts(&["web"], &[]).unwrap(), web);
        assert_eq!(hosts(&["production", "!db"], &[]).unwrap(), web);
        assert_eq!(
            hosts(&["bastion.example.org", "db-a"], &[]).unwrap(),
            ["bastion.example.org member", "db-a member"]
        );
        let unknown = hosts(&["wbe"], &[]).unwrap_err().message;
        insta::assert_snapshot!(unknown, @"the inventory has no group or host wbe. Its groups are: all, balancers, db, production, ungrouped, web");
        assert!(hosts(&["db", "!all"], &[]).is_err());
        for pattern in
            ["production:!db", "all:&web", "web0?.example.org", "prod*:!db-*", "&production:&web"]
        {
            assert_eq!(hosts(&[pattern], &[]).unwrap(), web, "{pattern}");
        }
        assert!(hosts(&["wbe*"], &[]).is_err());
    }

    #[test]
    fn host_names_marked_unsafe_are_read() {
        let listing = r#"{"_meta": {"hostvars": {}}, "aws_ec2": {"hosts": [{"__ansible_unsafe": "fd00::1"}]}}"#;
        let inventory: Inventory = serde_json::from_str(listing).unwrap();
        let hosts = inventory.hosts(&["fd00::1".to_owned()], &[]).unwrap();
        assert_eq!(hosts[0].login.destination, "fd00::1");
    }

    #[test]
    fn witness_is_not_a_member_and_may_be_outside_the_inventory() {
        let with = |witness| hosts(&["db", "balancers"], &[witness]).unwrap();
        let databases = ["db-a member", "db-b member"];
        assert_eq!(with("lb1"), [&databases[..], &["10.0.0.5 witness"]].concat());
        assert_eq!(with("10.0.0.5"), with("lb1"));
        assert_eq!(with("root@lb1"), [&databases[..], &["root@lb1 witness"]].concat());
        assert_eq!(with("nas")[2..], ["10.0.0.5 member", "nas witness"]);
        assert_eq!(hosts(&["db"], &["lb1"]).unwrap()[2..], ["10.0.0.5 witness"]);
    }
}
