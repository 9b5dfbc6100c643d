//! Finds the cause of a failed connection, for all commands that report one.
//!
//! Each stage of a connection (resolve, connect, handshake, transfer) has its usual causes.
//! [`diagnose`] starts from these, and strikes out the ones that the evidence contradicts. So a
//! cause stands alone only if there is evidence against all others.

use core::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// How an attempt to connect has failed. If a server has several addresses, the greatest failure says
/// most about it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ConnectionFailure {
    /// The name has no address.
    #[display("unknown name")]
    Unresolved,
    /// The dialing machine has no route to the address's network.
    #[display("network is unreachable")]
    NoNetwork,
    /// The key at the address is that of another node.
    #[display("wrong key")]
    WrongNode,
    /// The system or a router says that the address cannot be reached.
    #[display("no route to host")]
    NoRoute,
    /// Nothing came back in time.
    #[display("no answer")]
    NoAnswer,
    /// The connection was refused.
    #[display("connection refused")]
    Refused,
    /// The connection was accepted, and the handshake failed.
    #[display("the handshake fails")]
    HandshakeBroken,
    /// The connection was accepted, and the handshake did not end in time.
    #[display("no handshake")]
    HandshakeTimeout,
    /// The handshake succeeded, and requests get no response.
    #[display("no response after the handshake")]
    Stalled,
}

/// What the members of the mesh know about the daemon on the dialed server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetState {
    /// Some member hears from it.
    Heard,
    /// No member that could be asked hears from it.
    Silent,
    /// No member could be asked.
    Unknown,
}

/// What is known about one failed connection. An empty list stands for an unknown one.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionEvidence<'a> {
    /// Dialed address, as `host:port`.
    pub address: &'a str,
    pub failure: ConnectionFailure,
    pub target: TargetState,
    /// Whether the dialer reaches another port of the target at this address.
    pub is_host_reached: bool,
    /// Whether other machines connect to the target's port.
    pub is_port_reached: bool,
    /// Address on which the target listens. `[::]` includes IPv4.
    pub listener: Option<SocketAddr>,
    /// Whether NAT has to lead the address to the target.
    pub is_translated: bool,
    /// Addresses of the target, with the one that NAT gives it.
    pub target_ips: &'a [IpAddr],
    pub dialer_ips: &'a [IpAddr],
}

impl<'a> ConnectionEvidence<'a> {
    /// Returns the evidence of a dialer that knows only its own attempt.
    pub fn new(address: &'a str, failure: ConnectionFailure) -> Self {
        Self {
            address,
            failure,
            target: TargetState::Unknown,
            is_host_reached: false,
            is_port_reached: false,
            listener: None,
            is_translated: false,
            target_ips: &[],
            dialer_ips: &[],
        }
    }

    fn ip(&self) -> Option<IpAddr> {
        self.address.parse::<SocketAddr>().ok().map(|it| it.ip())
    }

    fn port(&self) -> u16 {
        self.address.rsplit(':').next().and_then(|it| it.parse().ok()).unwrap_or_default()
    }

    /// Returns why no network could lead the dialed address to the target's socket.
    fn listener_cause(&self) -> Option<ConnectionCause> {
        let listener = self.listener?.ip().to_canonical();
        let Some(dialed) = self.ip() else {
            return listener.is_loopback().then_some(ConnectionCause::ListensElsewhere(listener));
        };
        if listener.is_unspecified() {
            return (listener.is_ipv4() && dialed.is_ipv6()).then_some(ConnectionCause::Ipv4Only);
        }
        // NAT leads a public address to a private one.
        let may_be_translated = is_private(listener) && !is_private(dialed);
        (listener != dialed && !may_be_translated)
            .then_some(ConnectionCause::ListensElsewhere(listener))
    }

    /// Whether the target says that the dialed address or port is not its own, and nobody shows
    /// that it leads there nevertheless.
    fn is_address_foreign(&self) -> bool {
        let is_foreign_ip = |ip| !self.target_ips.is_empty() && !self.target_ips.contains(&ip);
        let is_foreign_port = self.listener.is_some_and(|it| it.port() != self.port());
        (self.ip().is_some_and(is_foreign_ip) || is_foreign_port)
            && !self.is_port_reached
            && !self.is_host_reached
    }

    fn may_be_in_another_network(&self) -> bool {
        let Some(ip) = self.ip().filter(|it| is_private(*it)) else { return false };
        // Two clouds can use the same subnet. Then usually no machine has the address.
        let is_neighbor = self.failure != ConnectionFailure::NoRoute
            && self.dialer_ips.iter().any(|it| share_subnet(*it, ip));
        !is_neighbor && !self.is_host_reached
    }
}

