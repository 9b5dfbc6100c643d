//! One day of a group that grows and shrinks, compressed into a few minutes.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use baton_tests::client::LoadClient;
use baton_tests::guide::command;

use super::{PAGE, TWO_SERVERS};
use crate::shop::{Shop, assert_none_failed, wait_until};

impl Shop {
    /// Starts a deployment, as a CI job does.
    fn queue_deployment(&self, version: &str) {
        self.put_release(version, "");
        self.start_in_background(
            version,
            &format!("deploy ./{version} --version {version} --queue"),
        );
    }

    /// Injects a fault into `server`, and returns a new load client. Requests may fail only until
    /// HAProxy has noticed the fault.
    #[track_caller]
    fn inject_fault(
        &mut self,
        users: LoadClient,
        server: &str,
        fault: impl FnOnce(&mut Self),
    ) -> LoadClient {
        assert_none_failed(users);
        let (users, started) = (self.start_load(), Instant::now());
        fault(self);
        self.wait_until_haproxy_notices(server);
        let (next, took) = (self.start_load(), started.elapsed());
        let served = users.finish();
        println!(
            "{server}: {} of {} requests failed in {took:.1?}",
            served.failed, served.requests
        );
        assert!(served.failed < served.requests / 4, "more than its share: {served:?}");
        next
    }

    /// Waits until HAProxy sends nothing to an address at which `server` has stopped responding.
    #[track_caller]
    fn wait_until_haproxy_notices(&self, server: &str) {
        let line =
            format!("grep 'server {server} {}:' /etc/haproxy/haproxy.cfg", self.0[server].address);
        let responds =
            || self.0["lb1"].shell(&format!("curl -s --max-time 1 {server}:8000")).code == 0;
        wait_until(60, "HAProxy notices it", || {
            !self.servers_in_balancer().iter().any(|it| it == server)
                || (self.0["lb1"].shell(&line).code == 0 && responds())
        });
        sleep(Duration::from_secs(1)); // a reload follows the change of the file
    }
}

#[test]
fn a_group_grows_loses_servers_and_shrinks_while_five_deployments_arrive() {
    let Some(mut shop) = Shop::new(&TWO_SERVERS) else { return };
    shop.baton("group set web --min-healthy 2s", 0);
    command(PAGE, "baton group set web --absent-after").follow(&shop.0, 0);
    let token = command(PAGE, "baton token").run(&shop.0).assert_code(0).stdout;
    let (mut users, visitor) = (shop.start_load(), shop.start_sampler());

    shop.grow(&["web3", "web4", "web5"], &token);
    shop.queue_deployment("v2");
    shop.grow(&["web6", "web7", "web8"], &token);
    shop.wait_for_command("v2");
    shop.wait_for_balancer_servers(&[
        "web1", "web2", "web3", "web4", "web5", "web6", "web7", "web8",
    ]);

    users = shop.inject_fault(users, "web8", |shop| shop.0["web8"].cut_network());
    shop.queue_deployment("v3");
    let output = shop.wait_for_command("v3");
    assert!(output.lines().rev().take(3).any(|line| line.contains("web8")), "{output}");

    shop.queue_deployment("v4");
    shop.wait_for_command("v4");
    shop.start_in_background("back", "rollback");
    shop.0["web1"].wait_for("baton rollout show -g web | grep ' of v3 on web'");
    users = shop.inject_fault(users, "web7", |shop| shop.0["web7"].cut_power());
    shop.wait_for_command("back");
    assert_eq!(shop.servers_running("v3").len(), 6);
    let rolled_back = Instant::now();
    shop.0["web7"].power_on();
    wait_until(120, "web7 catches up", || shop.servers_running("v3").len() == 7);
    shop.wait_for_balancer_servers(&["web1", "web2", "web3", "web4", "web5", "web6", "web7"]);

    users = shop.inject_fault(users, "web6", |shop| shop.0.change_address("web6"));
    shop.queue_deployment("v5");
    command(PAGE, "baton leave").follow(&shop.0, 0);
    shop.0["web3"].cut_power();
    shop.queue_deployment("v6");
    for server in ["web4", "web5"].map(|name| &shop.0[name]) {
        server.output("baton leave");
        server.cut_power();
    }
    shop.wait_for_command("v5");
    shop.wait_for_command("v6");

    let living = ["web1", "web2", "web6", "web7"];
    shop.wait_for_balancer_servers(&living);
    assert_eq!(shop.servers_running("v6"), living);
    let at_rest = Instant::now();
    sleep(Duration::from_secs(3));
    assert_none_failed(users);
    let visits = visitor.finish();
    let since = |time| visits.iter().filter(move |it| it.started > time);
    assert!(visits.iter().any(|it| it.version == "v4"));
    assert_eq!(Vec::from_iter(since(rolled_back).filter(|it| it.version == "v4")).len(), 0);
    assert_eq!(BTreeSet::from_iter(since(at_rest).map(|it| it.server.as_str())), living.into());

    // The token stays valid after servers that joined with it have left.
    command(PAGE, "baton server remove").follow(&shop.0, 0);
    shop.grow(&["web9"], &token);
    shop.wait_for_balancer_servers(&["web1", "web2", "web6", "web7", "web9"]);
    assert_eq!(shop.0["lb1"].output("grep -c ' server web' /etc/haproxy/haproxy.cfg"), "5");
}
