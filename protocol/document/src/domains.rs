//! The `domains` of a group, with the kind of their certificate.

use serde::{Deserialize, Serialize};

use baton_base::collect::CollectTree as _;
use baton_base::limits::DOMAINS_MAX;
use baton_traffic::site::domain::Domain;

/// Domains for which a person's command sets up each balancer. No daemon takes one from here, because that takes the rights of root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Domains"))]
pub struct GroupDomains {
    /// Domains, the main one first.
    pub names: Vec<Domain>,
    /// Whether a person has given a certificate, in place of those that the balancers get by themselves.
    #[serde(default)]
    pub has_own_certificate: bool,
}

impl GroupDomains {
    /// Returns the domains as a comma-separated list for messages.
    pub fn describe(&self) -> String {
        match self.names.as_slice() {
            [] => "no domain".to_owned(),
            names => Vec::from_iter(names.iter().map(Domain::as_str)).join(", "),
        }
    }

    /// Checks that the domains are distinct and not too many.
    pub fn check(&self) -> Result<(), String> {
        match self.names.len() <= DOMAINS_MAX
            && (&self.names).collect_set().len() == self.names.len()
        {
            true => Ok(()),
            false => Err(format!("a group has up to {DOMAINS_MAX} different domains")),
        }
    }

    /// Refuses to move one of these domains to `new`. `ownership` says who has it now.
    pub fn check_move(&self, new: &Self, ownership: &str) -> Result<(), String> {
        if self.has_own_certificate && !new.has_own_certificate {
            return Err(format!(
                "{ownership} with a certificate of your own. To move both, add --certificate FILE"
            ));
        }
        Ok(())
    }
}
