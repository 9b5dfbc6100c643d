//! Plans the changes for a server behind an external balancer: nginx with a free port, and a grant.
//!
//! The grant is a file that allows the daemon to write the group's nginx site.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_document::domains::GroupDomains;
use baton_traffic::balancer::external::{ExternalBalancer, HEALTH_PATH, IpNetwork};
use serde::{Deserialize, Serialize};

use super::ProvisioningPlan;
use super::change::{DEFAULT_SITE, PlanStep};
use super::frontend::{
    add_preset_snippets, add_running_nginx, describe_cdn, granted_cdn, store_grant,
};
use baton_balancer::domains::SiteGrant;
use baton_balancer::nginx::NginxSurvey;
use baton_host::snippet_files::NO_KEEPALIVE;

/// Desired site on a server behind an external balancer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExternalBalancerSite {
    /// The external balancer. `None` removes the site.
    #[serde(rename = "behind")]
    pub balancer: Option<ExternalBalancer>,
    /// Groups of the mesh, if they are known. A site of any other group is left over, and gives up
    /// its port.
    pub groups: Option<BTreeSet<GroupName>>,
}

impl ExternalBalancerSite {
    pub(super) fn add_to(
        &self,
        plan: &mut ProvisioningPlan<'_>,
        group: &GroupName,
        cdn: Option<&BTreeSet<IpNetwork>>,
    ) -> Result<(), String> {
        let old_grant = plan.machine.json::<SiteGrant>(&SiteGrant::path(group))?;
        let Some(balancer) = &self.balancer else {
            let external_grant = old_grant.filter(|grant| grant.external_balancer.is_some());
            return external_grant.map_or(Ok(()), |grant| withdraw_site(plan, group, grant));
        };
        let port = balancer.port;
        let remedy = "Choose another --front-port, or remove that site";
        let file = claim_port(plan, group, (port, remedy), self.groups.as_ref())?;
        add_preset_snippets(plan, group, &[NO_KEEPALIVE]);
        let file = old_grant.as_ref().map_or(file, |it| it.file.clone());
        let grant = SiteGrant {
            domains: GroupDomains::default(),
            file,
            external_balancer: Some(balancer.clone()),
            cdn: granted_cdn(cdn, old_grant.as_ref()),
            is_default_server: false,
            edition: Default::default(),
        };
        if old_grant.as_ref() != Some(&grant) {
            let description = format!(
                "keep {} up to date: nginx passes port {port} to {group}, answers {HEALTH_PATH}, and takes the client's address and scheme only from {}",
                grant.file.display(),
                balancer.to_flag_value()
            );
            let closed_port_line = old_grant
                .iter()
                .flat_map(|it| &it.external_balancer)
                .find(|it| it.port != port)
                .map(|it| format!("close port {}\n", it.port));
            let cdn_line = describe_cdn(old_grant.as_ref(), &grant).map(|line| line + "\n");
            plan.changes.push(store_grant(
                group,
                &grant,
                String::from_iter(closed_port_line.into_iter().chain(cdn_line)) + &description,
            )?);
        }
        Ok(())
    }
}

/// Plans an nginx in which the group can have the default site on a port, and returns the file for
/// that site. The site of a group that is not among the mesh's `groups` is withdrawn.
pub(super) fn claim_port(
    plan: &mut ProvisioningPlan<'_>,
    group: &GroupName,
    (port, remedy): (u16, &str),
    groups: Option<&BTreeSet<GroupName>>,
) -> Result<PathBuf, String> {
    let nginx_config = if plan.machine.has_binary("nginx") && !plan.packages.contains("nginx") {
        plan.machine.survey_nginx(group, &[])?
    } else {
        NginxSurvey::debian_default(group)
    };
    let port_listeners = Vec::from_iter(nginx_config.ports.iter().filter(|(it, ..)| *it == port));
    let is_welcome_page =
        |file: &Path| file == Path::new(DEFAULT_SITE) && plan.machine.has_welcome_page();
    match port_listeners.iter().find(|(_, file, _)| !is_welcome_page(file)) {
        Some((.., line)) => {
            return Err(format!("your own site has port {port}, in {line}. {remedy}"));
        }
        None => plan.changes.extend(port_listeners.first().map(|_| PlanStep::DropDefaultSite)),
    }
    let mut other_grants = plan.machine.other_grants(group)?;
    other_grants.retain(|(_, grant)| default_port(grant) == Some(port));
    for (other_group, grant) in other_grants {
        if groups.is_none_or(|groups| groups.contains(&other_group)) {
            return Err(format!("the group {other_group} has port {port}. {remedy}"));
        }
        withdraw_site(plan, &other_group, grant)?;
    }
    add_running_nginx(plan, &[port], None)?;
    Ok(nginx_config.file)
}

/// Returns the port at which a site gets the requests for any name.
fn default_port(grant: &SiteGrant) -> Option<u16> {
    grant
        .external_balancer
        .as_ref()
        .map(|behind| behind.port)
        .or(grant.is_default_server.then_some(80))
}

fn withdraw_site(
    plan: &mut ProvisioningPlan<'_>,
    group: &GroupName,
    grant: SiteGrant,
) -> Result<(), String> {
    let Some(port) = default_port(&grant) else { return Ok(()) };
    plan.changes.push(store_grant(
        group,
        &SiteGrant { external_balancer: None, is_default_server: false, ..grant },
        format!("stop passing port {port} to {group}"),
    )?);
    Ok(())
}
