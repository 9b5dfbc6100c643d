//! Whether each server can close the group's data and ports.

use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};

use crate::facts::{ChangeKind, Facts};

/// A restart leaves open what cannot be closed, because it may be what repairs the service.
pub(super) fn closable(facts: &Facts) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (name, server) in
        facts.servers.iter().filter(|_| facts.release.change == ChangeKind::Deployment)
    {
        let data = server.isolation_blocker.iter().map(|it| ProblemKind::Requirements.blocker(it));
        let no_filter = server.ports.nftables_fault.iter().map(|fault| {
            let text = format!("anybody could go around the balancer, because {fault}. Install the package nftables");
            let opening = Fix::set_group(&facts.group).option("--intended", "open-port:any");
            ProblemKind::OpenPort.blocker(text).with_fix(opening.hint("if another firewall closes the group's ports"))
        });
        // Anybody can pose as a balancer, and must not stop the deployments to a closed port by that.
        let strangers = server.ports.unknown_balancers.iter().filter_map(|address| {
            let text = format!(
                "{address} checks the service like a balancer, but only the balancers that baton knows may reach its ports. \
                 If you have just moved it to another port, wait a minute"
            );
            let problem = ProblemKind::OpenPort.blocker(text).with_topic(address.to_string());
            Problem { blocks: !server.ports.is_closed, ..problem }.unless_intended(facts.intentions(), "to let it in")
        });
        problems.extend(data.chain(no_filter).chain(strangers).map(|it| it.on_server(name)));
    }
    problems
}
