//! A reboot under a permit.

use baton_tests::mesh::wait;

use super::{assert_version, deploy, json, start};

#[test]
fn reboot_permit_closes_when_the_service_is_back() {
    let Some(lab) = start(&["web1", "web2"], "") else { return };
    deploy(&lab, "v1", "", 0);
    let (server, before) = (&lab["web2"], lab["web2"].boot_id());
    // A shell would hang while the server shuts down.
    server.output("systemd-run baton guard --reboot");
    let permits = || Some(json(&lab["web1"], "permit list")?.as_array()?.len());
    wait("the reboot", || server.boot_id().filter(|boot| Some(*boot) != before));
    wait("the permit closes", || permits().filter(|count| *count == 0));
    lab["web1"].output("baton audit | grep reboot");
    assert_version(&lab, "v1");
}
