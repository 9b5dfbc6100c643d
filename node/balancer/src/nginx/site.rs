//! Site that baton writes for the domains of a group or for its outer balancer, and its place among a person's sites.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_rollout::domain::Domain;

use super::behind::Health;
use super::contract::{Contract, Sources};
use super::files::{HEAD, Places, is_batons, own_upstream};
use super::program::Program;
use super::syntax::{self, Directive};
use crate::domains::challenge::{PATH, WEBROOT};
use crate::domains::{Grant, Pair, Site, own_lines};
use baton_host::nginx::SITE_PREFIX;
use baton_host::nginx::own_lines::OwnLines;
use baton_host::site::Edition;

/// Returns the files of a site, in an order of writing in which each step is a valid configuration.
/// A site of the first edition has no `contract`.
pub(super) fn files(
    group: &GroupName,
    site: &Site,
    contract: Option<&Contract<'_>>,
    health: Health,
) -> Vec<(PathBuf, String)> {
    let Places { location, challenge, .. } = Places::of(group);
    let (own, mut text) = (own_lines(group), HEAD.to_owned());
    let listen = |port: &str| match site.has_ipv6 {
        true => format!("listen {port};\n    listen [::]:{port};"),
        false => format!("listen {port};"),
    };
    let served = contract.map(Contract::served).unwrap_or_else(|| {
        format!(
            "include {0}/*.conf;\n    location / {{\n        include {1};\n        include {0}/*.location;\n    }}",
            own.display(),
            location.display()
        )
    });
    let head = contract.map(|_| Contract::plain_head() + "\n    ").unwrap_or_default();
    if let Some(behind) = &site.behind {
        let (listen, lines) = (
            listen(&format!("{} default_server", behind.port)),
            super::behind::lines(group, behind, health),
        );
        return vec![(
            site.file.clone(),
            format!("{text}server {{\n    {listen}\n    {lines}\n    {served}\n}}\n"),
        )];
    }
    if site.is_default_server {
        let _ = writeln!(text, "server {{\n    {}\n    {served}\n}}", listen("80 default_server"));
    }
    let (port, http2) = match site.has_http2_directive {
        true => ("443 ssl", "http2 on;\n    "),
        false => ("443 ssl http2", ""),
    };
    let tls = |(pair, checksum): &(Pair, String)| {
        let (chain, key) = (pair.chain.display(), pair.key.display());
        format!(
            "{http2}ssl_certificate {chain}; # {checksum}\n    ssl_certificate_key {key};\n    ssl_protocols TLSv1.2 TLSv1.3;\n    "
        )
    };
    let mut certificates = site.domains.iter().filter_map(|(_, certificate)| certificate.as_ref());
    if let Some(certificate) = certificates.next().filter(|_| contract.is_some()) {
        // Without `default_server`, a person's site keeps that role, also one that is added later. A client that names no site in
        // its handshake still reaches the right one by its header Host.
        let _ = writeln!(
            text,
            "# The first site of a port gets the unknown names.\nserver {{\n    {}\n    server_name \"~^unknown-to-{}$\";\n    {}{head}return 421;\n}}",
            listen(port),
            group,
            tls(certificate)
        );
    }
    let mut server = |listen: &str, domain: &Domain, lines: &str| {
        let _ = writeln!(
            text,
            "server {{\n    {listen}\n    server_name {domain};\n    include {};\n    {lines}\n}}",
            challenge.display()
        );
    };
    for (domain, certificate) in &site.domains {
        let Some(certificate) = certificate else {
            server(&listen("80"), domain, &served);
            continue;
        };
        // After a 301, a client would repeat a POST as a GET.
        server(
            &listen("80"),
            domain,
            &format!("{head}location / {{ return 308 https://$host$request_uri; }}"),
        );
        server(&listen(port), domain, &(tls(certificate) + &served));
    }
    let others = format!("challenges-of-baton-{group}");
    // nginx needs a server in each upstream, also in one that is never asked.
    let lines = site
        .others
        .values()
        .flatten()
        .map(|ip| format!("    server {} max_fails=0;\n", SocketAddr::new(*ip, 80)));
    let lines = Some(String::from_iter(lines)).filter(|it| !it.is_empty());
    let is_alone = if lines.is_some() { "$http_baton_challenge" } else { "$scheme" };
    let _ = writeln!(
        text,
        "upstream {others} {{\n{}}}",
        lines.unwrap_or_else(|| "    server 127.0.0.1:80 down;\n".to_owned())
    );
    let passing = format!(
        "{HEAD}location ^~ /{PATH}/ {{\n    root {WEBROOT};\n    try_files $uri @baton-challenge;\n}}\n\
         # Another balancer of the group may have the answer. That one does not pass the request on again.\n\
         location @baton-challenge {{\n    if ({is_alone}) {{ return 404; }}\n    proxy_pass http://{others};\n    \
         proxy_set_header Host $host;\n    proxy_set_header Baton-Challenge passed;\n    proxy_connect_timeout 2s;\n    \
         proxy_read_timeout 2s;\n    proxy_next_upstream error timeout http_404;\n}}\n"
    );
    vec![(challenge, passing), (site.file.clone(), text)]
}

/// Returns the blocks `server` that a grant leads to, for its first domain and with a certificate. Blocks.
pub fn preview(group: &GroupName, grant: &Grant) -> String {
    let with_certificate = |domain: &Domain| {
        let [pair, _] = grant.pairs(group, domain);
        (domain.clone(), Some((pair, "its checksum".to_owned())))
    };
    let domains = Vec::from_iter(grant.domains.names.first().map(with_certificate));
    let (behind, is_default_server) = (grant.behind.clone(), grant.is_default_server);
    let site = Site { domains, behind, is_default_server, ..Site::empty(grant) };
    let (upstream, own, sources) =
        (own_upstream(group), OwnLines::read(&own_lines(group)), Sources::new());
    let contract = (grant.edition == Edition::Second)
        .then(|| Contract::of(group, &upstream, &site, &own, &sources));
    let text =
        files(group, &site, contract.as_ref(), Health::default()).pop().unwrap_or_default().1;
    text.split("\nupstream ").next().unwrap_or_default().trim_start_matches(HEAD).to_owned()
}

