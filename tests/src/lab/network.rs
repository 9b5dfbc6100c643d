//! Network of a lab: a switch, to which this host and all servers are connected.

use std::net::Ipv4Addr;
use std::process::Command;

use super::slot::LabSlot;

/// Last octet of the servers' default gateway. It forwards nothing, so no packet leaves the lab.
const ROUTER: u8 = 1;

/// Last octet of this host's address in the lab.
pub(super) const HOST: u8 = 2;

/// Makes the switch in a namespace of its own, where the host's packet filter does not interfere.
pub(super) fn create(slot: LabSlot) -> Result<(), String> {
    let (lab, router, host) = (slot.name(), slot.address(ROUTER), slot.address(HOST));
    ip(&format!("netns add {lab}"))?;
    ip(&format!("-n {lab} link add lan type bridge"))?;
    ip(&format!("-n {lab} addr add {router}/24 dev lan"))?;
    ip(&format!("-n {lab} link set lan up"))?;
    ip(&format!("link add {lab} type veth peer name host netns {lab}"))?;
    ip(&format!("-n {lab} link set host master lan up"))?;
    ip(&format!("addr add {host}/24 dev {lab}"))?;
    ip(&format!("link set {lab} up"))
}

/// Makes the network namespace of a server and connects it to the switch.
pub(super) fn connect(slot: LabSlot, server: &str, address: Ipv4Addr) -> Result<(), String> {
    let lab = slot.name();
    let inside = format!("{lab}-{server}");
    ip(&format!("netns add {inside}"))?;
    ip(&format!("-n {lab} link add {server} type veth peer name eth0 netns {inside}"))?;
    ip(&format!("-n {inside} link set lo up"))?;
    ip(&format!("-n {inside} link set eth0 up"))?;
    readdress(slot, server, address)?;
    plug(slot, server)
}

/// Replaces the address of a server.
pub(super) fn readdress(slot: LabSlot, server: &str, address: Ipv4Addr) -> Result<(), String> {
    let (inside, router) = (format!("{}-{server}", slot.name()), slot.address(ROUTER));
    ip(&format!("-n {inside} -4 addr flush dev eth0"))?;
    ip(&format!("-n {inside} addr add {address}/24 dev eth0"))?;
    ip(&format!("-n {inside} route replace default via {router}"))
}

/// Connects a server to the switch again.
pub(super) fn plug(slot: LabSlot, server: &str) -> Result<(), String> {
    ip(&format!("-n {} link set {server} master lan", slot.name()))
}

/// Turns off a server's port of the switch until the server is started again.
pub(super) fn disable_port(slot: LabSlot, server: &str) -> Result<(), String> {
    ip(&format!("-n {} link set {server} down", slot.name()))
}

/// Disconnects a server from the switch. Its link stays up, so the server only sees that packets
/// are lost.
pub(super) fn unplug(slot: LabSlot, server: &str) -> Result<(), String> {
    ip(&format!("-n {} link set {server} nomaster", slot.name()))
}

fn ip(arguments: &str) -> Result<(), String> {
    let failed = |reason: &dyn std::fmt::Display| format!("ip {arguments}: {reason}");
    let output = Command::new("ip").args(arguments.split(' ')).output();
    let output = output.map_err(|error| failed(&error))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(&String::from_utf8_lossy(&output.stderr).trim()))
}
