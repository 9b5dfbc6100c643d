//! Chooses which of a server's announced addresses this node sends traffic or requests to.

use core::net::IpAddr;

use baton_mesh::diagnosis::is_private;

/// Result of probing one address at which the server has authenticated with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressProbe {
    /// Address that was reached.
    pub ip: IpAddr,
    /// Whether a port of the service accepts a connection.
    pub has_service: bool,
    /// Whether the agent's port accepts a connection.
    pub has_agent: bool,
}

/// How strongly the address in use is preferred over the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressPreference {
    /// The address stays unless more ports answer at another one.
    KeepCurrent,
    /// The address is also replaced by a preferred one at which the service responds, so that all
    /// balancers choose the same address.
    Converge,
}

/// Returns the index of the address to use. `probes` has an entry for each announced address, which
/// is `None` if the server does not respond there. If no address is better, the result is
/// `current`, or else 0.
pub fn choose(
    probes: &[Option<AddressProbe>],
    current: Option<usize>,
    preference: AddressPreference,
) -> usize {
    // The tuples compare in order, so the service's port counts more than the agent's.
    let open_ports = |probe: Option<AddressProbe>| {
        probe.map_or((false, false), |it| (it.has_service, it.has_agent))
    };
    // `max_by_key` returns the last maximum, so reversing makes the first address win a tie.
    let reachable_addresses =
        probes.iter().enumerate().rev().filter_map(|(index, probe)| Some((index, (*probe)?)));
    let best = reachable_addresses
        .max_by_key(|(_, probe)| (open_ports(Some(*probe)), is_private(probe.ip)));
    match (best, current) {
        (Some((index, probe)), Some(current)) => {
            let is_better =
                open_ports(Some(probe)) > open_ports(probes.get(current).copied().flatten());
            if is_better || (preference == AddressPreference::Converge && probe.has_service) {
                index
            } else {
                current
            }
        }
        (Some((index, _)), None) => index,
        (None, current) => current.unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chooses between a public and a private address. Each has the letters of what answers there:
    /// key, agent, service.
    fn chosen(open: [&str; 2], current: Option<usize>, preference: AddressPreference) -> usize {
        let probe = |(ip, open): (&str, &str)| {
            let (has_service, has_agent) = (open.contains('s'), open.contains('a'));
            open.contains('k').then(|| AddressProbe {
                ip: ip.parse().unwrap(),
                has_service,
                has_agent,
            })
        };
        let probes = Vec::from_iter(["203.0.113.2", "10.0.0.2"].into_iter().zip(open).map(probe));
        choose(&probes, current, preference)
    }

    #[test]
    fn a_new_server_gets_the_address_that_works_and_the_private_one_if_both_do() {
        for (open, expected) in [
            (["kas", "kas"], 1),
            (["", "ka"], 1),
            (["kas", "ka"], 0),
            (["k", ""], 0),
            (["", ""], 0),
        ] {
            assert_eq!(chosen(open, None, AddressPreference::KeepCurrent), expected, "{open:?}");
        }
    }

    #[test]
    fn an_address_stays_while_no_other_one_works_better() {
        assert_eq!(chosen(["kas", "kas"], Some(0), AddressPreference::KeepCurrent), 0);
        assert_eq!(chosen(["ka", "kas"], Some(0), AddressPreference::KeepCurrent), 1);
        assert_eq!(
            chosen(["k", ""], Some(1), AddressPreference::KeepCurrent),
            1,
            "the private network is away"
        );
    }

    #[test]
    fn two_balancers_converge_on_the_same_address() {
        assert_eq!(
            [0, 1].map(|current| chosen(
                ["kas", "kas"],
                Some(current),
                AddressPreference::Converge
            )),
            [1, 1]
        );
        assert_eq!(
            chosen(["ka", "ka"], Some(0), AddressPreference::Converge),
            0,
            "the service may not listen there"
        );
    }
}
