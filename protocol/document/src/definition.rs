//! A group's definition: its servers, ports, paths and domains, stored in the log instead of in
//! each server's `node.toml`.
//!
//! A daemon acts only on those settings that give no control over a machine.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::activation::Activation;
use crate::site::SiteSettings;
use baton_base::codec::Field;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::limits::{DOMAINS_MAX, PATH_COMPONENT_BYTES_MAX, PERSIST_MAX};
use baton_problem::ProblemKind;
use baton_traffic::balancer::external::ExternalBalancer;
use baton_traffic::site::domain::Domain;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDefinition {
    /// Ports and paths of the service.
    pub layout: ServiceLayout,
    /// Servers that run the service without an entry in their `node.toml`.
    pub servers: BTreeSet<NodeId>,
    /// Servers whose local balancer may serve the group.
    pub balancers: BTreeSet<NodeId>,
    /// Where releases are built, or `None` if that was never set.
    #[serde(default, with = "Field::<5>")]
    pub builder: Option<BuildLocation<NodeId>>,
    /// Domains, or `None` if they were never set. A command's domains replace the earlier ones.
    #[serde(default, with = "Field::<5>")]
    pub domains: Option<GroupDomains>,
    /// The external balancer, if each server runs its own nginx. A command's value replaces the
    /// earlier one.
    #[serde(rename = "behind", default, with = "Field::<5>")]
    pub external_balancer: Option<ExternalBalancer>,
    /// Paths in containers whose data a deployment may discard. A command adds to them, or
    /// clears them with an empty set.
    #[serde(rename = "disposable", default, with = "Field::<6>")]
    pub disposable_paths: Option<BTreeSet<String>>,
    /// Settings for nginx. They change only when the whole document is replaced.
    #[serde(default, with = "Field::<6>")]
    pub site: SiteSettings,
    /// Directory and activation command. They too change only with the whole document.
    #[serde(default, with = "Field::<7>")]
    pub activation: Activation,
    /// [Facts](baton_problem::Problem::fact) that lift problems. They too change only with
    /// the whole document.
    #[serde(default, with = "Field::<8>")]
    pub intended: BTreeSet<String>,
}

/// Domains for which a person's command sets up each balancer. No daemon takes one from here, because that takes the rights of root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Domains"))]
pub struct GroupDomains {
    /// Domains, the main one first.
    pub names: Vec<Domain>,
    /// Whether a person has given a certificate, in place of those that the balancers get by themselves.
    #[serde(default)]
    pub has_own_certificate: bool,
}

impl GroupDomains {
    /// Returns the domains as a comma-separated list for messages.
    pub fn describe(&self) -> String {
        match self.names.as_slice() {
            [] => "no domain".to_owned(),
            names => Vec::from_iter(names.iter().map(Domain::as_str)).join(", "),
        }
    }

    /// Checks that the domains are distinct and not too many.
    pub fn check(&self) -> Result<(), String> {
        match self.names.len() <= DOMAINS_MAX
            && (&self.names).collect_set().len() == self.names.len()
        {
            true => Ok(()),
            false => Err(format!("a group has up to {DOMAINS_MAX} different domains")),
        }
    }
}

/// Place at which the releases of a group are built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemas", schemars(rename = "Builder"))]
pub enum BuildLocation<T> {
    /// The server of the group that runs the deployment.
    Any,
    /// This server, which need not be in the group.
    Server(T),
}

/// Ports and paths of a service. A daemon restarts when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLayout {
    /// Value of `${port}`.
    pub port: Option<u16>,
    /// Port of the second slot.
    pub second_port: Option<u16>,
    /// Paths that outlast a release.
    pub persist: BTreeSet<String>,
    /// Kind of service that an admin's command provisions each new server for. No daemon acts on
    /// it, because provisioning needs root.
    #[serde(default, with = "Field::<5>")]
    pub kind: Option<GroupKind>,
    /// Whether each server is meant to have its own files in `persist`, or `None` if that was never
    /// set.
    #[serde(default, with = "Field::<5>")]
    pub separate_files: Option<bool>,
    /// Whether the service keeps the directory that it got for `persist` after the last path is
    /// removed. Builds have written that path into their files.
    #[serde(default, with = "Field::<6>")]
    pub keeps_directory: bool,
}

