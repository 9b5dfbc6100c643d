//! Services that crash only after they have been healthy for `--min-healthy`.

use baton_tests::webhook_receiver::WebhookReceiver;

use super::{EIGHT_SERVERS, Shop, THREE_SERVERS, wait_until};

#[test]
fn late_crashes_raise_a_problem_and_a_notification() {
    let mut chat = None;
    let config = |lab: &baton_tests::lab::Lab| {
        let address = &chat.insert(WebhookReceiver::start(lab.host_address().into())).address;
        format!("[notifications.chat]\nslack = '{address}/'\n")
    };
    let Some(shop) = Shop::with_settings(&EIGHT_SERVERS, "", config) else { return };
    let (chat, users) = (chat.unwrap(), shop.start_load());
    shop.deploy("v2", "CRASHES_AFTER = 30", "--no-wait", 0);
    let started = std::time::Instant::now();
    let (mut is_problem, mut is_notified) = (false, false);
    wait_until(120, "a problem and a notification", || {
        let status = shop.0["web1"].shell("baton status").stdout;
        is_problem |= status.contains("v2 has crashed") && status.contains("you");
        is_notified |= !chat.received("/", "crashes again and again").is_empty();
        is_problem && is_notified
    });
    println!("noticed {:.0?} after the start of the rollout", started.elapsed());
    wait_until(120, "the rollout goes back", || shop.servers_running("v1").len() == 8);
    users.finish();
}

#[test]
fn crashes_are_counted_but_manual_restarts_are_not() {
    let Some(shop) = Shop::new(&THREE_SERVERS) else { return };
    let status = || shop.0["web1"].shell("baton status").stdout;
    let is_well = || status().contains("All is well") && shop.servers_running("v1").len() == 3;
    shop.baton("group set web --min-healthy 1s", 0);
    for server in shop.web_servers() {
        server.output("systemctl restart baton-web");
        wait_until(60, "the service is back", is_well);
    }
    assert!(!shop.baton("events", 0).contains("crashed"));

    for server in shop.web_servers() {
        server.output("systemctl kill --signal KILL baton-web");
    }
    wait_until(60, "status names the crashes", || status().contains("v1 has crashed 3 times"));
    assert!(shop.baton("events", 0).contains("v1 has crashed on web2"));
}
