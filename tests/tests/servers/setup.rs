//! Setup of several servers from one shell, and the mistakes that `baton doctor` finds on them.

use baton_tests::guide::command;
use baton_tests::lab::Lab;
use baton_tests::mesh::wait;
use baton_tests::package::debian_package;
use serde_json::Value;

use crate::TROUBLESHOOTING;

/// Logins of the servers: root on the first, and a user with `sudo` on the second.
const INIT: &str = "baton init acme --with admin@web2 --witness lb1";

/// Inventory of the same servers, as `ansible-inventory --list` prints it.
const INVENTORY: &str = r#"{
    "_meta": {"hostvars": {
        "frontend2": {
            "ansible_host": "web2",
            "ansible_port": 22,
            "ansible_user": "admin",
            "baton_config": {"groups": {"web": {"vars": {"port": 8000}}}}
        },
        "lb1": {"baton_witness": true}
    }},
    "all": {"children": ["balancers", "web"]},
    "balancers": {"hosts": ["lb1"]},
    "web": {"hosts": ["web1", "frontend2"]}
}"#;

const ADD_ADMIN: &str = "useradd --create-home admin && cp -r .ssh ~admin/ && chown -R admin ~admin/.ssh \
                         && echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin";

/// Drops new connections to the mesh's port. Established ones continue.
const CLOSE_PORT: &str = "nft add table inet wall \
    && nft 'add chain inet wall input { type filter hook input priority 0; }' \
    && nft 'add rule inet wall input tcp dport 7400 tcp flags & (syn | ack) == syn drop'";

#[test]
fn one_command_sets_up_three_servers_and_doctor_reports_later_faults() {
    let package = debian_package();
    let Some(lab) = Lab::start_three() else { return };
    let (web1, web2, lb1) = (&lab["web1"], &lab["web2"], &lab["lb1"]);
    web1.install_package(&package);
    lab.allow_ssh("web1");
    web2.shell(ADD_ADMIN).assert_code(0);

    web1.shell("mv .ssh/known_hosts known").assert_code(0);
    let rejected = web1.shell(INIT).assert_code(2).stderr;
    assert!(rejected.contains("the host key is not known here"), "{rejected}");
    assert!(rejected.contains("accept it: ssh admin@web2"), "{rejected}");
    assert_ne!(web1.shell("ls /var/lib/baton/root.key").code, 0, "nothing was changed");
    web1.shell("mv known .ssh/known_hosts").assert_code(0);

    // The first server's settings must not be copied to the others, which keep their own.
    web1.shell("echo 'zone = \"rack-1\"' >>/etc/baton/node.toml").assert_code(0);
    lb1.put_file("/etc/baton/node.toml", "zone = \"rack-2\"\n");
    web1.put_file("/root/hosts.ini", "[web]\nweb1\n");
    let rejected = web1.shell("baton init acme --inventory hosts.ini").assert_code(2).stderr;
    let elsewhere =
        "ansible-inventory -i hosts.ini --list | ssh -A root@web1 baton init MESH --inventory -";
    assert!(rejected.contains(elsewhere), "{rejected}");

    web1.put_file("/root/hosts.json", INVENTORY);
    let done =
        web1.shell("baton init acme --inventory hosts.json --limit web").assert_code(0).stdout;
    assert!(done.starts_with("web1: this server\n"), "{done}");
    assert!(done.contains("Recovery key"), "{done}");
    assert!(done.contains("frontend2: joined as a member\n"), "{done}");
    assert!(done.contains("all 2 servers reach each other\n"), "{done}");
    let settings = web2.shell("cat /etc/baton/node.toml").assert_code(0).stdout;
    assert_eq!(settings, "[groups.web.vars]\nport = \"8000\"\n");

    // As after a new server was added to the inventory.
    let done = web1.shell("baton init acme --inventory - <hosts.json").assert_code(0).stdout;
    assert!(done.contains("frontend2: was in the mesh already\n"), "{done}");
    assert!(done.contains("lb1: joined as a witness\n"), "{done}");
    assert!(done.contains("all 3 servers reach each other\nvoters: "), "{done}");
    assert!(done.contains("(any 1 may fail)\nnext: "), "{done}");
    let nodes = web1.shell("baton server list -o json").assert_code(0).stdout;
    let nodes: Vec<Value> = serde_json::from_str(&nodes).unwrap();
    let roles: Vec<_> =
        nodes.iter().map(|node| (&node["name"], &node["role"], &node["zone"])).collect();
    let expected = serde_json::json!([
        ["lb1", "witness", "rack-2"],
        ["web1", "member", "rack-1"],
        ["web2", "member", null]
    ]);
    assert_eq!(serde_json::to_value(roles).unwrap(), expected);
    web2.shell("dpkg --verify baton && dpkg --status baton").assert_code(0);

    let again = web1.shell(&format!("{INIT} -o json")).assert_code(0).stdout;
    let again: Value = serde_json::from_str(&again).unwrap();
    assert_eq!((&again["changed"], &again["members"]), (&serde_json::json!([]), &3.into()));

    let doctor = command(TROUBLESHOOTING, "baton doctor");
    let well = doctor.run(&lab).assert_code(0).stdout;
    assert_eq!(well, "all is well\n");

    web2.shell(CLOSE_PORT).assert_code(0);
    let closed = lb1.shell("baton doctor").assert_code(4).stdout;
    let [first, second] = [lb1, web1]
        .map(|server| format!("ufw allow proto tcp from {} to any port 7400", server.address));
    let expected = format!(
        "web2: lb1, web1 cannot connect to {}:7400 (no answer): a firewall blocks tcp/7400\n    \
                    on web2: {first}\n    on web2: {second}\n    or the same in another firewall\n",
        web2.address
    );
    assert_eq!(closed, expected);
    web2.shell("nft flush ruleset").assert_code(0);

    lb1.shell("systemctl stop baton").assert_code(0);
    let here = lb1.shell("baton doctor").assert_code(4).stdout;
    assert!(
        here.starts_with("this server: the daemon does not run\n    systemctl restart"),
        "{here}"
    );
    wait("the others notice", || {
        let found = doctor.run(&lab).assert_code(4).stdout;
        found.contains("lb1: the daemon does not run\n    on lb1: systemctl restart").then_some(())
    });
    lb1.shell("systemctl start baton").assert_code(0);
    wait("all is well again", || (web1.shell("baton doctor").code == 0).then_some(()));

    // While the founding server is down, admins can submit commands on another member, but not on
    // the balancer.
    web1.shell("systemctl stop baton").assert_code(0);
    let set_command = "baton group set web --min-healthy 2s";
    wait("another leader", || (web2.shell(set_command).code == 0).then_some(()));
    let rejected = lb1.shell(set_command).assert_code(2).stderr;
    assert!(rejected.contains("this server has no key"), "{rejected}");
}
