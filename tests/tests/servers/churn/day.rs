//! A day of a group that grows and shrinks, in a few minutes.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use baton_tests::client::Client;
use baton_tests::guide::command;

use super::{PAGE, TWO};
use crate::shop::{Shop, assert_none_failed, within};

impl Shop {
    /// Starts a deployment, as a CI job does.
    fn queue(&self, version: &str) {
        self.put_release(version, "");
        self.start(version, &format!("deploy ./{version} --version {version} --queue"));
    }

    /// Lets something happen to `server`. Only until HAProxy has noticed that may requests fail.
    #[track_caller]
    fn mishap(&mut self, users: Client, server: &str, happen: impl FnOnce(&mut Self)) -> Client {
        assert_none_failed(users);
        let (users, began) = (self.users(), Instant::now());
        happen(self);
        self.await_deserted(server);
        let (next, took) = (self.users(), began.elapsed());
        let served = users.finish();
        println!(
            "{server}: {} of {} requests failed in {took:.1?}",
            served.failed, served.requests
        );
        assert!(served.failed < served.requests / 4, "more than its share: {served:?}");
        next
    }

    /// Waits until HAProxy sends nothing to a place at which `server` no longer answers.
    #[track_caller]
    fn await_deserted(&self, server: &str) {
        let line =
            format!("grep 'server {server} {}:' /etc/haproxy/haproxy.cfg", self.0[server].address);
        let answers =
            || self.0["lb1"].shell(&format!("curl -s --max-time 1 {server}:8000")).code == 0;
        within(60, "HAProxy notices it", || {
            !self.in_balancer().iter().any(|it| it == server)
                || (self.0["lb1"].shell(&line).code == 0 && answers())
        });
        sleep(Duration::from_secs(1)); // a reload follows the change of the file
    }
}

#[test]
fn a_group_grows_loses_servers_and_shrinks_while_five_deployments_arrive() {
    let Some(mut shop) = Shop::of(&TWO) else { return };
    shop.baton("group set web --min-healthy 2s", 0);
    command(PAGE, "baton group set web --absent-after").follow(&shop.0, 0);
    let token = command(PAGE, "baton token").run(&shop.0).code(0).stdout;
    let (mut users, visitor) = (shop.users(), shop.visitor());

    shop.grow(&["web3", "web4", "web5"], &token);
    shop.queue("v2");
    shop.grow(&["web6", "web7", "web8"], &token);
    shop.await_end("v2");
    shop.await_in_balancer(&["web1", "web2", "web3", "web4", "web5", "web6", "web7", "web8"]);

    users = shop.mishap(users, "web8", |shop| shop.0["web8"].cut_network());
    shop.queue("v3");
    let said = shop.await_end("v3");
    assert!(said.lines().rev().take(3).any(|line| line.contains("web8")), "{said}");

    shop.queue("v4");
    shop.await_end("v4");
    shop.start("back", "rollback");
    shop.0["web1"].wait_for("baton rollout show -g web | grep ' of v3 on web'");
    users = shop.mishap(users, "web7", |shop| shop.0["web7"].cut_power());
    shop.await_end("back");
    assert_eq!(shop.running("v3").len(), 6);
    let rolled_back = Instant::now();
    shop.0["web7"].power_on();
    within(120, "web7 catches up", || shop.running("v3").len() == 7);
    shop.await_in_balancer(&["web1", "web2", "web3", "web4", "web5", "web6", "web7"]);

    users = shop.mishap(users, "web6", |shop| shop.0.readdress("web6"));
    shop.queue("v5");
    command(PAGE, "baton leave").follow(&shop.0, 0);
    shop.0["web3"].cut_power();
    shop.queue("v6");
    for server in ["web4", "web5"].map(|name| &shop.0[name]) {
        server.output("baton leave");
        server.cut_power();
    }
    shop.await_end("v5");
    shop.await_end("v6");

    let living = ["web1", "web2", "web6", "web7"];
    shop.await_in_balancer(&living);
    assert_eq!(shop.running("v6"), living);
    let at_rest = Instant::now();
    sleep(Duration::from_secs(3));
    assert_none_failed(users);
    let visits = visitor.finish();
    let since = |time| visits.iter().filter(move |it| it.began > time);
    assert!(visits.iter().any(|it| it.version == "v4"));
    assert_eq!(Vec::from_iter(since(rolled_back).filter(|it| it.version == "v4")).len(), 0);
    assert_eq!(BTreeSet::from_iter(since(at_rest).map(|it| it.server.as_str())), living.into());

    // The token has outlived those who left.
    command(PAGE, "baton server remove").follow(&shop.0, 0);
    shop.grow(&["web9"], &token);
    shop.await_in_balancer(&["web1", "web2", "web6", "web7", "web9"]);
    assert_eq!(shop.0["lb1"].output("grep -c ' server web' /etc/haproxy/haproxy.cfg"), "5");
}
