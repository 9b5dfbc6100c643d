//! nginx configuration for `--behind`: nginx serves only the local server, and an external balancer
//! (such as a cloud provider's) distributes the requests.

use std::fmt::Write as _;
use std::net::SocketAddr;

use baton_base::id::GroupName;
use baton_traffic::balancer::external::{ExternalBalancer, HEALTH_PATH};

use super::files::generated_upstream_name;

/// Header values that differ in the location include of a server behind an external balancer. `@` stands for the prefix
/// of the group's variables. By this point, nginx has replaced the external balancer's address with
/// the client's.
pub(super) const HEADERS: [(&str, &str); 2] =
    [("X-Forwarded-Proto", "$@_scheme"), ("X-Forwarded-For", "$remote_addr")];

/// Headers that some frameworks prefer to [`HEADERS`], and that an external balancer may pass on
/// from the client.
pub(super) const DROPPED_HEADERS: [&str; 4] =
    ["Forwarded", "X-Forwarded-Ssl", "X-Forwarded-Scheme", "X-Forwarded-Port"];

/// Named location that passes a health check on to the service. Users cannot reach it.
pub(super) const SERVICE_CHECK_LOCATION: &str = "@baton-service";

/// Determines how nginx responds to the external balancer's health checks.
#[derive(Clone, Copy, Default)]
pub(super) struct HealthSource {
    /// Address at which the node responds to health checks.
    pub(super) agent: Option<SocketAddr>,
    /// Whether the server is drained, and must fail the check even while no daemon runs.
    pub(super) is_drained: bool,
}

/// Returns the lines of the site, except its `listen` and its main location.
///
/// The node's `agent` responds to health checks. While no daemon runs, the service is checked
/// instead, and any response but a 5xx passes. Serving requests must not depend on the daemon.
pub(super) fn site_lines(
    group: &GroupName,
    external: &ExternalBalancer,
    HealthSource { agent, is_drained: is_server_drained }: HealthSource,
) -> String {
    let fallback = if is_server_drained {
        "return 503".to_owned()
    } else {
        format!("proxy_pass http://{}", generated_upstream_name(group))
    };
    let mut real_ip_lines = String::new();
    for network in &external.networks {
        let _ = write!(real_ip_lines, "set_real_ip_from {network};\n    ");
    }
    let agent_pass = agent.map_or_else(
        || "return 502".to_owned(),
        |address| format!("proxy_pass http://{address}/{group}"),
    );
    format!(
        "{real_ip_lines}real_ip_header X-Forwarded-For;\n    real_ip_recursive on;\n    absolute_redirect off;\n    \
         location = {HEALTH_PATH} {{\n        access_log off;\n        {agent_pass};\n        proxy_method GET;\n        proxy_connect_timeout 1s;\n        \
         proxy_read_timeout 1s;\n        proxy_intercept_errors off;\n        recursive_error_pages on;\n        error_page 502 504 = {SERVICE_CHECK_LOCATION};\n    }}\n    \
         location {SERVICE_CHECK_LOCATION} {{\n        access_log off;\n        {fallback};\n        proxy_intercept_errors on;\n        \
         error_page 301 302 303 307 308 400 401 403 404 405 = @baton-alive;\n    }}\n    \
         location @baton-alive {{ access_log off; return 200; }}"
    )
}
