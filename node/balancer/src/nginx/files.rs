//! Paths and contents of the nginx files that baton generates for one group. It does no I/O.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName};
use baton_base::slot::{ServerName, Slot};
use baton_traffic::balancer::external::ExternalBalancer;
use baton_traffic::balancer::weight::Weight;

use super::cookie::Binding;
use super::layout::GroupLayout;
use super::site_template::{FileSources, SiteTemplate, scheme_lines};
use super::syntax::Directive;
use super::{external_balancer, site};
use crate::domains::ManagedSite;
use baton_host::nginx::custom_directives::CustomDirectives;
pub(super) use baton_host::nginx::{MANAGED_HEADER, is_managed};

/// Fields of baton's access log. `@` stands for the prefix of the group's variables. The path has
/// no query, and a request that the client aborted has the status 499.
///
/// The fourth field also shows whether the response sets a cookie, and which server responded to a
/// visit (baton's own test requests). baton 0.4 reads up to the second `|`, and 0.5 skips the
/// fourth field.
const LOG_FORMAT: &str = "$@_to|$upstream_status |$upstream_header_time|$upstream_response_time;$@_sets;$@_visited|$status|$proxy_host|$request_method $@_path";

/// Header that baton's location include sets.
pub(super) struct ProxyHeader {
    pub(super) name: &'static str,
    /// `@` stands for the prefix of the group's variables.
    value: &'static str,
    /// Values that mean the same to a service. baton recommends the first one.
    pub(super) equivalents: &'static [&'static str],
}

const HOST_VALUES: &[&str] = &["$http_host", "$host", "$host:$server_port"];

pub(super) const HEADERS: [ProxyHeader; 7] = [
    ProxyHeader { name: "Host", value: "$host$@_port", equivalents: HOST_VALUES },
    ProxyHeader { name: "X-Forwarded-Host", value: "$host$@_port", equivalents: HOST_VALUES },
    ProxyHeader { name: "X-Forwarded-Proto", value: "$scheme", equivalents: &["$scheme"] },
    ProxyHeader {
        name: "X-Forwarded-For",
        value: "$proxy_add_x_forwarded_for",
        equivalents: &["$proxy_add_x_forwarded_for"],
    },
    ProxyHeader { name: "X-Real-IP", value: "$remote_addr", equivalents: &["$remote_addr"] },
    ProxyHeader { name: "Upgrade", value: "$http_upgrade", equivalents: &["$http_upgrade"] },
    ProxyHeader {
        name: "Connection",
        value: "$@_upgrade",
        equivalents: &["$http_connection", "$connection_upgrade", "upgrade", "Upgrade", ""],
    },
];

/// Paths of a group's files.
pub(super) struct GroupPaths {
    /// File for the `http` block. Its name sorts before the sites, which need its `log_format`.
    pub(super) http: PathBuf,
    /// File that an upstream includes.
    pub(super) servers: PathBuf,
    /// The location include: everything that a location needs to proxy to the group.
    pub(super) location: PathBuf,
    /// Counterpart of `location` for the site that baton generates.
    pub(super) proxy: PathBuf,
    /// File with only baton's `access_log`, for a block that has its own log.
    pub(super) log_include: PathBuf,
    /// File with only the cookie.
    pub(super) cookie: PathBuf,
    /// File that closes a location during a maintenance, and is empty otherwise.
    pub(super) maintenance: PathBuf,
    /// File with the locations for ACME challenges.
    pub(super) challenge: PathBuf,
    /// Log with the server and the status of each request.
    pub(super) log: PathBuf,
}

impl GroupPaths {
    pub(super) fn for_group(group: &GroupName) -> Self {
        Self {
            http: format!("/etc/nginx/conf.d/00-baton-{group}.conf").into(),
            servers: format!("/etc/nginx/baton/{group}.servers").into(),
            location: format!("/etc/nginx/baton/{group}.conf").into(),
            proxy: format!("/etc/nginx/baton/{group}.proxy").into(),
            log_include: format!("/etc/nginx/baton/{group}.count").into(),
            cookie: format!("/etc/nginx/baton/{group}.cookie").into(),
            maintenance: format!("/etc/nginx/baton/{group}.maintenance").into(),
            challenge: format!("/etc/nginx/baton/{group}.challenge").into(),
            log: format!("/var/log/nginx/baton-{group}.log").into(),
        }
    }

