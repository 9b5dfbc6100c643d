//! The options of `group create` and `group set`, and how they edit a group's configuration
//! ([`GroupDocument`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use baton_api::exit::CommandError;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeName;
use baton_document::GroupDocument;
use baton_document::activation::{Activation, normalize_directory};
use baton_document::kind::GroupKind;
use baton_document::policy::KEEP_MAX;
use baton_document::values::{ByteSize, ConfigDuration, ConfigValue, normalize_persist_path};
use baton_traffic::balancer::external::IpNetwork;

use super::builder::NO_BUILDER;
use crate::options::domain::{DomainOptions, ListMerge};
use crate::options::external_balancer::ExternalBalancerOptions;
use crate::options::value::{parse_duration, parse_item};
use crate::provision::servers;
use crate::ssh::parse_destination;

/// Options for all but the policy.
#[derive(Debug, Default, clap::Args)]
pub struct DocumentOptions {
    /// Servers of the mesh that run the service, separated by commas. `group create` adds them, and `group set` takes all others out.
    #[arg(long, alias = "server", value_name = "SERVER", value_delimiter = ',', value_parser = parse_item::<NodeName>)]
    pub servers: Vec<NodeName>,
    /// Server of the mesh whose nginx or HAProxy sends users to the group; separate several by commas. `group create` adds them, and `group set` takes all others out. With none, the group does without a balancer that it has lost.
    #[arg(long = "balancer", alias = "balancers", value_name = "SERVER", value_delimiter = ',', value_parser = parse_or_none::<NodeName>)]
    balancers: Vec<OrNone<NodeName>>,
    /// Software that runs the releases, unless they are plain processes: nginx for a static site,
    /// nginx and PHP-FPM, or an engine for images.
    #[arg(long, ignore_case = true, value_parser = servers::kind_parser())]
    pub kind: Option<GroupKind>,
    /// Directory in which each server shows the files of a release, such as /srv/model. With it, a single file or a directory needs no baton.toml.
    #[arg(long, value_name = "PATH", conflicts_with = "kind")]
    directory: Option<String>,
    /// Shell command that each server runs as root after each switch of that directory, or none. It gets BATON_VERSION and BATON_DIRECTORY. If it fails, the group rolls back.
    #[arg(long, value_name = "COMMAND", value_parser = parse_or_none::<String>)]
    activate: Option<OrNone<String>>,
    /// URL, or shell command for root, that tells each second whether the program works with these files, or none. If it fails in a rollout, the group rolls back.
    #[arg(long, value_name = "URL|COMMAND", value_parser = parse_or_none::<String>)]
    check: Option<OrNone<String>>,
    /// Name or number of the only user who may read these files, or none.
    #[arg(long, value_name = "USER", value_parser = parse_or_none::<String>)]
    owner: Option<OrNone<String>>,
    /// A number: how many releases each server keeps, with the current one [default: 2 plain releases, or 6 others].
    /// A time: how long blue keeps running after the switch to green, for a rollback within seconds.
    #[arg(long, value_name = "NUMBER|TIME", value_parser = parse_keep)]
    keep: Option<Keep>,
    /// Server that builds the releases, so that those with users need not: one of the mesh, USER@HOST of a new one, or none. It gets the variables of builds, and a key that deploys to this group.
    #[arg(long, value_name = "SERVER", value_parser = parse_destination)]
    pub builder: Option<String>,
    /// Port of the service, which baton.toml has as ${port}. For a new one, the servers restart in turn.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Port on which a new release starts beside the old one, or none.
    #[arg(long, value_name = "PORT", value_parser = parse_or_none::<u16>)]
    second_port: Option<OrNone<u16>>,
    /// Further paths in the service's directory that outlast a release, and that it may write to, such as uploads. In a container, they lie in the image's WORKDIR, unless they begin with a slash.
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    pub persist: Vec<String>,
    /// Say that each server is meant to have its own files in the paths of --persist; `--separate-files=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    separate_files: Option<bool>,
    /// Further files or directories in the container whose data a deployment may discard, such as /app/cache.db; none revokes all.
    #[arg(long, value_name = "PATH", value_delimiter = ',', value_parser = parse_or_none::<String>)]
    disposable: Vec<OrNone<String>>,
    /// Say that what has stopped a deployment is intended, as its message shows, such as empty-file:blocklist.txt; none revokes all.
    #[arg(long, value_name = "KIND:SUBJECT", value_parser = parse_or_none::<String>)]
    intended: Vec<OrNone<String>>,
    /// Value of the placeholder ${NAME} in baton.toml; may be given more than once. For secrets: baton env.
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = parse_var)]
    vars: Vec<(String, String)>,
    #[command(flatten, next_help_heading = "Site")]
    pub site: DomainOptions,
    /// Let nginx on the balancers serve the group without a domain: by HTTP, for each name that no other site has [default: true if neither nginx nor HAProxy runs on the group's first balancers].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    pub default_server: Option<bool>,
    /// Keep each user on one server by a cookie, for a service that has its sessions in memory.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    pub affinity: Option<bool>,
    #[command(flatten)]
    pub external_balancer: ExternalBalancerOptions,
    /// How long nginx waits for the service during a request, or none for the default of 1h.
    #[arg(long, value_name = "TIME", value_parser = parse_or_none::<ConfigDuration>)]
    request_timeout: Option<OrNone<ConfigDuration>>,
    /// Size of the largest upload, such as 500MB, or none for the default of 100MB.
    #[arg(long, value_name = "SIZE", value_parser = parse_or_none::<ByteSize>)]
    max_upload: Option<OrNone<ByteSize>>,
    /// Networks of a CDN whose X-Forwarded-For names the client, separated by commas or one to a line, or none. They replace the earlier ones.
    #[arg(long, value_name = "NETWORK", value_parser = parse_networks)]
    cdn: Vec<BTreeSet<IpNetwork>>,
}

