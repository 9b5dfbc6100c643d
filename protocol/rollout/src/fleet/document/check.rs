//! Rules for a change of a group's document. Every node applies them, and a dry run asks the same function.

use super::ports::of_slots;
use super::replacement::Replacement;
use crate::domain::Domain;
use crate::fleet::Fleet;
use crate::fleet::event::Refusal;
use crate::fleet::group::Group;
use crate::fleet::policy::CapError;
use crate::fleet::rollout::RolloutPhase;
use crate::fleet::settings::definition::Definition;
use baton_base::collect::CollectTree as _;
use baton_base::id::{Generation, GroupName};

/// Way between two kinds of balancer on which no user is lost.
const BY_ONE_PORT: &str =
    "First remove the second port, and let your own balancer send to the service's port";

fn refuse_if(condition: bool, why: impl FnOnce() -> String) -> Result<(), Refusal> {
    if condition { Err(Refusal::Order(why())) } else { Ok(()) }
}

impl Fleet {
    /// Checks a change. A part that stays as it is refuses nothing.
    ///
    /// # Errors
    /// The log would refuse the order.
    pub fn check_change(&self, order: &Replacement) -> Result<(), Refusal> {
        let (name, new) = (&order.group, &order.definition);
        let generation = self.document_generation(name);
        if order.expected != generation {
            return Err(Refusal::Stale(Generation(generation)));
        }
        let group = self.group_or_default(name);
        if order.policy != group.policy {
            self.check_new_policy(name, &Group { policy: order.policy.clone(), ..group.clone() })?;
        }
        let old = group.wanted_definition();
        if *new == old {
            return Ok(());
        }
        self.check_definition(name, &old, new)?;
        self.check_named(name, &new.beyond(&old))?;
        self.check_ports_free(name, new)?;
        refuse_if(
            old.layout.kind.is_some()
                && old.layout.kind != new.layout.kind
                && !group.members.is_empty(),
            || {
                format!(
                    "the servers of {name} are prepared for its kind. Create another group on another port, deploy there, and give it the domain, which moves in one step"
                )
            },
        )?;
        self.check_domains(name, &old, new)?;
        self.check_servers(&group, &old, order)?;
        match group.counted().next() {
            Some(_) => self.check_in_service((name, &group), &old, new),
            None => Ok(()),
        }
    }

    /// Returns the domains of a definition that other groups have on its balancers.
    pub(super) fn taken_domains(
        &self,
        name: &GroupName,
        new: &Definition,
    ) -> Vec<(GroupName, Domain)> {
        let beside = self.groups.iter().filter(|(other, group)| {
            *other != name && new.balancers.iter().any(|node| group.names_balancer(*node))
        });
        let all = beside.flat_map(|(other, group)| {
            group.domains().iter().map(move |domain| (other.clone(), domain.clone()))
        });
        all.filter(|(_, domain)| new.domains.as_ref().is_some_and(|own| own.names.contains(domain)))
            .collect()
    }

    fn check_domains(
        &self,
        name: &GroupName,
        old: &Definition,
        new: &Definition,
    ) -> Result<(), Refusal> {
        let Some(domains) = new.domains.as_ref().filter(|domains| !domains.names.is_empty()) else {
            return Ok(());
        };
        domains.check().map_err(Refusal::Limit)?;
        refuse_if(new.balancers.is_empty() && !old.balancers.is_empty(), || {
            format!(
                "{} needs a balancer. Name another one, or remove the domain, too",
                domains.in_words()
            )
        })?;
        for (other, domain) in self.taken_domains(name, new) {
            let (giver, has) = (self.group(&other)?, format!("the group {other} has {domain}"));
            let theirs = giver.wanted_definition();
            if let Some(node) = theirs.balancers.difference(&new.balancers).next() {
                return Err(Refusal::Order(format!(
                    "{has} also on {}. To move it, name that balancer for {name}, too",
                    self.called(*node)
                )));
            }
            let serves = self.groups.get(name).is_some_and(|group| {
                group
                    .counted()
                    .any(|node| new.servers.contains(&node) || !old.servers.contains(&node))
            });
            refuse_if(giver.stable.is_some() && !serves, || {
                format!(
                    "{has}, and {name} has no release for its users. Create {name} without the domain, deploy to it, and then add the domain"
                )
            })?;
            refuse_if(
                theirs.domains.is_some_and(|domains| domains.has_own_certificate)
                    && !domains.has_own_certificate,
                || {
                    format!(
                        "{has} with a certificate of your own. To move both, add --certificate FILE"
                    )
                },
            )?;
        }
        Ok(())
    }

