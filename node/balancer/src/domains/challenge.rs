//! Tests whether an ACME HTTP challenge for a domain would reach this machine. The test uses none
//! of the limited attempts that the certificate authority allows.

use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use baton_mesh::diagnosis::is_private;
use baton_traffic::site::certificate::DomainTarget;
use baton_traffic::site::domain::Domain;
use futures::future::join_all;
use tokio::time::timeout;

use baton_api::http_client;
use baton_files::access::{FileAccess, temporary_file};

/// Directory from which nginx serves the challenge responses. SELinux lets nginx read below
/// `/var/www`.
pub const WEBROOT: &str = "/var/www/baton-challenges";

/// Path of the responses, both below [`WEBROOT`] and in a request.
pub const CHALLENGE_PATH: &str = ".well-known/acme-challenge";

/// Applies to the DNS lookup, and to each request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Addresses of a domain that are tried.
const ADDRESSES_MAX: usize = 16;

/// Makes a file with a random name that only this machine serves. Its content is that name, which is
/// returned with the handle that deletes the file.
pub fn publish_marker() -> io::Result<(impl Send + 'static, String)> {
    let directory = Path::new(WEBROOT).join(CHALLENGE_PATH);
    FileAccess::Public.ensure_directory(&directory)?;
    let mut file = temporary_file(&directory, "baton-")?;
    let file_name = file.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
    file.write_all(file_name.as_bytes())?;
    file.as_file()
        .set_permissions(std::fs::Permissions::from_mode(FileAccess::Public.file_mode()))?;
    Ok((file, file_name))
}

/// Requests a test file through each address of a domain. Returns where the domain points, with the
/// address that determined this result.
pub async fn probe_domain(domain: &Domain) -> io::Result<(DomainTarget, Option<IpAddr>)> {
    let (_file, file_name) = publish_marker()?;
    let lookup = timeout(PROBE_TIMEOUT, tokio::net::lookup_host((domain.as_str(), 80))).await;
    let addresses = lookup.ok().and_then(Result::ok).into_iter().flatten().take(ADDRESSES_MAX);
    let probes = addresses.map(async |address| {
        let target = match timeout(PROBE_TIMEOUT, fetch(domain, address, &file_name)).await {
            Ok(Some(text)) if text == file_name => DomainTarget::Here,
            Ok(Some(_)) => DomainTarget::Elsewhere,
            Ok(None) | Err(_) => DomainTarget::Unreachable,
        };
        (target, Some(address.ip()))
    });
    Ok(join_all(probes).await.into_iter().max().unwrap_or((DomainTarget::Nowhere, None)))
}

/// Returns the response body, whatever the status; `None` if there is no response.
async fn fetch(domain: &Domain, address: SocketAddr, file_name: &str) -> Option<String> {
    let client =
        http_client::builder().ok()?.no_proxy().resolve(domain.as_str(), address).build().ok()?;
    let response =
        client.get(format!("http://{domain}/{CHALLENGE_PATH}/{file_name}")).send().await.ok()?;
    Some(http_client::read_text(response).await.unwrap_or_default())
}

/// Returns the address by which others most likely know this machine.
pub fn likely_public_address() -> Option<IpAddr> {
    let candidates = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let candidates =
        candidates.filter(|it| !it.is_loopback() && !it.is_link_local()).map(|it| it.ip());
    candidates.min_by_key(|it| (it.is_ipv6(), is_private(*it)))
}

/// Returns the DNS record that would point a domain to this machine.
pub fn dns_record(domain: &Domain) -> String {
    match likely_public_address() {
        Some(ip) if is_private(ip) => {
            format!("{domain} A {ip} (behind NAT, the public address that leads there)")
        }
        Some(ip) => format!("{domain} {} {ip}", if ip.is_ipv4() { "A" } else { "AAAA" }),
        None => format!("{domain} A ADDRESS"),
    }
}
