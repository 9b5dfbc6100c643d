//! Sends requests through each chain of proxies, and compares what the service learns about its
//! client. One real nginx runs the files that baton generates, and also plays the outer proxies.

mod echo;
mod nginx;

use std::path::{Path, PathBuf};
use std::process::Command;

use baton_document::kind::GroupKind;
use baton_tests::binaries::run;
use baton_tests::skip::skip;

use nginx::{CDN, CLIENT, ChainNginx, Front};

/// A client's claims, in each header that some framework reads.
const FORGED: [&str; 13] = [
    "X-Forwarded-For: 6.6.6.6",
    "X_Forwarded_For: 6.6.6.6",
    "X-Real-IP: 6.6.6.6",
    "X_Real_IP: 6.6.6.6",
    "Client-IP: 6.6.6.6",
    "Forwarded: for=6.6.6.6",
    "X-Forwarded-Host: forged.example",
    "X_Forwarded_Host: forged.example",
    "X-Forwarded-Port: 66",
    "X_Forwarded_Port: 66",
    "X-Forwarded-Ssl: on",
    "X-Forwarded-Scheme: forged",
    "X-Forwarded-Protocol: forged",
];

/// Each front with the kinds that can stand behind it. A container gets the same headers as a
/// process, and the headers that a process gets from a custom site are up to the admin.
const CHAINS: [(Front, &[Option<GroupKind>]); 5] = [
    (Front::None, &[Some(GroupKind::Php), Some(GroupKind::Static)]),
    (Front::CustomSite, &[Some(GroupKind::Php), Some(GroupKind::Static)]),
    (Front::DefaultSite, &[None, Some(GroupKind::Php), Some(GroupKind::Static)]),
    (Front::Domain, &[None, Some(GroupKind::Php), Some(GroupKind::Static)]),
    (Front::External, &[None]),
];

/// Returns the response for a client with this scheme, host and port.
fn expected(kind: Option<GroupKind>, (scheme, host, port): (&str, &str, u16)) -> String {
    let headers =
        format!("for={CLIENT} real={CLIENT} proto={scheme} host={host},{host} port={port} other=");
    let https = if scheme == "https" { "on" } else { "" };
    match kind {
        Some(GroupKind::Static) => "page".to_owned(),
        Some(GroupKind::Php) => format!("{headers} php={CLIENT},{scheme},{https},{port}"),
        _ => headers,
    }
}

fn check_chains(binary: &Path) {
    let mut faults = Vec::new();
    for (front, kinds) in CHAINS {
        for (&kind, has_cdn) in kinds.iter().flat_map(|kind| [(kind, false), (kind, true)]) {
            let nginx = ChainNginx::start(binary, "web", front, kind, has_cdn);
            let host_with_port = format!("shop.example:{}", nginx.port);
            let direct_scheme = if front == Front::Domain { "https" } else { "http" };
            let mut check = |name: &str, response: String, client| {
                if response != expected(kind, client) {
                    faults.push(format!(
                        "{front:?}, {kind:?}, CDN {has_cdn}, {name}:\n  got {response}\n  not {}",
                        expected(kind, client)
                    ));
                }
            };
            // Whoever goes around the outer proxies is an ordinary client.
            let direct = (direct_scheme, host_with_port.as_str(), nginx.port);
            let lie = format!(
                "X-Forwarded-Proto: {}",
                if front == Front::Domain { "http" } else { "https" }
            );
            let forged = [&FORGED[..], &[&lie]].concat();
            check("direct", nginx.get_directly(&[]), direct);
            check("direct, forged", nginx.get_directly(&forged), direct);
            if has_cdn || front == Front::External {
                // The outer proxy ends TLS. A custom site reports its own scheme instead.
                let outer = match front {
                    Front::CustomSite => ("http", "shop.example", 80),
                    _ => ("https", "shop.example", 443),
                };
                let forged = [&FORGED[..], &["X-Forwarded-Proto: http"]].concat();
                let imitates_cdn = format!("X-Forwarded-For: 6.6.6.6, {CDN}");
                check("outer", nginx.get_from_outside(&[]), outer);
                check("outer, forged", nginx.get_from_outside(&forged), outer);
                check("outer, as the CDN", nginx.get_from_outside(&[&imitates_cdn]), outer);
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Returns the system's nginx, or skips the test.
fn system_nginx() -> Option<PathBuf> {
    let binary = baton_balancer::binary::find("nginx");
    if binary.is_none() {
        skip("nginx is not installed");
    }
    binary
}

#[test]
fn service_sees_the_real_client_through_each_chain() {
    system_nginx().inspect(|binary| check_chains(binary));
}

#[test]
fn newest_nginx_passes_the_same_table() {
    if baton_balancer::binary::find("micromamba").is_none() {
        return skip("micromamba is not installed: see docs/testing.md");
    }
    let prefix = tempfile::tempdir().unwrap();
    let prefix = prefix.path().join("nginx");
    let install = ["create", "--quiet", "--yes", "--channel", "conda-forge", "nginx", "--prefix"];
    run(Command::new("micromamba").args(install).arg(&prefix)).assert_code(0);
    check_chains(&prefix.join("sbin/nginx"));
}

#[test]
fn longest_group_name_passes_each_chain() {
    let Some(binary) = system_nginx() else { return };
    let group = format!("Web_1.{}", "a".repeat(58));
    for (front, kind) in [(Front::Domain, Some(GroupKind::Static)), (Front::External, None)] {
        let nginx = ChainNginx::start(&binary, &group, front, kind, true);
        assert_eq!(nginx.get_from_outside(&[]), expected(kind, ("https", "shop.example", 443)));
    }
}
