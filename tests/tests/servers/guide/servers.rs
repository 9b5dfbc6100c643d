//! Servers that come, go, reboot and die.

use baton_tests::lab::laptop::LAPTOP;

use super::{Reader, served, shop};
use crate::groups::typed;
use crate::shop::within;

#[test]
fn a_server_comes_and_goes_and_others_reboot_and_get_a_new_baton() {
    let Some(lab) = shop(&["web3"]) else { return };
    let mut reader = Reader::of(&lab, "servers");
    reader.through("server list");
    assert_eq!(served(&lab, "web3:8000"), "v1");
    reader.through("leave");
    lab["web3"].cut_power();

    let (mut reader, web2) = (Reader::of(&lab, "maintenance"), &lab["web2"]);
    web2.output("systemctl enable ssh");
    // The reboot may end the connection before `ssh` has the exit code.
    reader.up_to("reboot").run_within(&lab, "ssh dev@web2 sudo touch /run/before && {}");
    assert_eq!(served(&lab, "shop.example"), "v1");
    within(120, "the boot", || lab[LAPTOP].typed("ssh dev@web2 test ! -e /run/before").code == 0);
    typed(
        &lab,
        "mkdir ~/Downloads && cp /usr/bin/baton ~ && echo >>~/baton && ~/baton package ~/Downloads --format tar --compression 1",
        0,
    );
    reader.through("baton upgrade");
    assert_eq!(web2.output("cksum </usr/bin/baton"), lab[LAPTOP].output("cksum </home/ann/baton"));
    assert_eq!(served(&lab, "web2:8000"), "v1");
}

#[test]
fn both_web_servers_are_lost_one_after_the_other() {
    let Some(lab) = shop(&["web4", "web5"]) else { return };
    let mut reader = Reader::of(&lab, "lost-servers");
    let lose = |name: &str, witness: &str| {
        lab[witness].wait_for(r#"baton status -o json | grep '"voters_to_spare":1'"#);
        lab[name].cut_power();
        lab[witness].wait_for("baton status | grep '3, 2 connected'");
    };
    lose("web2", "web1");
    reader.through("replace web2");
    lose("web1", "web4");
    let key = lab[LAPTOP].output("grep -E '(-.*){13}' /home/ann/init.log");
    reader.up_to("recover").answer(&lab, &key).code(0);
    reader.through("export");
    typed(&lab, "printf v2 >VERSION && baton deploy", 0);
    assert_eq!(served(&lab, "shop.example web5:8000"), "v2v2");
}