/// Kind of service that needs more of a server than baton itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum GroupKind {
    /// Files that nginx serves.
    Static,
    /// Files that nginx and PHP-FPM serve.
    Php,
    /// Images that Docker runs.
    Docker,
    /// Images that podman runs.
    Podman,
}

impl GroupKind {
    /// Returns the word of the option `--kind`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Static => "static",
            Self::Php => "php",
            Self::Docker => "docker",
            Self::Podman => "podman",
        }
    }

    /// Returns whether the releases are files that nginx serves.
    pub fn is_site(self) -> bool {
        matches!(self, Self::Static | Self::Php)
    }
}

/// Definition as one server needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalDefinition {
    /// Ports and paths of the service.
    pub layout: ServiceLayout,
    /// Whether the definition lists this server.
    #[serde(rename = "is_named")]
    pub lists_this_server: bool,
}

impl GroupDefinition {
    /// Returns whether the definition names any server.
    pub fn names_servers(&self) -> bool {
        !self.servers.is_empty() || !self.balancers.is_empty() || self.builder.is_some()
    }

    pub fn without_servers(&self) -> Self {
        Self {
            layout: self.layout.clone(),
            domains: self.domains.clone(),
            external_balancer: self.external_balancer.clone(),
            disposable_paths: self.disposable_paths.clone(),
            site: self.site.clone(),
            activation: self.activation.clone(),
            intended: self.intended.clone(),
            ..Self::default()
        }
    }

    /// Returns whether baton writes the whole site on the balancers.
    pub fn has_balancer_site(&self) -> bool {
        self.site.default_server || self.has_domains()
    }

    fn has_domains(&self) -> bool {
        self.domains.as_ref().is_some_and(|domains| !domains.names.is_empty())
    }

    pub(crate) fn check_default_server(&self) -> Result<(), String> {
        match self.site.default_server && (self.has_domains() || self.external_balancer.is_some()) {
            true => {
                Err("default_server under [site] is for a group without domains and without behind"
                    .to_owned())
            }
            false => Ok(()),
        }
    }

    /// Checks that the other settings are compatible with an external balancer, if there is one.
    pub fn check_external_balancer(&self) -> Result<(), String> {
        let Some(balancer) = &self.external_balancer else { return Ok(()) };
        if !self.balancers.is_empty() || self.has_domains() {
            return Err("with --behind, your own balancer has the domain and sends to the servers. It does not go with --balancer or --domain".to_owned());
        }
        if self.layout.kind.is_some_and(GroupKind::is_site) {
            return Err("the nginx of a site keeps its port open in a deployment, and needs no --behind. Let your balancer send to --port".to_owned());
        }
        // A single port is allowed, because a group must go down to one slot before it can give up
        // its own nginx.
        balancer.check([self.layout.port, self.layout.second_port.or(self.layout.port)])
    }

    pub fn check_disposable(&self) -> Result<(), String> {
        let paths = || self.disposable_paths.iter().flatten();
        let is_valid = |path: &String| {
            path.starts_with('/')
                && path.len() <= PATH_COMPONENT_BYTES_MAX
                && !path.contains(char::is_control)
        };
        match paths().count() <= PERSIST_MAX && paths().all(is_valid) {
            true => Ok(()),
            false => Err(format!(
                "--disposable takes up to {PERSIST_MAX} full paths in the container, such as \
                 /app/cache.db, of up to {PATH_COMPONENT_BYTES_MAX} bytes each"
            )),
        }
    }

