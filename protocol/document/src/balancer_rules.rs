//! What a group's balancers demand of its document. Each error is a message for the admin.

use crate::definition::{GroupDefinition, GroupDomains};
use baton_base::id::GroupName;

/// Refuses the name of a new group that differs from another one only in case.
pub fn check_new_name<'a>(
    name: &GroupName,
    mut others: impl Iterator<Item = &'a GroupName>,
) -> Result<(), String> {
    match others.find(|other| other.as_str().eq_ignore_ascii_case(name.as_str())) {
        Some(twin) => Err(format!(
            "the mesh has the group {twin}, and nginx could not tell {name} from it. Choose \
             another name"
        )),
        None => Ok(()),
    }
}

impl GroupDefinition {
    pub fn check_site(&self) -> Result<(), String> {
        self.check_default_server()?;
        if self.site.affinity && self.external_balancer.is_some() {
            return Err(
                "affinity is for nginx and HAProxy. Behind a cloud's balancer, turn on its \
                        sticky sessions"
                    .to_owned(),
            );
        }
        self.site.check()
    }

    /// Refuses to take away the balancer that leads the users of a group in service to its slots.
    pub fn check_local_balancer(
        &self,
        name: &GroupName,
        new: &Self,
        has_two_ports: bool,
    ) -> Result<(), String> {
        let is_needed =
            has_two_ports || !new.balancers.is_empty() || self.layout.port != new.layout.port;
        if is_needed && self.external_balancer.is_some() && new.external_balancer.is_none() {
            return Err(format!(
                "each server's own nginx leads the users of {name} to the slot in use. First \
                 remove the second port, and let your own balancer send to the service's port. \
                 Then remove behind alone"
            ));
        }
        Ok(())
    }
}

impl GroupDomains {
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
