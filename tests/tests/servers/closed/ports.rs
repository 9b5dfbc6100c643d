//! Only a group's balancers reach its ports.

use baton_tests::lab::{Lab, LabImage};

const PROCESS: &str = "service = 'shop'\nrun.command = ['busybox', 'httpd', '-f', '-p', '${port}']\nready.http = 'http://127.0.0.1:${port}/'\n";
const IMAGE: &str = "service = 'box'\n[container]\nport = 80\n[ready]\nhttp = 'http://127.0.0.1:${port}/'\n[build]\ndockerfile = 'Dockerfile'\n";
const DOCKERFILE: &str =
    "FROM scratch\nCOPY . /\nEXPOSE 80\nCMD [\"/busybox\", \"httpd\", \"-f\"]\n";

const ADD_IPV6: &str =
    "ip addr replace 2001:db8::$(hostname -I | cut -d' ' -f1 | cut -d. -f4)/64 dev eth0 nodad";

/// Returns the ports of web1 that answer a machine, by IPv4 and then by IPv6.
fn reached_from(lab: &Lab, name: &str) -> String {
    let ipv6 = format!("[2001:db8::{}]", lab["web1"].address.octets()[3]);
    lab[name].output(&format!(
        "for host in web1 {ipv6}; do for port in 8000 8100; do curl -gsfm 1 -o /dev/null $host:$port && echo $port & done | sort; echo /; done | xargs"
    ))
}

fn put_shop(lab: &Lab) {
    lab["web1"].put_file("/root/shop/baton.toml", PROCESS);
    lab["web1"].put_file("/root/shop/index.html", "shop");
}

#[test]
fn ports_of_a_process_and_a_container_stay_closed_through_restarts_and_a_reboot() {
    let Some(lab) = super::start(LabImage::Standard, &["web1", "lb1", "lb2"], &["other"]) else {
        return;
    };
    let web1 = &lab["web1"];
    put_shop(&lab);
    web1.put_file("/root/box/baton.toml", IMAGE);
    web1.put_file("/root/box/Dockerfile", DOCKERFILE);
    for name in ["web1", "other"] {
        lab[name].output(ADD_IPV6);
    }
    web1.output(
        "set -e; cp /bin/busybox shop/index.html box; baton group create web --servers web1 --port 8000
        baton group create box --servers web1 --port 8100 --kind docker --yes
        for group in web box; do baton group set $group --min-healthy 1s --allow-downtime; done
        baton deploy ./shop -g web; baton deploy ./box -g box --build",
    );
    assert_eq!(reached_from(&lab, "other"), "8000 8100 / 8000 8100 /");

    lab["lb1"].output("systemctl enable --now nginx");
    web1.output(
        "set -e; baton group create web --balancer lb1 --default-server --yes; baton group create box --balancer lb1 --yes
        baton restart -g web; baton restart -g box",
    );
    let assert_closed = |moment: &str| {
        lab["lb1"].wait_for("curl -sfm 1 web1:8000 && curl -sfm 1 web1:8100");
        assert_eq!(["other", "lb2"].map(|name| reached_from(&lab, name)), ["/ /"; 2], "{moment}");
    };
    assert_closed("at first");
    web1.output("systemctl restart docker");
    assert_closed("after a restart of Docker");
    web1.output("nft delete table inet baton-web");
    web1.wait_for("nft list table inet baton-web");
    // The filter needs no daemon.
    web1.output("systemctl disable --now baton && systemctl enable nftables");
    web1.reboot();
    web1.output(ADD_IPV6);
    assert_closed("after a reboot");
    web1.output("systemctl restart nftables");
    web1.wait_for("nft list table inet baton-web");
    web1.output("systemctl reload nftables");
    web1.wait_for("nft list table inet baton-web");
    web1.output("systemctl restart docker && systemctl enable --now baton");
    web1.wait_for("baton status");

    web1.output("baton group create web --balancer lb2 --yes");
    assert_eq!(lab["lb2"].output("curl -sf localhost"), "shop");
    web1.output("baton group set box --intended open-port:2001:db8::/64");
    lab["other"].wait_for(&format!("curl -gsfm 1 [2001:db8::{}]:8100", web1.address.octets()[3]));
    assert_eq!(reached_from(&lab, "other"), "/ 8100 /");
    web1.output("baton group remove web --yes");
    web1.wait_for("! nft list table inet baton-web && nft list table inet baton-box");
}

#[test]
fn balancer_without_baton_stops_a_deployment_until_it_is_let_in() {
    let Some(lab) = super::start(LabImage::Standard, &["web1", "lb1"], &["lb2", "other"]) else {
        return;
    };
    let web1 = &lab["web1"];
    put_shop(&lab);
    web1.output(
        "baton group create web --servers web1 --port 8000 && baton group set web --min-healthy 1s --allow-downtime &&
        baton deploy ./shop --version v1",
    );
    lab["lb2"].output("for _ in 1 2 3; do curl -sf web1:7401/web; done; systemd-run sh -c 'for _ in $(seq 300); do curl -s web1:7401/web; sleep 1; done'");
    lab.start_balancer();
    let deploy = "echo v2 >shop/index.html; baton deploy ./shop --version v2";
    let refusal = web1.shell(deploy).assert_code(2).stderr;
    assert!(
        refusal.contains(&format!("{} checks the service like a balancer", lab["lb2"].address)),
        "{refusal}"
    );
    web1.output("baton restart");
    lab["lb2"].output("curl -sfm 2 web1:8000");
    let (_, fix) = refusal.trim_end().rsplit_once(": baton ").unwrap();
    web1.output(&format!("baton {fix} && {deploy}"));
    assert_eq!(
        ["lb1", "lb2", "other"].map(|name| reached_from(&lab, name)),
        ["8000 / /", "8000 / /", "/ /"]
    );
}
