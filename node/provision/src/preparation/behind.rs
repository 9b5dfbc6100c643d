//! Changes that a server needs behind an outer balancer: nginx with a free port, and the grant by which its node writes the site.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_rollout::cluster::settings::definition::GroupDomains;
use baton_rollout::external_balancer::{ExternalBalancer, HEALTH_PATH};
use serde::{Deserialize, Serialize};

use super::Plan;
use super::change::{Change, DEFAULT_SITE, output};
use super::front::{add_own_lines, add_running_nginx, stored, update};
use baton_balancer::domains::Grant;
use baton_balancer::nginx::Survey;
use baton_balancer::program;
use baton_host::line_files::CONNECTIONS;
use baton_host::site::Edition;

/// Site that a server is to have for an outer balancer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outer {
    /// The balancer; `None` removes the site.
    pub behind: Option<ExternalBalancer>,
    /// Groups of the mesh, if they are known. A site of any other group is left over, and gives up its port.
    pub groups: Option<BTreeSet<GroupName>>,
}

impl Outer {
    pub(super) fn add_to(&self, plan: &mut Plan, group: &GroupName) -> Result<(), String> {
        let before = Grant::load(group)?;
        let Some(behind) = &self.behind else {
            let outer = before.filter(|grant| grant.behind.is_some());
            return outer.map_or(Ok(()), |grant| withdraw(plan, group, grant));
        };
        let port = behind.port;
        let remedy = "Choose another --front-port, or remove that site";
        let file = claim_port(plan, group, (port, remedy), self.groups.as_ref())?;
        add_own_lines(plan, group, &[CONNECTIONS]);
        let file = before.as_ref().map_or(file, |it| it.file.clone());
        let grant = Grant {
            domains: GroupDomains::default(),
            file,
            behind: Some(behind.clone()),
            is_default_server: false,
            edition: Edition::Second,
        };
        if before.as_ref() != Some(&grant) {
            let words = format!(
                "keep {} up to date: nginx passes port {port} to {group}, answers {HEALTH_PATH}, and takes the client's address and scheme only from {}",
                grant.file.display(),
                behind.to_flag_value()
            );
            let closed = before
                .iter()
                .flat_map(|it| &it.behind)
                .find(|it| it.port != port)
                .map(|it| format!("close port {}\n", it.port));
            let served = before.as_ref().filter(|before| before.behind.is_some());
            let update =
                served.and_then(|before| update(group, before, &grant)).unwrap_or_default();
            plan.changes.push(stored(
                group,
                &grant,
                closed.unwrap_or_default() + &words + &update,
            )?);
        }
        Ok(())
    }
}

/// Adds an nginx in which the group can have the default site of a port, and returns the file for that site. A site of a group that
/// is not among the `groups` of the mesh gives way.
pub(super) fn claim_port(
    plan: &mut Plan,
    group: &GroupName,
    (port, remedy): (u16, &str),
    groups: Option<&BTreeSet<GroupName>>,
) -> Result<PathBuf, String> {
    let survey = if program::named("nginx").is_some() && !plan.packages.contains("nginx") {
        Survey::of(group, &[])?
    } else {
        Survey::of_package(group)
    };
    let taken = Vec::from_iter(survey.ports.iter().filter(|(it, ..)| *it == port));
    match taken.iter().find(|(_, file, _)| !is_welcome_page(file)) {
        Some((.., line)) => {
            return Err(format!("your own site has port {port}, in {line}. {remedy}"));
        }
        None => plan.changes.extend(taken.first().map(|_| Change::DropDefaultSite)),
    }
    for other in Grant::groups().iter().filter(|it| *it != group) {
        let Some(grant) = Grant::load(other)?.filter(|grant| default_port(grant) == Some(port))
        else {
            continue;
        };
        if groups.is_none_or(|groups| groups.contains(other)) {
            return Err(format!("the group {other} has port {port}. {remedy}"));
        }
        withdraw(plan, other, grant)?;
    }
    add_running_nginx(plan, &[port], None)?;
    Ok(survey.file)
}

/// Returns the port at which a site gets the requests for any name.
fn default_port(grant: &Grant) -> Option<u16> {
    grant.behind.as_ref().map(|behind| behind.port).or(grant.is_default_server.then_some(80))
}

fn withdraw(plan: &mut Plan, group: &GroupName, grant: Grant) -> Result<(), String> {
    let Some(port) = default_port(&grant) else { return Ok(()) };
    plan.changes.push(stored(
        group,
        &Grant { behind: None, is_default_server: false, ..grant },
        format!("stop passing port {port} to {group}"),
    )?);
    Ok(())
}

/// Whether a file has the site of Debian's package, and nobody has made anything of it.
pub(super) fn is_welcome_page(file: &Path) -> bool {
    let is_own_page = |it: &std::fs::DirEntry| it.file_name() != "index.nginx-debian.html";
    file == Path::new(DEFAULT_SITE)
        && file.is_symlink()
        && !std::fs::read_dir("/var/www/html")
            .into_iter()
            .flatten()
            .flatten()
            .any(|it| is_own_page(&it))
        && output(&["dpkg", "--verify", "nginx-common"])
            .is_ok_and(|it| !it.contains("sites-available/default"))
}
