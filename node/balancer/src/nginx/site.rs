//! Renders the nginx site that baton generates for a group's domains or its external balancer, and
//! checks that it does not conflict with the admin's sites.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::slot::ServerName;
use baton_traffic::balancer::weight::Weight;
use baton_traffic::site::domain::Domain;

use super::binary::NginxBinary;
use super::cookie::Binding;
use super::external_balancer::HealthSource;
use super::files::{GroupFiles, GroupPaths, MANAGED_HEADER, generated_upstream_name, is_managed};
use super::layout::GroupLayout;
use super::site_template::{FileSources, SiteTemplate};
use super::syntax::{self, Directive};
use crate::domains::challenge::{CHALLENGE_PATH, WEBROOT};
use crate::domains::{CertificateFiles, ManagedSite, SiteGrant, own_lines};
use baton_host::nginx::SITE_PREFIX;
use baton_host::nginx::custom_directives::CustomDirectives;

/// Returns the files of a site, in a write order that keeps the configuration valid after each
/// step.
pub(super) fn render_files(
    group: &GroupName,
    site: &ManagedSite,
    template: &SiteTemplate<'_>,
    health: HealthSource,
) -> Vec<(PathBuf, String)> {
    let GroupPaths { challenge, .. } = GroupPaths::for_group(group);
    let mut text = MANAGED_HEADER.to_owned();
    let listen = |port: &str| match site.has_ipv6 {
        true => format!("listen {port};\n    listen [::]:{port};"),
        false => format!("listen {port};"),
    };
    let server_lines = template.server_lines();
    let header_limits = SiteTemplate::default_header_limits() + "\n    ";
    if let Some(external) = &site.external_balancer {
        let (listen, lines) = (
            listen(&format!("{} default_server", external.port)),
            super::external_balancer::site_lines(group, external, health),
        );
        return vec![(
            site.file.clone(),
            format!("{text}server {{\n    {listen}\n    {lines}\n    {server_lines}\n}}\n"),
        )];
    }
    if site.is_default_server {
        let _ = writeln!(
            text,
            "server {{\n    {}\n    {server_lines}\n}}",
            listen("80 default_server")
        );
    }
    let (port, http2) = match site.has_http2_directive {
        true => ("443 ssl", "http2 on;\n    "),
        false => ("443 ssl http2", ""),
    };
    let tls_lines = |(files, checksum): &(CertificateFiles, String)| {
        let (chain, key) = (files.chain.display(), files.key.display());
        format!(
            "{http2}ssl_certificate {chain}; # {checksum}\n    ssl_certificate_key {key};\n    ssl_protocols TLSv1.2 TLSv1.3;\n    "
        )
    };
    let mut certificates = site.domains.iter().filter_map(|(_, certificate)| certificate.as_ref());
    if let Some(certificate) = certificates.next() {
        // Omit `default_server`, so that an admin's site can have that role, even one added later.
        // A client without SNI still reaches the right site by its `Host` header.
        let _ = writeln!(
            text,
            "# The first site of a port gets the unknown names.\nserver {{\n    {}\n    server_name \"~^unknown-to-{}$\";\n    {}{header_limits}return 421;\n}}",
            listen(port),
            group,
            tls_lines(certificate)
        );
    }
    let mut write_server_block = |listen: &str, domain: &Domain, lines: &str| {
        let _ = writeln!(
            text,
            "server {{\n    {listen}\n    server_name {domain};\n    include {};\n    {lines}\n}}",
            challenge.display()
        );
    };
    for (domain, certificate) in &site.domains {
        let Some(certificate) = certificate else {
            write_server_block(&listen("80"), domain, &server_lines);
            continue;
        };
        // After a 301, a client would repeat a POST as a GET.
        write_server_block(
            &listen("80"),
            domain,
            &format!("{header_limits}location / {{ return 308 https://$host$request_uri; }}"),
        );
        write_server_block(&listen(port), domain, &(tls_lines(certificate) + &server_lines));
    }
    let challenge_upstream = format!("challenges-of-baton-{group}");
    // nginx needs a server in each upstream, even in one that is never used.
    let lines = site
        .other_balancers
        .values()
        .flatten()
        .map(|ip| format!("    server {} max_fails=0;\n", SocketAddr::new(*ip, 80)));
    let lines = Some(String::from_iter(lines)).filter(|it| !it.is_empty());
    // `$scheme` is never empty, so a balancer without others always responds with 404.
    let not_found_condition = if lines.is_some() { "$http_baton_challenge" } else { "$scheme" };
    let _ = writeln!(
        text,
        "upstream {challenge_upstream} {{\n{}}}",
        lines.unwrap_or_else(|| "    server 127.0.0.1:80 down;\n".to_owned())
    );
    let challenge_text = format!(
        "{MANAGED_HEADER}location ^~ /{CHALLENGE_PATH}/ {{\n    root {WEBROOT};\n    try_files $uri @baton-challenge;\n}}\n\
         # Another balancer of the group may have the answer. That one does not pass the request on again.\n\
         location @baton-challenge {{\n    if ({not_found_condition}) {{ return 404; }}\n    proxy_pass http://{challenge_upstream};\n    \
         proxy_set_header Host $host;\n    proxy_set_header Baton-Challenge passed;\n    proxy_connect_timeout 2s;\n    \
         proxy_read_timeout 2s;\n    proxy_next_upstream error timeout http_404;\n}}\n"
    );
    vec![(challenge, challenge_text), (site.file.clone(), text)]
}