    /// Returns whether a maintenance closes a block. A location does not inherit `return` from
    /// another location.
    pub(super) fn closes_in_maintenance(&self, block: &super::blocks::Block<'_>) -> bool {
        let location = block.location();
        let includes = [&self.location, &self.proxy, &self.maintenance]
            .map(|file| location.find_include(file));
        let is_closing = |line: &Directive<'_>| {
            includes.iter().flatten().any(|include| std::ptr::eq(*include, line))
        };
        // nginx skips a `return` after a `break`.
        let breaks = |line: &Directive<'_>| {
            line.word(0) != "location"
                && [line]
                    .into_iter()
                    .chain(line.descendants())
                    .any(|inner| inner.words.last() == Some(&"break"))
        };
        let first_return_or_break =
            location.block.iter().find(|line| is_closing(line) || breaks(line));
        first_return_or_break.is_some_and(is_closing) || block.site().includes(&self.maintenance)
    }

    /// Returns whether a block includes `location` or `proxy`. These files lead to the group, and
    /// can contain logs and the cookie.
    pub(super) fn is_included_by(&self, block: &Directive<'_>) -> bool {
        block.includes(&self.location) || block.includes(&self.proxy)
    }
}

/// Returns a group's configuration files and its log. Each file comes before those that it depends
/// on.
pub fn group_files(group: &GroupName) -> (Vec<PathBuf>, PathBuf) {
    let GroupPaths {
        http,
        servers,
        location,
        proxy,
        log_include: log_include_file,
        cookie,
        maintenance,
        challenge,
        log,
    } = GroupPaths::for_group(group);
    (vec![http, location, proxy, servers, log_include_file, cookie, maintenance, challenge], log)
}

/// Address of each server, and its weight if it gets traffic.
pub(super) type UpstreamServers = BTreeMap<ServerName, (SocketAddr, Option<Weight>)>;

/// Order and weights that the servers had in a hash-balanced upstream when baton took it over.
pub(crate) type HashWeights = Vec<(NodeName, u32)>;

/// Returns the agent address of the first server in a list that has one.
pub(super) fn first_agent_address(
    list: &baton_agent::server_list::ServerList,
) -> Option<SocketAddr> {
    list.values().find_map(|entry| Some(SocketAddr::new(entry.ip?, entry.ports.agent_check?)))
}

/// Returns the start of the names of a group's variables, which differs from that of any other group.
pub(super) fn variable_prefix(group: &GroupName) -> String {
    // nginx's default table takes names of up to 46 bytes, and the longest ending has 8.
    const NAME_BYTES_MAX: usize = 32;
    let name = group.as_str();
    match name.len() <= NAME_BYTES_MAX
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
    {
        true => format!("baton_{}", name.replace('-', "_")),
        // No name begins with a hyphen, so this prefix equals none of the above.
        false => format!("baton__{:.12}", blake3::hash(name.as_bytes()).to_hex()),
    }
}

pub(super) fn generated_upstream_name(group: &GroupName) -> String {
    format!("baton-{group}")
}

/// Parses the output of [`GroupFiles::render_servers`].
pub(super) fn parse_servers(text: &str) -> UpstreamServers {
    let server = |line: &str| {
        let (arguments, name) =
            line.trim_start_matches("# ").strip_prefix("server ")?.split_once("; # ")?;
        let weight =
            arguments.split(' ').find_map(|word| word.strip_prefix("weight=")?.parse::<u32>().ok());
        let weight = weight
            .map(|number| u8::try_from(number).map_or(Weight::FULL, Weight).min(Weight::FULL));
        Some((name.parse().ok()?, (arguments.split(' ').next()?.parse().ok()?, weight)))
    };
    text.lines().filter_map(server).collect_map()
}

/// Inputs for rendering a group's files.
pub(super) struct GroupFiles<'a> {
    pub(super) group: &'a GroupName,
    pub(super) upstream: &'a str,
    pub(super) server_options: &'a [String],
    pub(super) hash_weights: &'a [(NodeName, u32)],
    pub(super) binding: Binding,
    pub(super) in_maintenance: bool,
    pub(super) layout: &'a GroupLayout,
    pub(super) servers: &'a UpstreamServers,
    pub(super) site: Option<&'a ManagedSite>,
    pub(super) health: external_balancer::HealthSource,
    /// The admin's config snippets for `site`.
    pub(super) snippets: &'a CustomDirectives,
    pub(super) file_sources: &'a FileSources,
}