    pub fn check_intended(&self) -> Result<(), String> {
        let kinds = ProblemKind::INTENDABLE.map(|kind| kind.to_string());
        let is_valid = |fact: &String| {
            fact.len() <= PATH_COMPONENT_BYTES_MAX
                && !fact.contains(char::is_control)
                && fact.split_once(':').is_some_and(|(kind, subject)| {
                    kinds.iter().any(|known| known == kind) && !subject.is_empty()
                })
        };
        if self.intended.len() > PERSIST_MAX {
            return Err(format!(
                "--intended takes up to {PERSIST_MAX} entries. To remove all: --intended none"
            ));
        }
        match self.intended.iter().all(is_valid) {
            true => self.intended.iter().try_for_each(|fact| crate::ports::check_fact(fact)),
            false => Err(format!(
                "--intended takes KIND:SUBJECT of up to {PATH_COMPONENT_BYTES_MAX} bytes, as a \
                 refusal prints it. The kinds are {}",
                kinds.join(", ")
            )),
        }
    }

    pub fn merge(mut self, added: &Self) -> Self {
        self.layout.port = added.layout.port.or(self.layout.port);
        self.layout.second_port = added.layout.second_port.or(self.layout.second_port);
        self.layout.persist.extend(added.layout.persist.iter().cloned());
        self.layout.kind = added.layout.kind.or(self.layout.kind);
        self.layout.separate_files = added.layout.separate_files.or(self.layout.separate_files);
        self.builder = added.builder.or(self.builder);
        self.domains = added.domains.clone().or(self.domains);
        self.external_balancer = added.external_balancer.clone().or(self.external_balancer);
        match &added.disposable_paths {
            Some(paths) if paths.is_empty() => self.disposable_paths = None,
            Some(paths) => {
                self.disposable_paths.get_or_insert_default().extend(paths.iter().cloned())
            }
            None => {}
        }
        self.servers.extend(&added.servers);
        self.balancers.extend(&added.balancers);
        self
    }
}

impl ServiceLayout {
    pub fn check(&self) -> Result<(), String> {
        let is_site = self.kind.is_some_and(GroupKind::is_site);
        match (self.port, self.second_port) {
            (None, _) if is_site => {
                return Err("nginx needs a port for the site: add --port".to_owned());
            }
            (_, Some(_)) if is_site => {
                return Err(
                    "the files of a site switch in one step, and need no second port".to_owned()
                );
            }
            (Some(0), _) | (_, Some(0)) => {
                return Err("a port is a number from 1 to 65535".to_owned());
            }
            (None, Some(_)) => return Err("a second port needs a first one: add --port".to_owned()),
            (Some(first), Some(second)) if first == second => {
                return Err("the second port must differ from the first".to_owned());
            }
            _ => {}
        }
        if self.persist.len() > PERSIST_MAX {
            return Err(format!("persist has at most {PERSIST_MAX} paths"));
        }
        let is_allowed_character =
            |character: char| !character.is_control() && !" :%\"'\\$".contains(character);
        // Such a path lies in a container, and never on the server.
        let may_be_absolute = self.kind.is_some_and(|it| !it.is_site());
        let is_valid = |path: &&String| {
            let relative_path = path.strip_prefix('/').filter(|_| may_be_absolute).unwrap_or(path);
            path.len() <= PATH_COMPONENT_BYTES_MAX
                && path.chars().all(is_allowed_character)
                && relative_path.split('/').all(|part| !matches!(part, "" | "." | ".."))
        };
        self.persist.iter().find(|path| !is_valid(path)).map_or(Ok(()), |path| {
            Err(format!(
                "{:?} is not a path inside the service's directory, such as uploads, without a \
                 space or one of : % $ \" ' \\. A full path needs --kind docker or podman",
                baton_base::text::shorten(path, 60)
            ))
        })
    }

    /// Returns whether changing from `self` to `next` moves or removes a port.
    pub fn loses_port(&self, next: &Self) -> bool {
        [(self.port, next.port), (self.second_port, next.second_port)]
            .iter()
            .any(|(old, new)| old.is_some() && old != new)
    }
}