/// Returns the `server` blocks that a grant (root's permission to serve the group's domains) would
/// produce for its first domain, assuming a certificate. Does blocking I/O.
pub fn preview(group: &GroupName, grant: &SiteGrant) -> String {
    let with_certificate = |domain: &Domain| {
        let [files, _] = grant.certificate_files(group, domain);
        (domain.clone(), Some((files, "its checksum".to_owned())))
    };
    let domains = Vec::from_iter(grant.domains.names.first().map(with_certificate));
    let (external, is_default_server) = (grant.external_balancer.clone(), grant.is_default_server);
    let site = ManagedSite {
        domains,
        external_balancer: external,
        is_default_server,
        ..ManagedSite::empty(grant)
    };
    let (upstream, snippets, sources) = (
        generated_upstream_name(group),
        CustomDirectives::read(&own_lines(group)),
        FileSources::new(),
    );
    let template = SiteTemplate::new(group, &upstream, &site, &snippets, &sources);
    let text =
        render_files(group, &site, &template, HealthSource::default()).pop().unwrap_or_default().1;
    text.split("\nupstream ")
        .next()
        .unwrap_or_default()
        .trim_start_matches(MANAGED_HEADER)
        .to_owned()
}

/// Returns all files that the daemon writes for a group with this site and these servers, while no
/// rollout runs and the admin has no config snippets.
pub fn render_group(
    group: &GroupName,
    site: Option<&ManagedSite>,
    servers: &[(ServerName, SocketAddr)],
) -> Vec<(PathBuf, String)> {
    let servers =
        servers.iter().map(|(name, address)| (name.clone(), (*address, Some(Weight::FULL))));
    let files = GroupFiles {
        group,
        upstream: &generated_upstream_name(group),
        server_options: &[],
        hash_weights: &[],
        binding: Binding::RandomKey,
        in_maintenance: false,
        layout: &GroupLayout::default(),
        servers: &servers.collect_map(),
        site,
        health: HealthSource::default(),
        snippets: &CustomDirectives::default(),
        file_sources: &FileSources::new(),
    };
    files.render_all()
}

/// Returns whether the installed nginx has the directive `http2`.
pub fn has_http2_directive() -> bool {
    NginxBinary::find().is_ok_and(|binary| binary.version().is_some_and(|it| it >= vec![1, 25, 1]))
}

/// Facts about the installed nginx that matter to a new site.
pub struct NginxSurvey {
    /// Path for the new site, which nginx reads after the admin's sites.
    pub file: PathBuf,
    /// Hints for the admin.
    pub notes: Vec<String>,
    /// Whether the admin has set `server_names_hash_bucket_size`.
    pub has_names_bucket_size: bool,
    /// Ports of the admin's sites, each with the file and the line of its `listen`.
    pub ports: Vec<(u16, PathBuf, String)>,
}

impl NginxSurvey {
    /// Returns the survey of the nginx that Debian installs.
    pub fn debian_default(group: &GroupName) -> Self {
        Self {
            file: format!("/etc/nginx/sites-enabled/{SITE_PREFIX}{group}.conf").into(),
            notes: Vec::new(),
            has_names_bucket_size: false,
            ports: Vec::new(),
        }
    }

