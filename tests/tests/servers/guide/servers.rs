//! The guide's pages on servers that join, leave, reboot and die.

use baton_tests::lab::laptop::LAPTOP;

use super::{PageReader, direct_response, distinct_responses, start_shop};
use crate::groups::run_on_laptop;
use crate::shop::wait_until;

#[test]
fn servers_join_leave_reboot_and_upgrade_baton() {
    let Some(lab) = start_shop(&["web3"]) else { return };
    let mut reader = PageReader::new(&lab, "servers");
    reader.run_through("server list");
    assert_eq!(direct_response(&lab, "web3:8000"), "v1");
    reader.run_through("leave");
    lab["web3"].cut_power();

    let (mut reader, web2) = (PageReader::new(&lab, "maintenance"), &lab["web2"]);
    web2.output("systemctl enable ssh");
    // The reboot may end the connection before `ssh` has the exit code.
    reader.advance_to("reboot").run_wrapped(&lab, "ssh dev@web2 sudo touch /run/before && {}");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v1");
    wait_until(120, "the boot", || {
        lab[LAPTOP].run_as_user("ssh dev@web2 test ! -e /run/before").code == 0
    });
    run_on_laptop(
        &lab,
        "mkdir ~/Downloads && cp /usr/bin/baton ~ && echo >>~/baton && ~/baton package ~/Downloads --format tar --compression 1",
        0,
    );
    reader.run_through("baton upgrade");
    assert_eq!(web2.output("cksum </usr/bin/baton"), lab[LAPTOP].output("cksum </home/ann/baton"));
    assert_eq!(direct_response(&lab, "web2:8000"), "v1");
}

#[test]
fn mesh_recovers_from_losing_both_web_servers_one_after_the_other() {
    let Some(lab) = start_shop(&["web4", "web5"]) else { return };
    let mut reader = PageReader::new(&lab, "lost-servers");
    let lose = |name: &str, witness: &str| {
        lab[witness].wait_for(r#"baton status -o json | grep '"voters_to_spare":1'"#);
        lab[name].cut_power();
        lab[witness].wait_for("baton status | grep '3, 2 connected'");
    };
    lose("web2", "web1");
    reader.run_through("replace web2");
    lose("web1", "web4");
    let key = lab[LAPTOP].output("grep -E '(-.*){13}' /home/ann/init.log");
    reader.advance_to("recover").run_with_input(&lab, &key).assert_code(0);
    reader.run_through("export");
    run_on_laptop(&lab, "printf v2 >VERSION && baton deploy", 0);
    assert_eq!(distinct_responses(&lab, "shop.example"), "v2");
    assert_eq!(direct_response(&lab, "web5:8000"), "v2");
}
