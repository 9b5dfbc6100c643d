//! Options `--domain` and `--certificate`, and the preparation of the balancers for them.

use std::path::PathBuf;

use baton_api::exit::Failed;
use baton_api::view::Status;
use baton_balancer::domains::certificate::{Bundle, FILE_BYTES_MAX};
use baton_files::saved;
use baton_protocol::domain::Domain;
use baton_protocol::fleet::settings::definition::Domains;
use baton_protocol::id::{GroupName, NodeName};
use baton_protocol::level::Level;
use baton_provision::preparation::front::Front;

use crate::options::shared::Shared;
use crate::provision::preparation::{self, Server};
use crate::ssh::mesh::{Mesh, Step};
use crate::terminal::output::tell_line;

/// Word that takes the domains or the certificate from a group.
const NONE: &str = "none";

/// Options for the site that baton writes on the balancers.
#[derive(Debug, Default, clap::Args)]
pub struct DomainOptions {
    /// Domain that nginx on the balancers serves with HTTPS; separate several by commas, or write none. `group create` adds to the domains,
    /// and the other commands replace them.
    #[arg(long = "domain", alias = "domains", value_name = "DOMAIN", value_delimiter = ',', value_parser = parse_domain)]
    domains: Vec<Typed>,
    /// Files in PEM with a certificate of your own, its chain and its key, separated by commas; or none, to let certbot get certificates.
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    certificate: Vec<PathBuf>,
    #[command(flatten)]
    pub lines: super::lines::LinesOption,
}

/// Value of `--domain`; `None` for the word none.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Typed(Option<Domain>);

/// Reads a domain also as a browser shows it: `https://Bücher.example/`.
fn parse_domain(text: &str) -> Result<Typed, String> {
    let small = text.trim_matches([' ', '\t']).to_lowercase();
    if small == NONE {
        return Ok(Typed(None));
    }
    let name =
        ["https://", "http://"].iter().find_map(|it| small.strip_prefix(it)).unwrap_or(&small);
    let name = name.strip_suffix('/').unwrap_or(name);
    let name = name.strip_suffix('.').unwrap_or(name);
    let in_ascii =
        url::Host::parse(name).ok().filter(|_| !name.is_ascii()).map(|it| it.to_string());
    in_ascii.as_deref().unwrap_or(name).parse().map(|it| Typed(Some(it)))
}

/// Effect of `--domain` on the present domains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    Add,
    Replace,
}

impl DomainOptions {
    /// Returns whether `--domain` or `--certificate` is given.
    pub fn are_given(&self) -> bool {
        !self.domains.is_empty() || !self.certificate.is_empty()
    }

    /// Returns the domains that a group is to have; `None` if no option is given.
    pub fn applied_to(&self, before: &Domains, merge: Merge) -> Result<Option<Domains>, Failed> {
        if !self.are_given() {
            return Ok(None);
        }
        let keeps =
            self.domains.is_empty() || merge == Merge::Add && !self.domains.contains(&Typed(None));
        let mut names = if keeps { before.names.clone() } else { Vec::new() };
        for domain in self.domains.iter().filter_map(|it| it.0.as_ref()) {
            if !names.contains(domain) {
                names.push(domain.clone());
            }
        }
        if names.is_empty() && self.names_files() {
            return Err(Failed::refused("a certificate needs a domain: add --domain"));
        }
        let is_own = if self.certificate.is_empty() {
            before.has_own_certificate
        } else {
            self.names_files()
        };
        let domains = Domains { has_own_certificate: is_own && !names.is_empty(), names };
        domains.check().map_err(Failed::refused)?;
        Ok(Some(domains))
    }

    fn names_files(&self) -> bool {
        self.certificate.iter().any(|it| !it.as_os_str().eq_ignore_ascii_case(NONE))
    }

    /// Reads the files of `--certificate`.
    pub fn bundle(&self) -> Result<Option<Bundle>, Failed> {
        if !self.names_files() {
            return Ok(None);
        }
        let read = |path: &PathBuf| {
            // The shell expands no `~` after a comma.
            let in_home = path
                .strip_prefix("~")
                .ok()
                .zip(std::env::home_dir())
                .map(|(rest, home)| home.join(rest));
            saved::read(in_home.as_ref().unwrap_or(path), FILE_BYTES_MAX)
                .map(|it| it + "\n")
                .map_err(|error| format!("{}: {error}", path.display()))
        };
        let text = self.certificate.iter().map(read).collect::<Result<String, _>>();
        text.and_then(|it| Bundle::of(&it))
            .map(Some)
            .map_err(|why| Failed::refused(format!("--certificate: {why}")))
    }

