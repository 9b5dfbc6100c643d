//! Services that crash after they have been proven.

use baton_tests::receiver::Receiver;

use super::{EIGHT, Shop, THREE, within};

#[test]
fn services_that_crash_half_a_minute_after_their_start_are_a_problem_and_a_notification() {
    let mut chat = None;
    let config = |lab: &baton_tests::lab::Lab| {
        let address = &chat.insert(Receiver::start(lab.host_address().into())).address;
        format!("[notifications.chat]\nslack = '{address}/'\n")
    };
    let Some(shop) = Shop::open(&EIGHT, "", config) else { return };
    let (chat, users) = (chat.unwrap(), shop.users());
    shop.deploy("v2", "CRASHES_AFTER = 30", "--no-wait", 0);
    let began = std::time::Instant::now();
    let (mut is_problem, mut is_told) = (false, false);
    within(120, "a problem and a notification", || {
        let status = shop.0["web1"].shell("baton status").stdout;
        is_problem |= status.contains("v2 has crashed") && status.contains("you");
        is_told |= !chat.received("/", "crashes again and again").is_empty();
        is_problem && is_told
    });
    println!("noticed {:.0?} after the start of the rollout", began.elapsed());
    within(120, "the rollout goes back", || shop.running("v1").len() == 8);
    users.finish();
}

#[test]
fn crashes_are_counted_with_their_cause_and_restarts_by_a_person_are_not() {
    let Some(shop) = Shop::of(&THREE) else { return };
    let status = || shop.0["web1"].shell("baton status").stdout;
    let is_well = || status().contains("All is well") && shop.running("v1").len() == 3;
    shop.baton("group set web --min-healthy 1s", 0);
    for server in shop.webs() {
        server.output("systemctl restart baton-web");
        within(60, "the service is back", is_well);
    }
    assert!(!shop.baton("events", 0).contains("crashed"));

    for server in shop.webs() {
        server.output("systemctl kill --signal KILL baton-web");
    }
    within(60, "status names the crashes", || status().contains("v1 has crashed 3 times"));
    assert!(shop.baton("events", 0).contains("v1 has crashed on web2"));
}
