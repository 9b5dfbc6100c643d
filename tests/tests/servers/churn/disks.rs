//! Disks that run out of space or inodes.

use crate::shop::{Shop, THREE_SERVERS};

#[test]
fn disk_without_space_or_inodes_is_reported_and_its_server_keeps_serving() {
    let small_disk = |lab: &baton_tests::lab::Lab| {
        lab["web2"].output("mkdir -p /var/lib/baton && mount -t tmpfs -o size=2g,nr_inodes=2000,mode=755 tmpfs /var/lib/baton");
        String::new()
    };
    let Some(shop) = Shop::with_settings(&THREE_SERVERS, "", small_disk) else { return };
    shop.baton("group set web --min-healthy 1s", 0);
    let (web2, users) = (&shop.0["web2"], shop.start_load());
    let fillings = [
        ("mount -o remount,size=32m . && cat /dev/zero >filling/all", "is full", "v2"),
        ("seq -f filling/%g 2000 | xargs touch", "inodes", "v3"),
    ];
    for (fill, expected, version) in fillings {
        web2.shell(&format!("cd /var/lib/baton && mkdir filling && {fill}"));
        web2.output("systemctl restart baton");
        // The log grows, and each entry must be stored.
        (0..20).for_each(|index| {
            drop(shop.baton(&format!("group set web --min-healthy {}ms", 1000 + index), 0))
        });
        web2.wait_for(&format!(
            "(baton doctor; journalctl -u baton --since -1min) | grep '{expected}'"
        ));
        println!(
            "{}{}",
            web2.shell("baton status 2>&1").stdout,
            shop.0["web1"].shell("baton doctor 2>&1").stdout
        );
        shop.wait_for_balancer_servers(&THREE_SERVERS[..3]);
        assert_eq!(
            web2.output("systemctl show --value -p NRestarts -p ActiveState baton"),
            "0\nactive"
        );
        web2.output("cd /var/lib/baton && rm -r filling && mount -o remount,size=2g .");
        shop.deploy(version, "", "", 0);
        shop.assert_all_run(version);
    }
    let served = users.finish();
    assert_eq!(served.failed, 0, "{served:?}");
}
