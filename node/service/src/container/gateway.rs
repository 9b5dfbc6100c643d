//! Finds the gateway addresses of a container's network. The container sees connections from the
//! server's loopback as coming from a gateway.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;

use baton_files::engine::ContainerEngine;
use baton_host::config::ContainerConfig;

const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn gateways(config: &ContainerConfig) -> Result<Vec<IpAddr>, String> {
    let engine = config.engine;
    let network = match (config.network.as_deref(), engine) {
        (None | Some("bridge" | "default"), ContainerEngine::Docker) => "bridge",
        (None | Some("bridge" | "default"), ContainerEngine::Podman) => "podman",
        (Some(custom), _) => custom,
    };
    let response = timeout(ENGINE_TIMEOUT, engine.query(&["network", "inspect", network])).await;
    let response = response.map_err(|_| format!("{engine} does not answer"))??;
    Ok(find_gateways(
        &serde_json::from_str(&response)
            .map_err(|error| format!("{engine} network inspect: {error}"))?,
    ))
}

/// Returns the gateway of each subnet. Searches recursively, because the JSON nesting differs
/// between engines and podman versions.
fn find_gateways(value: &Value) -> Vec<IpAddr> {
    let text = |names: [&str; 2]| names.iter().find_map(|name| value.get(name)?.as_str());
    match (value, text(["subnet", "Subnet"])) {
        (_, Some(subnet)) => {
            // Docker omits the gateway of its default network until its first restart.
            let first_host_address = || {
                Some(
                    Ipv4Addr::from_bits(
                        subnet.split('/').next()?.parse::<Ipv4Addr>().ok()?.to_bits() | 1,
                    )
                    .into(),
                )
            };
            Vec::from_iter(
                text(["gateway", "Gateway"])
                    .and_then(|gateway| gateway.parse().ok())
                    .or_else(first_host_address),
            )
        }
        (Value::Array(items), _) => items.iter().flat_map(find_gateways).collect(),
        (Value::Object(fields), _) => fields.values().flat_map(find_gateways).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gateway_is_found_in_each_engines_output() {
        let range = json!({"subnet": "10.88.0.0/16", "gateway": "10.88.0.9"});
        for (response, gateway) in [
            (json!([{"IPAM": {"Config": [{"Subnet": "172.17.0.0/16"}]}}]), [172, 17, 0, 1]),
            (json!([{"subnets": [range]}]), [10, 88, 0, 9]),
            (json!([{"plugins": [{"ipam": {"ranges": [[range]]}}]}]), [10, 88, 0, 9]),
        ] {
            assert_eq!(find_gateways(&response), [IpAddr::from(gateway)]);
        }
    }
}
