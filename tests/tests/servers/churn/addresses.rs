//! Addresses that change, and disks that are copied.

use baton_tests::lab::Lab;

use crate::shop::{Shop, THREE_SERVERS};

#[test]
fn mesh_survives_new_addresses_and_a_clone_does_not_displace_its_original() {
    let Some(mut shop) =
        Shop::with_settings(&THREE_SERVERS, "", |_| "bootstrap = ['web3:7400']\n".to_owned())
    else {
        return;
    };
    shop.baton("group set web --min-healthy 1s", 0);
    shop.0.servers().iter().for_each(|it| it.cut_power());
    THREE_SERVERS.iter().for_each(|name| shop.0.change_address(name));
    shop.0["lb1"].power_on();
    shop.start_database();
    shop.0.servers().iter().for_each(|it| it.power_on());
    shop.wait_for_balancer_servers(&THREE_SERVERS[..3]);
    shop.wait_for_status("web1", "All is well");

    shop.0.add(["clone"]).unwrap();
    let (original, clone) = (&shop.0["web2"], &shop.0["clone"]);
    Lab::install_baton_on(clone);
    let packed = original.output("tar -czf - /var/lib/baton /etc/baton 2>/dev/null | base64");
    clone.put_file("/root/disk", packed);
    clone.output("base64 -d disk | tar -xzC / && sed -i \"1i name = 'web2'\" /etc/baton/node.toml && systemctl start baton");
    clone.wait_for("systemctl is-failed baton");
    clone.wait_for(&format!(
        "journalctl -u baton | grep 'is a copy: its original runs at {}'",
        original.address
    ));
    shop.deploy("v2", "", "", 0);
    assert_eq!(shop.servers_running("v2"), THREE_SERVERS[..3]);

    // `baton doctor` must not mistake a wrong `advertise` address for a firewall.
    let wrong = format!("{}50:7400", shop.0.host_address());
    original.output(&format!(
        "sed -i \"1i advertise = ['{wrong}']\" /etc/baton/node.toml && systemctl restart baton"
    ));
    shop.0["web1"].wait_for(&format!(
        "baton doctor | tr -s ' \\n' ' ' | grep 'Its address is {}'",
        original.address
    ));
}