/// Returns whether the installed nginx has the directive `http2`.
pub fn has_http2_directive() -> bool {
    Program::find().is_ok_and(|it| it.version().is_some_and(|it| it >= vec![1, 25, 1]))
}

/// Facts about the installed nginx that matter to a new site.
pub struct Survey {
    /// File that nginx reads after a person's sites.
    pub file: PathBuf,
    /// Remarks for a person.
    pub notes: Vec<String>,
    /// Whether a person has set the room for the names of sites.
    pub has_name_size: bool,
    /// Ports of a person's sites, each with the file and the line of its `listen`.
    pub ports: Vec<(u16, PathBuf, String)>,
}

impl Survey {
    /// Returns the survey of the nginx that Debian installs.
    pub fn of_package(group: &GroupName) -> Self {
        Self {
            file: format!("/etc/nginx/sites-enabled/{SITE_PREFIX}{group}.conf").into(),
            notes: Vec::new(),
            has_name_size: false,
            ports: Vec::new(),
        }
    }

    /// Reads the configuration. Without `domains`, the site is for an outer balancer. Blocks.
    ///
    /// # Errors
    /// nginx cannot serve these domains, or a person's site has one of them.
    pub fn of(group: &GroupName, domains: &[Domain]) -> Result<Self, String> {
        let program = Program::find()?;
        let modules: &[_] = if domains.is_empty() {
            &["http_realip_module"]
        } else {
            &["http_ssl_module", "http_v2_module"]
        };
        if let Some(module) = modules.iter().find(|it| !program.has_module(it)) {
            return Err(format!(
                "its nginx was built without {module}. Install the system's package nginx"
            ));
        }
        Self::among(&syntax::read(&program.test()?), group, domains)
    }

    pub(super) fn among(
        config: &Directive<'_>,
        group: &GroupName,
        domains: &[Domain],
    ) -> Result<Self, String> {
        let http = || config.all("http");
        let reads_sites = http().flat_map(|it| it.all("include")).any(|it| {
            ["sites-enabled/*", "sites-enabled/*.conf"].iter().any(|end| it.word(1).ends_with(end))
        });
        let mut survey = Self::of_package(group);
        if !reads_sites {
            survey.file =
                Path::new("/etc/nginx/conf.d").join(survey.file.file_name().unwrap_or_default());
        }
        survey.has_name_size =
            http().any(|it| it.all("server_names_hash_bucket_size").next().is_some());
        let sites = http().flat_map(|it| it.all("server")).filter(|it| !is_batons(it.file));
        let sites = Vec::from_iter(sites);
        let port = |line: &Directive<'_>| {
            Some((
                crate::entrance::local_address(line.word(1))?.port(),
                line.file.to_owned(),
                line.to_string(),
            ))
        };
        survey.ports = sites.iter().flat_map(|it| it.all("listen")).filter_map(port).collect();
        for line in sites.iter().flat_map(|it| it.all("server_name")) {
            let names =
                Vec::from_iter((1..line.words.len()).map(|at| line.word(at).to_ascii_lowercase()));
            for domain in domains.iter().map(Domain::as_str) {
                if names.iter().any(|it| it.trim_start_matches('.') == domain) {
                    return Err(format!(
                        "your own site has {domain}, in {line}. Remove the name there. Or keep that site, and write into its location: include {};",
                        Places::of(group).location.display()
                    ));
                }
                let is_above = |it: &String| {
                    it.trim_start_matches('*').starts_with('.')
                        && domain.ends_with(it.trim_start_matches('*'))
                };
                survey.notes.extend(
                    names
                        .iter()
                        .any(is_above)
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

    fn survey(sites: &str) -> Result<Survey, String> {
        let texts = vec![(PathBuf::from("/etc/nginx/nginx.conf"), format!("http {{\n{sites}\n}}"))];
        Survey::among(
            &syntax::read(&texts),
            &"web".parse().unwrap(),
            &["www.shop.example".parse().unwrap()],
        )
    }

    #[test]
    fn a_domain_of_a_persons_site_is_refused_in_any_spelling() {
        for name in ["www.shop.example", "a.example \"WWW.Shop.example\"", ".www.shop.example"] {
            let refusal = survey(&format!("server {{ server_name {name}; }}")).err().unwrap();
            assert!(
                refusal.contains("your own site has www.shop.example")
                    && refusal.contains("nginx.conf:2"),
                "{refusal}"
            );
        }
    }

    #[test]
    fn a_wildcard_that_loses_the_domain_is_named() {
        let notes =
            |name| survey(&format!("server {{ server_name {name}; }}")).unwrap().notes.len();
        assert_eq!(
            ["*.shop.example", ".shop.example", "shop.example", "*.op.example", "_"].map(notes),
            [1, 1, 0, 0, 0]
        );
    }

    #[test]
    fn the_site_comes_after_those_of_a_person() {
        let file = |lines| survey(lines).unwrap().file;
        assert_eq!(
            file("include /etc/nginx/sites-enabled/*;"),
            Path::new("/etc/nginx/sites-enabled/zz-baton-web.conf")
        );
        assert_eq!(file(""), Path::new("/etc/nginx/conf.d/zz-baton-web.conf"));
    }
}