/// Whether an address belongs to a private network, that of a VPN (RFC 6598) included.
pub fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

/// Compares by the smallest usual subnets, /24 and /64.
pub fn share_subnet(a: IpAddr, b: IpAddr) -> bool {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => a.to_bits() >> 8 == b.to_bits() >> 8,
        (IpAddr::V6(a), IpAddr::V6(b)) => a.to_bits() >> 64 == b.to_bits() >> 64,
        _ => false,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionCause {
    UnknownName,
    NoNetwork,
    /// The target listens on this address only.
    ListensElsewhere(IpAddr),
    Ipv4Only,
    WrongAddress,
    NotForwarded,
    OtherNode,
    OtherNetwork,
    Firewall,
    ServerOff,
    DaemonStopped,
    DaemonFrozen,
    OtherProgram,
    Mtu,
}

/// The causes that can explain a failed connection, the most usual first. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", Vec::from_iter(causes.iter().map(|it| self.describe(*it))).join(", or "))]
pub struct ConnectionDiagnosis {
    pub causes: Vec<ConnectionCause>,
    pub port: u16,
    is_ipv6: bool,
}

pub fn diagnose(evidence: &ConnectionEvidence<'_>) -> ConnectionDiagnosis {
    use ConnectionCause as Cause;
    use ConnectionFailure as Failure;
    let (is_heard, is_silent) =
        (evidence.target == TargetState::Heard, evidence.target == TargetState::Silent);
    let may_be_elsewhere = evidence.may_be_in_another_network();
    let candidates: &[(Cause, bool)] = match (evidence.listener_cause(), evidence.failure) {
        (_, Failure::Unresolved) => &[(Cause::UnknownName, true)],
        (Some(cause), _) => &[(cause, true)],
        (_, Failure::NoNetwork) => &[(Cause::NoNetwork, true)],
        (_, Failure::WrongNode) => &[(Cause::OtherNode, true)],
        (_, Failure::Refused | Failure::NoAnswer | Failure::NoRoute)
            if evidence.is_address_foreign() =>
        {
            &[(Cause::WrongAddress, true), (Cause::NotForwarded, true)]
        }
        // A daemon behind a firewall that refuses connections would still dial out, and be heard.
        (_, Failure::Refused) => &[
            (Cause::DaemonStopped, !is_heard),
            (Cause::Firewall, !is_silent),
            (Cause::OtherNetwork, may_be_elsewhere && !is_silent),
        ],
        // A member was admitted over this network, so a silent one is not in another.
        (_, Failure::NoAnswer | Failure::NoRoute) => &[
            (Cause::ServerOff, !is_heard),
            (Cause::Firewall, true),
            (Cause::NotForwarded, evidence.is_translated && !evidence.is_port_reached),
            (Cause::OtherNetwork, may_be_elsewhere && !is_silent),
        ],
        (_, Failure::HandshakeBroken) => &[(Cause::OtherProgram, true)],
        (_, Failure::HandshakeTimeout) => &[
            (Cause::DaemonFrozen, !is_heard),
            (Cause::Mtu, true),
            (Cause::OtherProgram, !evidence.is_port_reached),
        ],
        (_, Failure::Stalled) => &[(Cause::DaemonFrozen, true), (Cause::Mtu, true)],
    };
    ConnectionDiagnosis {
        causes: candidates.iter().filter(|(_, is_possible)| *is_possible).map(|it| it.0).collect(),
        port: evidence.port(),
        is_ipv6: evidence.ip().is_some_and(|ip| ip.is_ipv6()),
    }
}

impl ConnectionDiagnosis {
    pub fn includes(&self, cause: ConnectionCause) -> bool {
        self.causes.contains(&cause)
    }

    fn describe(&self, cause: ConnectionCause) -> String {
        let port = self.port;
        match cause {
            ConnectionCause::UnknownName => "the name does not resolve".to_owned(),
            ConnectionCause::NoNetwork if self.is_ipv6 => {
                "the connecting side has no IPv6 route".to_owned()
            }
            ConnectionCause::NoNetwork => "the connecting side has no route to it".to_owned(),
            ConnectionCause::ListensElsewhere(ip) => format!("it listens on {ip} only"),
            ConnectionCause::Ipv4Only => {
                "it listens on IPv4 only, and the connection uses IPv6".to_owned()
            }
            ConnectionCause::WrongAddress => "that is not its address".to_owned(),
            ConnectionCause::NotForwarded => format!("NAT does not forward tcp/{port} to it"),
            ConnectionCause::OtherNode => "another server answers at that address".to_owned(),
            ConnectionCause::OtherNetwork => {
                "the address is private, and the two are in different networks (NAT)".to_owned()
            }
            ConnectionCause::Firewall if port == 0 => "a firewall blocks its port".to_owned(),
            ConnectionCause::Firewall => format!("a firewall blocks tcp/{port}"),
            ConnectionCause::ServerOff => "the server is off".to_owned(),
            ConnectionCause::DaemonStopped => "the daemon does not run".to_owned(),
            ConnectionCause::DaemonFrozen => "the daemon is frozen or overloaded".to_owned(),
            ConnectionCause::OtherProgram => format!("another program answers on tcp/{port}"),
            ConnectionCause::Mtu => "large packets get lost on the way (MTU)".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionCause::*;
    use super::ConnectionFailure as Failure;
    use super::*;

    const PRIVATE: &str = "10.0.0.2:7400";
    const PUBLIC: &str = "198.51.100.2:7400";

    fn heard(address: &str, failure: Failure) -> ConnectionEvidence<'_> {
        ConnectionEvidence {
            target: TargetState::Heard,
            ..ConnectionEvidence::new(address, failure)
        }
    }

    fn causes(evidence: ConnectionEvidence<'_>) -> Vec<ConnectionCause> {
        diagnose(&evidence).causes
    }

    #[test]
    fn without_evidence_all_usual_causes_are_listed() {
        let diagnosis = diagnose(&ConnectionEvidence::new(PRIVATE, Failure::NoAnswer));
        assert_eq!(
            diagnosis.to_string(),
            "the server is off, or a firewall blocks tcp/7400, or the address is private, and \
             the two are in different networks (NAT)"
        );
        let refused = ConnectionEvidence::new(PUBLIC, Failure::Refused);
        assert_eq!(causes(refused), [DaemonStopped, Firewall]);
        assert_eq!(
            causes(ConnectionEvidence { target: TargetState::Silent, ..refused }),
            [DaemonStopped]
        );
    }

    #[test]
    fn firewall_stands_alone_only_if_the_address_leads_to_a_running_server() {
        let closed = heard(PRIVATE, Failure::NoAnswer);
        let ips = ["10.0.0.1".parse().unwrap()];
        assert_eq!(causes(closed), [Firewall, OtherNetwork]);
        assert_eq!(causes(ConnectionEvidence { dialer_ips: &ips, ..closed }), [Firewall]);
        assert_eq!(causes(ConnectionEvidence { is_host_reached: true, ..closed }), [Firewall]);
        let foreign = ConnectionEvidence { target_ips: &ips, ..heard(PUBLIC, Failure::NoAnswer) };
        assert_eq!(causes(foreign), [WrongAddress, NotForwarded]);
        assert_eq!(causes(ConnectionEvidence { is_port_reached: true, ..foreign }), [Firewall]);
    }

    #[test]
    fn listener_that_cannot_get_the_connection_is_the_cause() {
        let with_listener = |listener: &str, address| {
            let listener = Some(listener.parse().unwrap());
            causes(ConnectionEvidence { listener, ..heard(address, Failure::Refused) })
        };
        let elsewhere = |ip: &str| [ListensElsewhere(ip.parse().unwrap())];
        assert_eq!(with_listener("0.0.0.0:7400", "[2001:db8::2]:7400"), [Ipv4Only]);
        assert_eq!(with_listener("127.0.0.1:7400", "web2:7400"), elsewhere("127.0.0.1"));
        assert_eq!(with_listener("10.1.0.2:7400", PRIVATE), elsewhere("10.1.0.2"));
        assert_eq!(with_listener("[::]:7400", PUBLIC), [Firewall]);
        assert_eq!(with_listener("10.0.0.2:7400", PUBLIC), [Firewall]);
    }

    #[test]
    fn server_that_is_heard_is_never_called_off_or_stopped() {
        use Failure::{HandshakeBroken, HandshakeTimeout, NoAnswer, NoRoute, Refused, Stalled};
        for failure in [NoRoute, NoAnswer, Refused, HandshakeBroken, HandshakeTimeout, Stalled] {
            for target in [TargetState::Heard, TargetState::Silent, TargetState::Unknown] {
                let found = causes(ConnectionEvidence { target, ..heard(PRIVATE, failure) });
                let is_down = found.contains(&ServerOff) || found.contains(&DaemonStopped);
                assert!(!found.is_empty(), "{failure:?}, {target:?}");
                assert!(target != TargetState::Heard || !is_down, "{failure:?}");
            }
        }
    }
}