    fn check_servers(
        &self,
        group: &Group,
        old: &Definition,
        order: &Replacement,
    ) -> Result<(), Refusal> {
        let (name, new) = (&order.group, &order.definition);
        let gone = &old.servers - &new.servers;
        if !gone.iter().any(|node| group.counts(*node)) {
            return Ok(());
        }
        group.active().map_or(Ok(()), |rollout| Err(rollout.conflict()))?;
        let staying = group
            .present()
            .filter(|node| !gone.contains(node) && !group.settings.edits.leaving.contains(node));
        let count =
            staying.chain(new.servers.difference(&old.servers).copied()).collect_set().len();
        refuse_if(count == 0, || {
            format!("{name} would have no server. To stop its service: baton group remove {name}")
        })?;
        match order.policy.max_unavailable.limit(count) {
            Ok(_) | Err(CapError::Alone) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn check_in_service(
        &self,
        (name, group): (&GroupName, &Group),
        old: &Definition,
        new: &Definition,
    ) -> Result<(), Refusal> {
        let has_two = group.members.values().any(|member| member.ports.has_second())
            || new.layout.second_port.is_some();
        refuse_if(
            old.behind.is_some()
                && new.behind.is_none()
                && (has_two || !new.balancers.is_empty() || old.layout.port != new.layout.port),
            || {
                format!(
                    "each server's own nginx leads the users of {name} to the slot in use. {BY_ONE_PORT}. Then remove behind alone"
                )
            },
        )?;
        refuse_if(
            !old.balancers.is_empty()
                && new.balancers.is_empty()
                && group.watchers.is_subset(&old.balancers)
                && has_two,
            || {
                format!(
                    "only its balancer leads the users of {name} to the slot in use. First: baton group set {name} --second-port none"
                )
            },
        )?;
        if !old.layout.moves_to(&new.layout) {
            return Ok(());
        }
        refuse_if(new.layout.port.is_none(), || format!("the service of {name} needs its port"))?;
        // A rollout that has stopped may need the correction of a port.
        if let Some(rollout) = group.active().filter(|rollout| {
            !matches!(rollout.phase, RolloutPhase::Paused { .. } | RolloutPhase::Blocked { .. })
        }) {
            return Err(rollout.conflict());
        }
        let present = group
            .members
            .values()
            .map(|member| of_slots(member.ports))
            .chain([[old.layout.port, old.layout.second_port]]);
        let mut crossed = present.filter_map(|[first, second]| {
            second
                .filter(|_| second == new.layout.port)
                .or(first.filter(|_| first == new.layout.second_port))
        });
        if let Some(port) = crossed.next() {
            return Err(Refusal::Order(format!(
                "the other slot of {name} has port {port}. Move or remove that one first"
            )));
        }
        let is_new = old.layout.port != new.layout.port || new.layout.second_port.is_some();
        match group.shared_watchers().find(|node| is_new && !new.balancers.contains(node)) {
            Some(node) => Err(Refusal::Order(format!(
                "the balancer on {0} follows a new port only while the group names it: baton group create {name} --balancer {0}",
                self.called(node)
            ))),
            None => Ok(()),
        }
    }
}
