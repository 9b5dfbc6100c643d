//! Files that baton writes for one group. Reads and writes none of them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;

use baton_protocol::fleet::canary::Weight;
use baton_protocol::id::GroupName;
use baton_protocol::slot::ServerName;

use super::layout::Layout;

const HEAD: &str = "# baton writes this file, and replaces any edit.\n";

/// Paths of a group's files.
pub(super) struct Places {
    /// File for the block `http`. Its name sorts before the sites, which need its format of the log.
    pub(super) http: PathBuf,
    /// File that an upstream includes.
    pub(super) servers: PathBuf,
    /// File that a location includes.
    pub(super) location: PathBuf,
    /// Log with the server and the status of each request.
    pub(super) log: PathBuf,
}

impl Places {
    pub(super) fn of(group: &GroupName) -> Self {
        Self {
            http: format!("/etc/nginx/conf.d/00-baton-{group}.conf").into(),
            servers: format!("/etc/nginx/baton/{group}.servers").into(),
            location: format!("/etc/nginx/baton/{group}.conf").into(),
            log: format!("/var/log/nginx/baton-{group}.log").into(),
        }
    }
}

/// Address of each server, and its weight if it gets users.
pub(super) type Servers = BTreeMap<ServerName, (SocketAddr, Option<Weight>)>;

/// Returns the name of the upstream that baton writes itself.
pub(super) fn own_upstream(group: &GroupName) -> String {
    format!("baton-{group}")
}

/// Returns the servers in a text of [`Files::servers`].
pub(super) fn servers_in(text: &str) -> Servers {
    let server = |line: &str| {
        let (words, name) = line.strip_prefix("server ")?.split_once("; # ")?;
        let weight = words.split(' ').find_map(|it| it.strip_prefix("weight=")?.parse().ok());
        Some((name.parse().ok()?, (words.split(' ').next()?.parse().ok()?, weight.map(Weight))))
    };
    text.lines().filter_map(server).collect()
}

/// Facts that decide the texts.
pub(super) struct Files<'a> {
    pub(super) group: &'a GroupName,
    pub(super) upstream: &'a str,
    pub(super) server_options: &'a [String],
    /// Whether a cookie may keep each user on one version.
    pub(super) has_cookie: bool,
    pub(super) layout: &'a Layout,
    pub(super) servers: &'a Servers,
}

impl Files<'_> {
    /// Returns the files, in an order of writing in which each step is a valid configuration. `present` is the old text for `http`.
    pub(super) fn all(&self, present: &str) -> Vec<(PathBuf, String)> {
        let (places, http) = (Places::of(self.group), self.http());
        let loses_variables = http.matches("\nmap ").count() < present.matches("\nmap ").count();
        let mut all = vec![
            (places.servers, self.servers()),
            (places.http, http),
            (places.location, self.location()),
        ];
        if loses_variables {
            all.reverse();
        }
        all
    }

    /// Returns the beginning of the group's variables.
    fn prefix(&self) -> String {
        format!(
            "baton_{}",
            self.group.as_str().replace(|it: char| !it.is_ascii_alphanumeric(), "_")
        )
    }

    /// Whether there is a canary, whose users are to stay with it.
    fn binds_users(&self) -> bool {
        let has_canary =
            self.servers.values().any(|(_, weight)| weight.is_some_and(|it| it < Weight::FULL));
        has_canary && self.has_cookie && self.layout.method.is_none() && !self.layout.has_backup
    }

    /// nginx's own count of failures is off: one request that fails on each server in turn would take all out for 10 s.
    /// A consistent hash moves users only towards a canary whose weight grows.
    fn servers(&self) -> String {
        let mut text = HEAD.to_owned();
        if self.binds_users() {
            text += "hash $uid_got$uid_set consistent;\n";
        }
        let counts_failures = self.server_options.iter().any(|it| it.starts_with("max_fails="));
        let options = self
            .server_options
            .iter()
            .map(String::as_str)
            .chain((!counts_failures).then_some("max_fails=0"));
        let options = Vec::from_iter(options).join(" ");
        for (name, (address, weight)) in self.servers {
            let weight = weight.map_or("down".to_owned(), |it| format!("weight={}", it.0));
            let _ = writeln!(text, "server {address} {weight} {options}; # {name}");
        }
        text
    }

    /// A POST fails if its server closes the idle connection just then, and gunicorn does so after 2 s. So nginx closes it first.
    fn http(&self) -> String {
        let (name, own) = (self.prefix(), own_upstream(self.group));
        let mut text = format!(
            "{HEAD}log_format {name} '$upstream_addr|$upstream_status';\n\
             map $http_upgrade ${name}_upgrade {{ default ''; ~*^websocket$ upgrade; }}\n\
             map $http_host ${name}_port {{ default ''; '~(?<baton_port>:[0-9]+)$' $baton_port; }}\n"
        );
        for (number, (words, sites)) in
            self.layout.logs.iter().filter(|(_, it)| !it.is_empty()).enumerate()
        {
            let condition = words.iter().find_map(|it| it.strip_prefix("if=")).unwrap_or("1");
            let key = |site: &String| {
                format!("\"~*^\\\\Q{}\\\\E$\" {condition}; ", site.replace(['"', '\n'], ""))
            };
            let keys = String::from_iter(sites.iter().map(key));
            let _ = writeln!(text, "map $server_name ${name}_log{number} {{ default 0; {keys}}}");
        }
        if self.upstream == own {
            let servers = Places::of(self.group).servers;
            let _ = writeln!(
                text,
                "upstream {own} {{\n    include {};\n    keepalive 32;\n    keepalive_timeout 1s;\n}}",
                servers.display()
            );
        }
        text
    }

    /// `userid` sets the cookie, because an `add_header` would turn off the headers that the site adds.
    fn location(&self) -> String {
        let (name, upstream, log) = (self.prefix(), self.upstream, Places::of(self.group).log);
        let mut text = format!(
            "{HEAD}proxy_pass http://{upstream};\n\
             proxy_http_version 1.1;\n\
             proxy_connect_timeout 5s;\n\
             proxy_set_header Host $host${name}_port;\n\
             proxy_set_header X-Forwarded-Host $host${name}_port;\n\
             proxy_set_header X-Forwarded-Proto $scheme;\n\
             proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;\n\
             proxy_set_header X-Real-IP $remote_addr;\n\
             proxy_set_header Upgrade $http_upgrade;\n\
             proxy_set_header Connection ${name}_upgrade;\n\
             access_log {} {name};\n",
            log.display()
        );
        let mut number = 0;
        for (words, sites) in &self.layout.logs {
            let mut words = words.clone();
            if !sites.is_empty() {
                words.retain(|it| !it.starts_with("if="));
                words.extend((words.len() == 1).then(|| "combined".to_owned()));
                words.push(format!("if=${name}_log{number}"));
                number += 1;
            }
            let _ = writeln!(text, "access_log {};", words.join(" "));
        }
        if self.binds_users() {
            let _ = writeln!(text, "userid on;\nuserid_name baton-{};\nuserid_path /;", self.group);
        }
        text
    }
}