/// An option value, or `None` if the admin has written `none`.
#[derive(Clone, Debug)]
struct OrNone<T>(Option<T>);

fn parse_or_none<T: ConfigValue>(text: &str) -> Result<OrNone<T>, String> {
    T::parse_or_none(text).map(OrNone)
}

fn without_none<T: Clone + Ord>(options: &[OrNone<T>]) -> BTreeSet<T> {
    options.iter().filter_map(|value| value.0.clone()).collect_set()
}

/// Also takes a list as a provider publishes it, with comments.
fn parse_networks(text: &str) -> Result<BTreeSet<IpNetwork>, String> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let words =
        lines.flat_map(|line| line.split([',', ' ', '\t', '\r'])).filter(|word| !word.is_empty());
    let networks = words.map(parse_or_none::<IpNetwork>).collect::<Result<Vec<_>, _>>()?;
    // A failed download must not remove the networks.
    if networks.is_empty() {
        return Err("name at least one network, or none".to_owned());
    }
    Ok(without_none(&networks))
}

fn parse_var(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

impl DocumentOptions {
    /// Returns the options for `group apply`: only `site`, which names the files that a
    /// [`GroupDocument`] cannot contain.
    pub fn for_apply(site: DomainOptions) -> Self {
        Self { site, ..Self::default() }
    }

    pub fn balancers(&self) -> BTreeSet<NodeName> {
        without_none(&self.balancers)
    }

    /// Whether `--balancer none` was given.
    pub fn is_balancer_none(&self) -> bool {
        self.balancers.iter().any(|name| name.0.is_none())
    }

    /// Whether these options may need the admin's consent, or root access to a server.
    pub fn affects_servers(&self) -> bool {
        !(self.servers.is_empty() && self.balancers.is_empty() && self.builder.is_none())
            || self.affects_provisioning()
    }

    /// Whether these options affect the files that provisioning writes on the servers.
    pub fn affects_provisioning(&self) -> bool {
        let is_given = [
            self.kind.is_some(),
            self.port.is_some(),
            self.has_activation(),
            self.default_server.is_some(),
            self.request_timeout.is_some(),
            self.max_upload.is_some(),
            !self.cdn.is_empty(),
        ];
        is_given.contains(&true)
            || self.external_balancer.is_any_set()
            || self.site.is_any_set()
            || self.site.files.lines.is_given()
    }

    /// Whether `--directory`, `--activate`, `--check` or `--owner` was given.
    pub fn has_activation(&self) -> bool {
        self.directory.is_some()
            || self.activate.is_some()
            || self.check.is_some()
            || self.owner.is_some()
    }

    /// Returns the values of these options.
    pub fn activation(&self) -> Activation {
        Activation {
            directory: self.directory.as_deref().map(normalize_directory),
            command: self.activate.as_ref().and_then(|command| command.0.clone()),
            check: self.check.as_ref().and_then(|check| check.0.clone()),
            owner: self.owner.as_ref().and_then(|owner| owner.0.clone()),
        }
    }

    /// Whether these options set ports or paths.
    pub fn affects_ports_or_paths(&self) -> bool {
        self.port.is_some()
            || self.second_port.is_some()
            || !self.persist.is_empty()
            || self.separate_files.is_some()
            || !self.disposable.is_empty()
            || !self.intended.is_empty()
    }

    pub fn vars(&self) -> BTreeMap<String, Option<String>> {
        self.vars.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect_map()
    }

    /// Applies these options to `document`. `merge` says whether the given servers, balancers and
    /// domains extend the current ones or replace them.
    pub fn apply_to(
        &self,
        document: &mut GroupDocument,
        merge: ListMerge,
    ) -> Result<(), CommandError> {
        document.servers.retain(|_| merge == ListMerge::Add || self.servers.is_empty());
        document.servers.extend(self.servers.iter().cloned());
        document.balancers.retain(|_| merge == ListMerge::Add || self.balancers.is_empty());
        document.balancers.extend(self.balancers());
        if let Some(builder) = &self.builder {
            document.builder = (builder != NO_BUILDER)
                .then(|| builder.parse())
                .transpose()
                .map_err(CommandError::refused)?;
        }
        (document.kind, document.port) = (self.kind.or(document.kind), self.port.or(document.port));
        match self.keep {
            Some(Keep::Releases(count)) => document.policy.keep_releases = Some(count),
            Some(Keep::Blue(time)) => document.policy.keep = time,
            None => {}
        }
        document.directory = self.activation().directory.or(document.directory.take());
        for (option, key) in [
            (&self.activate, &mut document.activate),
            (&self.check, &mut document.check),
            (&self.owner, &mut document.owner),
        ] {
            option.iter().for_each(|value| key.clone_from(&value.0));
        }
        let external_balancer =
            self.external_balancer.apply_to(document.external_balancer().as_ref())?;
        // Behind an external balancer, nginx needs two ports of the service. When the group first
        // gets one, the second port defaults to `port + 1`.
        if external_balancer.is_some() && document.behind.is_empty() {
            document.second_port =
                document.second_port.or(document.port.and_then(|port| port.checked_add(1)));
        }
        document.set_external_balancer(external_balancer);
        document.second_port =
            self.second_port.as_ref().map_or(document.second_port, |port| port.0);
        document.persist.extend(self.persist.iter().map(|path| normalize_persist_path(path)));
        document.separate_files = self.separate_files.unwrap_or(document.separate_files);
        let lists = [
            (&self.disposable, &mut document.disposable),
            (&self.intended, &mut document.intended),
        ];
        for (given, list) in lists {
            // `none`, without any value beside it, clears the list.
            list.retain(|_| given.is_empty() || !without_none(given).is_empty());
            list.extend(without_none(given));
        }
        if let Some(domains) = self.site.apply_to(&document.served_domains(), merge)? {
            (document.domains, document.own_certificate) =
                (domains.names, domains.has_own_certificate);
        }
        let can_be_default_server = document.domains.is_empty()
            && document.behind.is_empty()
            && !document.balancers.is_empty();
        let site = &mut document.site;
        site.default_server =
            self.default_server.unwrap_or(site.default_server && can_be_default_server);
        site.affinity = self.affinity.unwrap_or(site.affinity);
        site.request_timeout =
            self.request_timeout.as_ref().map_or(site.request_timeout, |time| time.0);
        site.max_upload = self.max_upload.as_ref().map_or(site.max_upload, |size| size.0);
        site.cdn.retain(|_| self.cdn.is_empty());
        site.cdn.extend(self.cdn.iter().flatten().cloned());
        Ok(())
    }
}

/// Value of `--keep`.
#[derive(Clone, Copy, Debug)]
enum Keep {
    Releases(u8),
    Blue(Duration),
}

/// Parses `--keep`. A time has a unit, except 0, which is no number of releases.
fn parse_keep(text: &str) -> Result<Keep, String> {
    match text.trim().parse::<u64>() {
        Ok(count @ 1..) => u8::try_from(count)
            .ok()
            .filter(|it| *it <= KEEP_MAX)
            .map(Keep::Releases)
            .ok_or_else(|| {
                format!(
                    "a group keeps 1 to {KEEP_MAX} releases. For a time, add a unit, as in {count}s"
                )
            }),
        _ => parse_duration(text).map(Keep::Blue),
    }
}

#[cfg(test)]
#[test]
fn networks_are_read_as_providers_publish_them() {
    let clean = parse_networks("203.0.113.0/24,2001:db8::/32").unwrap();
    assert_eq!(clean.len(), 2);
    assert_eq!(parse_networks("# IPv4\r\n203.0.113.0/24\r\n\r\n2001:db8::/32\r\n").unwrap(), clean);
    // A shell's `$(...)` removes only the last newline.
    assert_eq!(parse_networks("203.0.113.0/24\r\n2001:db8::/32\r").unwrap(), clean);
    assert!(parse_networks("none").unwrap().is_empty() && parse_networks("\n").is_err());
}
