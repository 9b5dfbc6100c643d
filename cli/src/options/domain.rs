//! Options `--domain` and `--certificate`.

use std::path::PathBuf;

use baton_api::exit::CommandError;
use baton_balancer::domains::certificate::{CertificateBundle, FILE_BYTES_MAX};
use baton_document::GroupDocument;
use baton_document::domains::GroupDomains;
use baton_document::values::ConfigValue as _;
use baton_files::text_file;
use baton_traffic::site::domain::Domain;

/// Keyword that removes a group's domains or certificate.
const NONE: &str = "none";

/// Options for the site that baton writes on the balancers.
#[derive(Debug, Default, clap::Args)]
pub struct DomainOptions {
    /// Domain that nginx on the balancers serves with HTTPS; separate several by commas, or write none. `group create` adds to the domains,
    /// and the other commands replace them.
    #[arg(long = "domain", alias = "domains", value_name = "DOMAIN", value_delimiter = ',', value_parser = parse_domain)]
    domains: Vec<DomainArg>,
    #[command(flatten)]
    pub files: SiteFileOptions,
}

impl From<SiteFileOptions> for DomainOptions {
    fn from(files: SiteFileOptions) -> Self {
        Self { domains: Vec::new(), files }
    }
}

/// Options for the parts of a site that may be secret, and so are not in a group's document.
#[derive(Debug, Default, clap::Args)]
pub struct SiteFileOptions {
    /// Files in PEM with a certificate of your own, its chain and its key, separated by commas; or none, to let certbot get certificates.
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    certificate: Vec<PathBuf>,
    #[command(flatten)]
    pub lines: super::snippets::SnippetsOption,
}

/// One value of `--domain`; `None` for the keyword `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DomainArg(Option<Domain>);

fn parse_domain(text: &str) -> Result<DomainArg, String> {
    Domain::parse_or_none(text).map(DomainArg)
}

/// How `--domain` combines with a group's current domains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ListMerge {
    Add,
    Replace,
}

impl DomainOptions {
    /// Returns whether `--domain` or `--certificate` is given.
    pub fn is_any_set(&self) -> bool {
        !self.domains.is_empty() || !self.files.certificate.is_empty()
    }

    /// Returns the group's domains after applying these options. Returns `None` if neither option
    /// is given.
    pub fn apply_to(
        &self,
        current: &GroupDomains,
        merge: ListMerge,
    ) -> Result<Option<GroupDomains>, CommandError> {
        if !self.is_any_set() {
            return Ok(None);
        }
        let keeps_current_domains = self.domains.is_empty()
            || merge == ListMerge::Add && !self.domains.contains(&DomainArg(None));
        let mut names = if keeps_current_domains { current.names.clone() } else { Vec::new() };
        for domain in self.domains.iter().filter_map(|it| it.0.as_ref()) {
            if !names.contains(domain) {
                names.push(domain.clone());
            }
        }
        if names.is_empty() && self.has_certificate_files() {
            return Err(CommandError::refused("a certificate needs a domain: add --domain"));
        }
        let has_custom_certificate = if self.files.certificate.is_empty() {
            current.has_own_certificate
        } else {
            self.has_certificate_files()
        };
        let domains = GroupDomains {
            has_own_certificate: has_custom_certificate && !names.is_empty(),
            names,
        };
        domains.check().map_err(CommandError::refused)?;
        Ok(Some(domains))
    }

    fn has_certificate_files(&self) -> bool {
        self.files.certificate.iter().any(|path| !path.as_os_str().eq_ignore_ascii_case(NONE))
    }

    /// Reads the files of `--certificate`.
    pub fn read_certificate(&self) -> Result<Option<CertificateBundle>, CommandError> {
        if !self.has_certificate_files() {
            return Ok(None);
        }
        let read = |path: &PathBuf| {
            // The shell does not expand a `~` that follows a comma.
            let expanded_path = path
                .strip_prefix("~")
                .ok()
                .zip(std::env::home_dir())
                .map(|(rest, home)| home.join(rest));
            text_file::read(expanded_path.as_ref().unwrap_or(path), FILE_BYTES_MAX)
                .map(|it| it + "\n")
                .map_err(|error| format!("{}: {error}", path.display()))
        };
        let text = self.files.certificate.iter().map(read).collect::<Result<String, _>>();
        text.and_then(|it| CertificateBundle::from_pem(&it))
            .map(Some)
            .map_err(|reason| CommandError::refused(format!("--certificate: {reason}")))
    }

    /// Rejects a `--certificate` that contradicts `own_certificate` in the group's document.
    pub fn check_matches_document(&self, document: &GroupDocument) -> Result<(), CommandError> {
        match self.files.certificate.is_empty()
            || self.has_certificate_files() == document.own_certificate
        {
            true => Ok(()),
            false => {
                Err(CommandError::refused("--certificate contradicts own_certificate in the file"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(typed: &[&str], before: &[&str], merge: ListMerge) -> String {
        let options = DomainOptions {
            domains: typed.iter().map(|it| parse_domain(it).unwrap()).collect(),
            ..DomainOptions::default()
        };
        let before = GroupDomains {
            names: before.iter().map(|it| it.parse().unwrap()).collect(),
            has_own_certificate: false,
        };
        options.apply_to(&before, merge).unwrap().unwrap().describe()
    }

    #[test]
    fn domain_copied_from_a_browser_is_normalized() {
        assert_eq!(
            names(
                &[" https://Shop.Example/", "shop.example.", "Bücher.example"],
                &[],
                ListMerge::Add
            ),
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
        assert_eq!(names(&["b.example"], &["a.example"], ListMerge::Add), "a.example, b.example");
        assert_eq!(names(&["b.example"], &["a.example"], ListMerge::Replace), "b.example");
        assert_eq!(names(&["None"], &["a.example"], ListMerge::Add), "no domain");
    }
}