impl GroupFiles<'_> {
    /// Returns the files with their texts.
    pub(super) fn render_all(&self) -> Vec<(PathBuf, String)> {
        let paths = GroupPaths::for_group(self.group);
        let mut files = vec![
            (paths.servers, self.render_servers()),
            (paths.http, self.render_http()),
            (paths.log_include, format!("{MANAGED_HEADER}{}", self.access_log_line())),
            (paths.cookie.clone(), format!("{MANAGED_HEADER}{}", self.cookie_lines(&paths.cookie))),
            (paths.maintenance, format!("{MANAGED_HEADER}{}", self.maintenance_lines())),
            (paths.location, self.render_location() + &self.location_log_lines()),
        ];
        let template = self.template();
        files.extend(
            self.render_proxy().map(|text| (paths.proxy, text + &self.location_log_lines())),
        );
        for (site, template) in self.site.iter().zip(&template) {
            files.extend(site::render_files(self.group, site, template, self.health));
        }
        files
    }

    /// Returns the files in a write order that keeps the configuration valid after each step.
    /// `old_http_text` is the old text of the `http` file.
    pub(super) fn write_steps(&self, old_http_text: &str) -> Vec<(PathBuf, String)> {
        let http_file_changes = !old_http_text.is_empty() && old_http_text != self.render_http();
        let GroupPaths { location, proxy, .. } = GroupPaths::for_group(self.group);
        let without_logs = [(location, Some(self.render_location())), (proxy, self.render_proxy())];
        let without_logs = without_logs.into_iter().filter_map(|(path, text)| Some((path, text?)));
        without_logs.filter(|_| http_file_changes).chain(self.render_all()).collect()
    }

    /// Returns the site's template; `None` if the admin has written the site.
    fn template(&self) -> Option<SiteTemplate<'_>> {
        let site = self.site?;
        Some(
            SiteTemplate::new(self.group, self.upstream, site, self.snippets, self.file_sources)
                .with_maintenance(self.in_maintenance),
        )
    }

    fn render_proxy(&self) -> Option<String> {
        let cookie_lines = self.cookie_lines(&GroupPaths::for_group(self.group).proxy);
        Some(format!("{MANAGED_HEADER}{}{cookie_lines}", self.template()?.proxy_lines()))
    }

    fn maintenance_lines(&self) -> &'static str {
        if self.in_maintenance { baton_host::nginx::maintenance::REJECT_DIRECTIVE } else { "" }
    }

    fn external_balancer(&self) -> Option<&ExternalBalancer> {
        self.site?.external_balancer.as_ref()
    }

    fn prefix(&self) -> String {
        variable_prefix(self.group)
    }

    /// Renders the server list.
    ///
    /// nginx's own failure counting is off, because one request that fails on each server would
    /// take all of them out for 10 s.
    pub(super) fn render_servers(&self) -> String {
        let mut text = MANAGED_HEADER.to_owned() + &self.binding.upstream_line(self.group);
        let counts_failures = self.server_options.iter().any(|it| it.starts_with("max_fails="));
        let options = self
            .server_options
            .iter()
            .map(String::as_str)
            .chain((!counts_failures).then_some("max_fails=0"));
        let options = Vec::from_iter(options).join(" ");
        let hash_weights = if self.layout.has_hash() { self.hash_weights } else { &[] };
        let position =
            |name: &ServerName| hash_weights.iter().position(|(node, _)| *node == name.name);
        let mut servers = Vec::from_iter(self.servers);
        servers.sort_by_key(|(name, _)| position(name).unwrap_or(usize::MAX));
        for (name, (address, weight)) in servers {
            let hash_weight =
                hash_weights.get(position(name).unwrap_or(0)).map(|(_, share)| *share);
            let (comment_prefix, weight) = match weight {
                Some(weight) => ("", format!("weight={}", hash_weight.unwrap_or(weight.0.into()))),
                None if !self.layout.has_hash() => ("", "down".to_owned()),
                // A hash also depends on the servers that are down. So each one keeps its weight,
                // and an idle slot is commented out. The quotes hide that weight from
                // `parse_servers`.
                None if self.is_idle(name) => ("# ", "down".to_owned()),
                None => (
                    "",
                    format!("down \"weight={}\"", hash_weight.unwrap_or(Weight::FULL.0.into())),
                ),
            };
            let _ = writeln!(text, "{comment_prefix}server {address} {weight} {options}; # {name}");
        }
        text
    }

    /// Returns whether the server's other slot represents it in the upstream.
    fn is_idle(&self, name: &ServerName) -> bool {
        let other_slot = self.servers.get(&name.slot.other().with_name(&name.name));
        other_slot.is_some_and(|(_, weight)| weight.is_some() || name.slot == Slot::Second)
    }

    fn access_log_line(&self) -> String {
        let log = GroupPaths::for_group(self.group).log;
        format!("access_log {} {} if=$upstream_addr;\n", log.display(), self.prefix())
    }

    fn cookie_lines(&self, include: &Path) -> String {
        let inherited = self.layout.inherited_headers.as_ref().and_then(|it| it.get(include));
        self.binding.include_lines(self.group, inherited.map_or("", String::as_str))
    }

    /// Renders the file for the `http` block.
    ///
    /// A POST fails if its server closes the idle connection at that moment, which gunicorn does
    /// after 2 s. So `keepalive_timeout` makes nginx close it first.
    fn render_http(&self) -> String {
        let (prefix, generated_upstream) = (self.prefix(), generated_upstream_name(self.group));
        let (fields, template) = (LOG_FORMAT.replace('@', &prefix), self.template());
        // Exclude h2c: after an upgrade to HTTP/2, a client could send any request past the site's
        // rules.
        let protocols = if template.is_some() { "'~*^(?!.*h2c).'" } else { "~*^websocket$" };
        let mut text = format!(
            "{MANAGED_HEADER}log_format {prefix} '{fields}';\n\
             map $http_user_agent ${prefix}_to {{ default $upstream_addr; baton-visit -; }}\n\
             map $http_user_agent ${prefix}_visited {{ default ''; baton-visit $upstream_addr; }}\n\
             map $upstream_http_set_cookie ${prefix}_sets {{ default cookie; '' ''; }}\n\
             map $request_uri ${prefix}_path {{ default ''; '~^(?<baton_path>[^?;#]{{0,100}})' $baton_path; }}\n\
             map $http_upgrade ${prefix}_upgrade {{ default ''; {protocols} upgrade; }}\n\
             map $http_host ${prefix}_port {{ default ''; '~(?<baton_port>:[0-9]+)$' $baton_port; }}\n"
        );
        text += &self.binding.http_lines(self.group, self.servers);
        text.extend(self.site.and_then(|site| scheme_lines(&prefix, site)));
        text.extend(template.map(|template| template.http_lines()));
        if self.layout.logging.is_in_http {
            text += &self.access_log_line();
        }
        for (number, (log, sites)) in self.layout.logging.in_locations.iter().flatten().enumerate()
        {
            if let Some(format) = &log.format {
                let _ = writeln!(text, "log_format {prefix}_log{number} {format};");
            }
            let condition = log.condition.as_deref().unwrap_or("1");
            // nginx tries no pattern on an empty name.
            let key = |site: &String| match site.as_str() {
                "" => format!("\"\" {condition}; "),
                site => {
                    format!("\"~*^\\\\Q{}\\\\E$\" {condition}; ", site.replace(['"', '\n'], ""))
                }
            };
            let keys = String::from_iter(sites.iter().map(key));
            let default_value = if sites.is_empty() { condition } else { "0" };
            let _ = writeln!(
                text,
                "map $server_name ${prefix}_log{number} {{ default {default_value}; {keys}}}"
            );
        }
        if self.upstream == generated_upstream {
            let servers = GroupPaths::for_group(self.group).servers;
            let _ = writeln!(
                text,
                "upstream {generated_upstream} {{\n    include {};\n    keepalive 32;\n    keepalive_timeout 1s;\n}}",
                servers.display()
            );
        }
        text
    }

    fn render_location(&self) -> String {
        let (prefix, upstream) = (self.prefix(), self.upstream);
        let header = |header: &ProxyHeader| {
            let external_override = external_balancer::HEADERS
                .iter()
                .find(|(name, _)| *name == header.name && self.external_balancer().is_some());
            format!(
                "proxy_set_header {} {};\n",
                header.name,
                external_override.map_or(header.value, |(_, value)| value).replace('@', &prefix)
            )
        };
        let dropped_headers = self
            .external_balancer()
            .into_iter()
            .flat_map(|_| external_balancer::DROPPED_HEADERS)
            .map(|it| format!("proxy_set_header {it} '';\n"));
        format!(
            "{MANAGED_HEADER}proxy_pass http://{upstream};\nproxy_http_version 1.1;\nproxy_connect_timeout 5s;\n{}{}",
            String::from_iter(HEADERS.iter().map(header).chain(dropped_headers)),
            self.cookie_lines(&GroupPaths::for_group(self.group).location)
                + self.maintenance_lines()
        )
    }

    fn location_log_lines(&self) -> String {
        let Some(logs) = &self.layout.logging.in_locations else { return String::new() };
        let mut text = self.access_log_line();
        for (number, log) in logs.keys().enumerate() {
            let variable = format!("{}_log{number}", self.prefix());
            let format = if log.format.is_some() { &variable } else { "combined" };
            let _ = writeln!(text, "access_log {} {format} if=${variable};", log.path);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_each_group_are_its_own_and_short() {
        let names = ["web-1", "web_1", &"a".repeat(32), &"a".repeat(33), &"a".repeat(64)];
        let prefixes = names.map(|name| variable_prefix(&name.parse().unwrap()));
        assert_eq!(prefixes[0], "baton_web_1");
        assert_eq!(prefixes.iter().collect_set().len(), names.len());
        assert!(prefixes.iter().all(|prefix| format!("{prefix}_upgrade").len() <= 46));
    }
}