    /// Reads the configuration. If `domains` is empty, the site is for an external balancer.
    /// Does blocking I/O.
    ///
    /// # Errors
    /// nginx lacks a required module, or an admin's site already has one of the domains.
    pub fn read(group: &GroupName, domains: &[Domain]) -> Result<Self, String> {
        let binary = NginxBinary::find()?;
        let modules: &[_] = if domains.is_empty() {
            &["http_realip_module"]
        } else {
            &["http_ssl_module", "http_v2_module"]
        };
        if let Some(module) = modules.iter().find(|it| !binary.has_module(it)) {
            return Err(format!(
                "its nginx was built without {module}. Install the system's package nginx"
            ));
        }
        Self::from_config(&syntax::parse(&binary.test()?), group, domains)
    }

    pub(super) fn from_config(
        config: &Directive<'_>,
        group: &GroupName,
        domains: &[Domain],
    ) -> Result<Self, String> {
        let http = || config.children_named("http");
        let includes_sites_enabled =
            http().flat_map(|it| it.children_named("include")).any(|include| {
                ["sites-enabled/*", "sites-enabled/*.conf"]
                    .iter()
                    .any(|end| include.word(1).ends_with(end))
            });
        let mut survey = Self::debian_default(group);
        if !includes_sites_enabled {
            survey.file =
                Path::new("/etc/nginx/conf.d").join(survey.file.file_name().unwrap_or_default());
        }
        survey.has_names_bucket_size = http()
            .any(|block| block.children_named("server_names_hash_bucket_size").next().is_some());
        let sites =
            http().flat_map(|it| it.children_named("server")).filter(|it| !is_managed(it.file));
        let sites = Vec::from_iter(sites);
        let port = |line: &Directive<'_>| {
            Some((
                crate::site_frontend::local_address(line.word(1))?.port(),
                line.file.to_owned(),
                line.to_string(),
            ))
        };
        survey.ports =
            sites.iter().flat_map(|it| it.children_named("listen")).filter_map(port).collect();
        for line in sites.iter().flat_map(|it| it.children_named("server_name")) {
            let names =
                Vec::from_iter((1..line.words.len()).map(|at| line.word(at).to_ascii_lowercase()));
            for domain in domains.iter().map(Domain::as_str) {
                if names.iter().any(|it| it.trim_start_matches('.') == domain) {
                    return Err(format!(
                        "your own site has {domain}, in {line}. Remove the name there. Or keep that site, and write into its location: include {};",
                        GroupPaths::for_group(group).location.display()
                    ));
                }
                let is_wildcard_match = |name: &String| {
                    name.trim_start_matches('*').starts_with('.')
                        && domain.ends_with(name.trim_start_matches('*'))
                };
                survey.notes.extend(
                    names
                        .iter()
                        .any(is_wildcard_match)
                        .then(|| format!("the requests for {domain} no longer go to {line}")),
                );
            }
        }
        Ok(survey)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(sites: &str) -> Result<NginxSurvey, String> {
        let texts = vec![(PathBuf::from("/etc/nginx/nginx.conf"), format!("http {{\n{sites}\n}}"))];
        NginxSurvey::from_config(
            &syntax::parse(&texts),
            &"web".parse().unwrap(),
            &["www.shop.example".parse().unwrap()],
        )
    }

    #[test]
    fn domain_of_a_custom_site_is_rejected_in_any_spelling() {
        for name in ["www.shop.example", "a.example \"WWW.Shop.example\"", ".www.shop.example"] {
            let error = survey(&format!("server {{ server_name {name}; }}")).err().unwrap();
            assert!(
                error.contains("your own site has www.shop.example")
                    && error.contains("nginx.conf:2"),
                "{error}"
            );
        }
    }

    #[test]
    fn wildcard_that_loses_the_domain_is_reported() {
        let notes =
            |name| survey(&format!("server {{ server_name {name}; }}")).unwrap().notes.len();
        assert_eq!(
            ["*.shop.example", ".shop.example", "shop.example", "*.op.example", "_"].map(notes),
            [1, 1, 0, 0, 0]
        );
    }

    #[test]
    fn generated_site_loads_after_custom_sites() {
        let file = |lines| survey(lines).unwrap().file;
        assert_eq!(
            file("include /etc/nginx/sites-enabled/*;"),
            Path::new("/etc/nginx/sites-enabled/zz-baton-web.conf")
        );
        assert_eq!(file(""), Path::new("/etc/nginx/conf.d/zz-baton-web.conf"));
    }
}
