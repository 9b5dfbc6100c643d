//! Trusted proxies: the addresses from which a service may accept `X-Forwarded-Proto` and
//! `X-Forwarded-For`. baton passes them to the service in the environment variable
//! `TRUSTED_PROXIES_VAR`.
//!
//! gunicorn and uvicorn trust only loopback by default. Behind a balancer on another server, Django
//! would then assume that its site uses `http://`, and reject every form.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::container::gateway::gateways;
use crate::kind::StartMethod;
use crate::launch::{Launch, Launcher};
use crate::settings_support::local_variables;
use baton_base::collect::CollectTree as _;
use baton_files::access::FileAccess;
use baton_files::image::ImageSettings;
use baton_host::store::write_atomically;
use baton_rollout::balancer::trusted_proxies::TRUSTED_PROXIES_VAR;

/// File that holds the variable's value at the last start of an instance.
const FILE: &str = "trusted-proxies";

/// Short, because a DNS lookup delays the supervision of the service.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Limit on the trusted addresses per host name.
const ADDRESSES_PER_HOST_MAX: usize = 8;

/// Returns the addresses of a balancer. A name that does not resolve is skipped, and shows up as a
/// changed setting once it resolves.
async fn resolve(hosts: &[String]) -> Vec<IpAddr> {
    let lookups = hosts.iter().map(|host| timeout(LOOKUP_TIMEOUT, lookup_host((host.as_str(), 0))));
    let lookup_results = join_all(Vec::from_iter(lookups)).await.into_iter().flatten().flatten();
    let addresses = lookup_results
        .flat_map(|sockets| sockets.take(ADDRESSES_PER_HOST_MAX))
        .map(|socket| socket.ip().to_canonical());
    addresses.filter(|address| !address.is_unspecified()).collect()
}

/// Returns the variable's value: loopback and `addresses`.
fn format_addresses(addresses: impl IntoIterator<Item = IpAddr>) -> String {
    let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    // A service that listens on `[::]` sees IPv4-mapped addresses, and compares addresses as
    // strings.
    let forms = |address| match address {
        IpAddr::V4(ipv4) => vec![address, ipv4.to_ipv6_mapped().into()],
        IpAddr::V6(_) => vec![address],
    };
    let all_addresses = addresses.into_iter().chain(loopback).flat_map(forms).collect_set();
    Vec::from_iter(all_addresses.iter().map(IpAddr::to_string)).join(",")
}

fn recorded_value(dir: &Path) -> Option<String> {
    std::fs::read_to_string(dir.join(FILE)).ok()
}

impl Launcher {
    /// baton sets the variable for the processes whose units or shims it defines, unless an admin
    /// has set a value.
    fn sets_proxies_variable(&self, launch: &Launch) -> bool {
        let is_in_image = || {
            launch.container.is_some()
                && ImageSettings::load(&launch.tree)
                    .is_ok_and(|image| image.sets_variable(TRUSTED_PROXIES_VAR))
        };
        launch.kind.has_process()
            && launch.kind.start_method() != StartMethod::DropIn
            && self.config.converted.is_none()
            && !launch.spec.run.env.contains_key(TRUSTED_PROXIES_VAR)
            && !local_variables(&self.config.slot_unit(self.slot)).contains(TRUSTED_PROXIES_VAR)
            && !is_in_image()
    }

    pub(crate) async fn balancer_addresses(&self) -> Vec<Vec<IpAddr>> {
        let balancers = self.mesh_settings.balancer_hosts();
        join_all(Vec::from_iter(balancers.iter().map(|hosts| resolve(hosts)))).await
    }

    /// Finds the addresses for a start of the instance in `dir`, and records them there.
    pub(crate) async fn record_proxies(&self, dir: &Path, launch: &Launch) -> Result<(), String> {
        if !self.sets_proxies_variable(launch) {
            return Ok(());
        }
        let mut addresses = self.balancer_addresses().await.concat();
        if let Some(container) = launch.isolated_container() {
            // Some network modes, such as slirp4netns, have no network that the engine can inspect.
            match gateways(&container.config).await {
                Ok(gateway_addresses) => addresses.extend(gateway_addresses),
                Err(error) => {
                    tracing::warn!(group = %self.group, error, "the container will not trust a proxy on this server")
                }
            }
        }
        let value = format_addresses(addresses);
        if recorded_value(dir).as_ref() == Some(&value) {
            return Ok(());
        }
        FileAccess::Private
            .ensure_directory(dir)
            .map_err(|error| format!("{}: {error}", dir.display()))?;
        write_atomically(&dir.join(FILE), value.as_bytes()).map_err(|error| error.to_string())
    }

    /// Returns the variable as it was recorded in `dir`; `None` if baton does not set it.
    pub(crate) fn proxies_variable(&self, dir: &Path, launch: &Launch) -> Option<(String, String)> {
        recorded_value(dir)
            .filter(|_| self.sets_proxies_variable(launch))
            .map(|value| (TRUSTED_PROXIES_VAR.to_owned(), value))
    }

    /// Returns whether the running service trusts none of the addresses of some balancer. An
    /// additional address, for example from keepalived, needs no restart.
    pub(crate) async fn has_untrusted_balancer(&self, dir: &Path, launch: &Launch) -> bool {
        if !self.sets_proxies_variable(launch) {
            return false;
        }
        // Older versions of baton set no variable, which means loopback.
        let trusted_addresses = recorded_value(dir).unwrap_or_else(|| format_addresses([]));
        let is_trusted = |address: &IpAddr| {
            trusted_addresses.split(',').any(|text| text.parse() == Ok(*address))
        };
        self.balancer_addresses()
            .await
            .iter()
            .any(|addresses| !addresses.is_empty() && !addresses.iter().any(is_trusted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unspecified_addresses_are_never_trusted() {
        let hosts = ["10.0.0.3", "0.0.0.0", "::", "::ffff:0.0.0.0", "fd00::3"].map(String::from);
        assert_eq!(
            format_addresses(resolve(&hosts).await),
            "10.0.0.3,127.0.0.1,::1,::ffff:10.0.0.3,::ffff:127.0.0.1,fd00::3"
        );
    }
}