    /// Logs in to the balancers whose site is to change: the `new` ones, and with any option all that the group has.
    pub async fn balancers(
        &self,
        (shared, mesh): (&Shared, &Mesh),
        status: &Status,
        (group, new): (&GroupName, &[NodeName]),
        merge: Merge,
    ) -> Result<Option<(Front, Vec<Server>)>, Failed> {
        let view = status.group(group);
        let before = view.map(|it| it.settings.clone()).unwrap_or_default();
        let domains = match self.applied_to(&before.domains, merge)? {
            Some(domains) => domains,
            None if (new.is_empty() && !self.lines.is_given())
                || before.domains.names.is_empty() =>
            {
                return Ok(None);
            }
            None => before.domains.clone(),
        };
        // The mesh would refuse this, but only after the servers have been changed.
        if status.level.as_ref().is_none_or(|it| Level(it.mesh) < Level::FIFTH) {
            return Err(Failed::refused(
                "--domain needs the features of baton 0.5 (level 5). Once all servers have that version: baton level raise",
            ));
        }
        let mut names = Vec::from_iter(new.iter().map(NodeName::to_string));
        let unnamed = view
            .iter()
            .flat_map(|it| &it.watchers)
            .filter(|it| !before.balancers.contains(*it) && !names.contains(it));
        let unnamed = Vec::from_iter(unnamed.map(String::as_str)).join(",");
        if !domains.names.is_empty()
            && (!unnamed.is_empty() || names.is_empty() && before.balancers.is_empty())
        {
            let named = if unnamed.is_empty() { "SERVER" } else { &unnamed };
            return Err(Failed::refused(format!(
                "a domain needs each balancer of {group} by its name: baton group create {group} --balancer {named} --domain {}",
                domains.in_words().replace(' ', "")
            )));
        }
        let is_off = |name: &String| view.is_some_and(|it| it.front.off.contains(name));
        let (off, others): (Vec<_>, Vec<_>) = before.balancers.iter().cloned().partition(is_off);
        if self.are_given() || self.lines.is_given() {
            off.iter().for_each(|it| {
                tell_line(&format!("warning: {it} is off. Repeat this command when it is back"))
            });
            names.extend(others.iter().cloned());
        }
        names.sort();
        names.dedup();
        let mut certificate = self.bundle()?;
        if domains.has_own_certificate && certificate.is_none() && !new.is_empty() {
            certificate = certificate_among(
                shared,
                group,
                others.iter().filter(|it| new.iter().all(|new| new.as_str() != *it)),
            )
            .await;
        }
        let groups = Some(status.groups.iter().filter_map(|it| it.name.parse().ok()).collect());
        let (nodes, mut servers) = (mesh.nodes().await?, Vec::new());
        for name in names {
            if nodes.iter().all(|it| it.name != name) {
                return Err(Failed::refused(format!(
                    "there is no server {name}; to list them: baton server list"
                )));
            }
            let access = preparation::enter(shared, &name).await.map_err(|failed| Failed {
                message: format!(
                    "{}\nIf it is dead: baton server off {name}. Without ssh, run baton server prepare -g {group} --domain … on each balancer, and add --prepared here",
                    failed.message
                ),
                ..failed
            })?;
            servers.push(Server { name, access, reloads: false });
        }
        Ok(Some((Front { domains, certificate, groups }, servers)))
    }
}

/// Asks balancers for the certificate that a person has given them. The plan of a server that lacks it says what to do if none answers.
pub async fn certificate_among(
    shared: &Shared,
    group: &GroupName,
    balancers: impl Iterator<Item = &String>,
) -> Option<Bundle> {
    for name in balancers {
        let Ok(server) = preparation::enter(shared, name).await else { continue };
        if let Ok(Some(bundle)) =
            server.take::<Option<Bundle>>(Step::Certificate(group.clone())).await
        {
            // That server may be compromised, so only what reads as a certificate and its key goes on.
            return Bundle::of(bundle.text()).ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(typed: &[&str], before: &[&str], merge: Merge) -> String {
        let options = DomainOptions {
            domains: typed.iter().map(|it| parse_domain(it).unwrap()).collect(),
            ..DomainOptions::default()
        };
        let before = Domains {
            names: before.iter().map(|it| it.parse().unwrap()).collect(),
            has_own_certificate: false,
        };
        options.applied_to(&before, merge).unwrap().unwrap().in_words()
    }

    #[test]
    fn a_domain_as_a_browser_shows_it_is_the_clean_one() {
        assert_eq!(
            names(&[" https://Shop.Example/", "shop.example.", "Bücher.example"], &[], Merge::Add),
            "shop.example, xn--bcher-kva.example"
        );
    }

    #[test]
    fn text_that_nginx_would_interpret_is_refused() {
        for bad in [
            "shop.example;",
            "shop.example\n",
            "a.example\nb.example",
            "ü.example;",
            "ü\n.example",
            "shop.example/app",
            "shop.example:8443",
            "",
        ] {
            assert!(parse_domain(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn create_adds_and_set_replaces() {
        assert_eq!(names(&["b.example"], &["a.example"], Merge::Add), "a.example, b.example");
        assert_eq!(names(&["b.example"], &["a.example"], Merge::Replace), "b.example");
        assert_eq!(names(&["None"], &["a.example"], Merge::Add), "no domain");
    }
}
