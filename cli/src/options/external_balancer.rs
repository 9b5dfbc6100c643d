//! Options `--behind` and `--front-port`, for a group behind an external balancer that baton cannot
//! read or control, such as a cloud provider's.

use baton_api::exit::CommandError;
use baton_base::collect::CollectTree as _;
use baton_document::DEFAULT_FRONT_PORT;
use baton_document::values::ConfigValue as _;
use baton_traffic::balancer::external::{ExternalBalancer, HEALTH_PATH, IpNetwork};

/// Options for a group whose users come through a balancer that baton cannot read.
#[derive(Debug, Default, clap::Args)]
pub struct ExternalBalancerOptions {
    /// Addresses or networks from which a cloud's balancer, Caddy or the like connects, separated by commas, or none. Each server then gets its own nginx in
    /// front of two slots, and that balancer sees no deployment.
    #[arg(long, value_name = "NETWORK", value_delimiter = ',', value_parser = parse_network)]
    behind: Vec<NetworkArg>,
    /// Port at which that nginx takes the balancer's requests [default: 80].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    front_port: Option<u16>,
}

/// One value of `--behind`; `None` for the keyword `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NetworkArg(Option<IpNetwork>);

fn parse_network(text: &str) -> Result<NetworkArg, String> {
    IpNetwork::parse_or_none(text).map(NetworkArg)
}

impl ExternalBalancerOptions {
    pub fn is_any_set(&self) -> bool {
        !self.behind.is_empty() || self.front_port.is_some()
    }

    /// Returns the external balancer that results from applying these options to the current one.
    pub fn apply_to(
        &self,
        current: Option<&ExternalBalancer>,
    ) -> Result<Option<ExternalBalancer>, CommandError> {
        let networks = match current {
            _ if self.behind == [NetworkArg(None)] => return Ok(None),
            _ if !self.behind.is_empty() => self.behind.iter().filter_map(|it| it.0).collect_set(),
            Some(current) => current.networks.clone(),
            None if self.front_port.is_some() => {
                return Err(CommandError::refused("--front-port needs --behind"));
            }
            None => return Ok(None),
        };
        Ok(Some(ExternalBalancer {
            networks,
            port: self.front_port.or(current.map(|it| it.port)).unwrap_or(DEFAULT_FRONT_PORT),
        }))
    }
}

/// Returns what the admin has to configure in the external balancer.
pub fn setup_instructions(balancer: &ExternalBalancer) -> String {
    format!(
        "let your balancer send to port {} of each server by HTTP, and check {HEALTH_PATH} there",
        balancer.port
    )
}
