//! Networks other than one switch: NAT, IPv6 only, and faults that `baton doctor` must tell apart.

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::package::debian_package;

use crate::laptop::readme::{self, PythonSource};

const MACHINES: [&str; 4] = ["web1", "web2", "lb1", LAPTOP];

/// Gives each server only a private address, which no other machine can reach. Its address in the lab
/// becomes its public one, as with servers in three clouds.
fn put_behind_nat(lab: &Lab) {
    let servers = &lab.servers()[..3];
    let private = |number: usize| format!("172.31.{number}.10");
    for (number, server) in servers.iter().enumerate() {
        let (private, public) = (private(number), server.address);
        server.put_file(
            "/root/nat",
            format!(
                "table ip nat {{
                   chain raw {{ type filter hook prerouting priority -300; iif eth0 ip daddr 172.31.0.0/16 drop; }}
                   chain in {{ type nat hook prerouting priority -100; ip daddr {public} dnat to {private}; }}
                   chain out {{ type nat hook postrouting priority 100; oif eth0 snat to {public}; }}
                 }}\n"
            ),
        );
        server.output(&format!(
            "ip addr flush dev eth0 && ip addr add {private}/24 dev eth0 && ip route add default dev eth0 && nft -f /root/nat"
        ));
    }
    for (number, server) in servers.iter().enumerate() {
        for other in lab.servers().iter().filter(|it| it.name != server.name) {
            other.output(&format!(
                "ip route add {} via {} dev eth0 onlink",
                server.address,
                private(number)
            ));
        }
    }
}

fn remove_ipv4(lab: &Lab) {
    let address = |number: usize| format!("2001:db8::{}", number + 2);
    let hosts = lab
        .servers()
        .iter()
        .enumerate()
        .map(|(it, server)| format!("{} {}\n", address(it), server.name));
    let hosts = format!("127.0.0.1 localhost\n{}", String::from_iter(hosts));
    for (number, server) in lab.servers().iter().enumerate() {
        server.put_file("/etc/hosts", &hosts);
        server.output(&format!(
            "ip -4 addr flush dev eth0 && ip addr add {}/64 dev eth0 nodad && ip -6 route add default via 2001:db8::1",
            address(number)
        ));
    }
}

#[test]
fn readme_works_behind_nat() {
    let Some(lab) = Lab::start(MACHINES) else { return };
    put_behind_nat(&lab);
    let laptop = lab.set_up_laptop(&debian_package());
    readme::set_up(&lab, PythonSource::System);
    readme::update_without_failed_request(&lab);
    laptop.run_as_user("baton doctor").assert_code(0);
}

#[test]
fn readme_works_with_ipv6_only_and_an_ipv4_listener_is_named() {
    let Some(lab) = Lab::start(MACHINES) else { return };
    remove_ipv4(&lab);
    let laptop = lab.set_up_laptop(&debian_package());
    readme::set_up(&lab, PythonSource::System);
    readme::update_without_failed_request(&lab);
    let output = laptop.run_as_user("sed -i 's/${listen_ip}/0.0.0.0/' baton.toml && baton deploy");
    let output = output.assert_code(3).stdout;
    assert!(output.contains("it listens on IPv4 only") && !output.contains("firewall"), "{output}");
}

/// A fault on `web2`.
struct NetworkFault {
    script: String,
    /// What `baton doctor` says about `web2`.
    cause: &'static str,
}

/// Undoes each of the faults.
const REPAIR: &str = "nft flush ruleset; systemctl stop stranger; systemctl kill -s CONT baton; ip addr del 2001:db8::5/64 dev eth0
    sed -i '/^listen\\|^advertise/d' /etc/baton/node.toml; systemctl reset-failed; systemctl restart baton";

fn faults(web1: &LabServer, web2: &LabServer) -> Vec<NetworkFault> {
    let filter = |hook: &str, rule: &str| {
        format!(
            "nft 'table inet wall {{ chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}; }};'"
        )
    };
    let configure = |lines: &str| {
        format!("sed -i '1i {lines}' /etc/baton/node.toml && systemctl restart baton")
    };
    let advertise = |host: &str| format!("advertise = [\"{host}:7400\"]");
    let (new_connections, address) = ("tcp dport 7400 tcp flags syn", web2.address.to_string());
    let ipv6 = "ip addr add 2001:db8::5/64 dev eth0 nodad && ";
    let faults = [
        (filter("input", &format!("{new_connections} drop")), "(no answer): a firewall blocks tcp/7400\n"),
        (filter("input", &format!("{new_connections} reject")), "(connection refused): a firewall blocks tcp/7400\n"),
        (filter("input", "iif eth0 drop"), "web2: the server is off, or a firewall blocks tcp/7400\n"),
        (filter("output", "oif eth0 tcp flags & syn == 0 meta length > 500 drop"), "large packets get lost on the way (MTU)"),
        ("systemctl stop baton".to_owned(), "web2: the daemon does not run\n"),
        ("systemctl kill -s STOP baton".to_owned(), "the daemon is frozen or overloaded"),
        (
            "systemctl stop baton && systemd-run --unit=stranger /usr/sbin/sshd -D -p 7400 -o PidFile=none".to_owned(),
            "web2: another program answers on tcp/7400\n",
        ),
        (configure(&format!("listen = \"127.0.0.1:7400\"\\n{}", advertise(&address))), "it listens on 127.0.0.1 only\n"),
        (configure(&advertise(&format!("{address}0"))), "that is not its address, or NAT does not forward tcp/7400 to it. Its address is"),
        (configure(&advertise(&web1.address.to_string())), "another server answers at that address\n"),
        (ipv6.to_owned() + &configure(&advertise("[2001:db8::5]")), "the connecting side has no IPv6 route\n"),
        (
            ipv6.to_owned() + &configure(&format!("listen = \"0.0.0.0:7400\"\\n{}", advertise("[2001:db8::5]"))),
            "it listens on IPv4 only, and the connection uses IPv6\n",
        ),
        (configure(&advertise("web2.example")), "the name does not resolve\n"),
    ];
    faults.map(|(script, cause)| NetworkFault { script, cause }).into()
}

#[test]
fn doctor_names_the_cause_of_each_network_fault() {
    let Some(lab) = Lab::start_three() else { return };
    lab.install_baton();
    lab.form_mesh();
    let (web1, web2) = (&lab["web1"], &lab["web2"]);
    web2.output("mkdir -p /run/sshd");
    for NetworkFault { script, cause } in faults(web1, web2) {
        web2.shell(REPAIR);
        web1.wait_for("baton doctor");
        web2.output(&script);
        let report = wait(cause, || {
            let report = web1.shell("baton doctor").stdout;
            eprintln!("{report}");
            report.contains(cause).then_some(report)
        });
        assert_eq!(report.contains("baton recover"), cause.contains("server is off"), "{report}");
    }

    // The name of the last fault now gets two addresses, of which the first leads nowhere. Only the
    // others can open a connection.
    web2.output("nft 'table inet wall { chain output { type filter hook output priority 0; tcp dport 7400 reject with tcp reset; }; };' && systemctl restart baton");
    for server in [web1, &lab["lb1"]] {
        server.output(&format!(
            "printf '127.0.0.9 web2.example\\n{} web2.example\\n' >>/etc/hosts",
            web2.address
        ));
    }
    web2.wait_for("baton status -o json | grep '\"connected\": *3'");
}
