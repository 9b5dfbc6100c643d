//! Files of variables as people write them, and mistakes that are refused before the service stops.

use baton_tests::lab::Server;

use super::{allow_quick_restarts, deploy, mesh_of};

const SETTINGS: &str =
    "env_file = '/etc/shop.env'\nenv_command = ['echo', 'export LEASE=s3cr3t-lease']\n";

const VARIABLES: &str = "\u{feff}FIRST=s3cr3t-1\r\nexport TOKEN='s3cr3t 2'\nSCRIPT=\"a\nexport B=b\"\n\
                         PASSWORD=s3\\cr3t\nspring.profiles.active=s3cr3t-3\n";

const RELEASE: &str = "service = 'shop'\n[ready]\ntcp = '${port}'\n[[task]]\nname = 'check'\ncommand = ['sh', '-c', 'printenv TOKEN >/dev/null']\n[run]\ncommand = ['python3', '-m', 'http.server', '${port}']\n";

const PROCESS: &str = "systemctl show --value --property MainPID baton-web";

fn environment(server: &Server) -> String {
    server.output(&format!("tr '\\0' '|' </proc/$({PROCESS})/environ"))
}

#[test]
fn variables_arrive_or_are_named_and_mistakes_stop_nothing() {
    let Some(lab) = mesh_of(&["web1"], SETTINGS) else { return };
    let server = &lab["web1"];
    allow_quick_restarts(server);
    server.put_file("/etc/shop.env", VARIABLES);
    server.put_file("/root/build/baton.toml", [b"# Gr\xf6\xdfe\n", RELEASE.as_bytes()].concat());
    let said = deploy(server, "v1", 0);
    let lasting =
        ["line 5 (PASSWORD) has a backslash", "line 6 (spring.profiles.active) is dropped"];
    assert!(
        said.contains("on web1: /etc/shop.env, line 1 (FIRST), line 2 (TOKEN): each begins with"),
        "{said}"
    );
    let planned = server.output("baton plan ./build -g web 2>&1");
    assert!(!planned.contains("TOKEN"), "{planned}");
    for said in [said, planned, server.shell("baton doctor").code(4).stdout] {
        assert!(lasting.iter().all(|it| said.contains(it)) && !said.contains("s3"), "{said}");
    }
    assert_eq!(server.output("baton run -g web -- printenv TOKEN LEASE"), "s3cr3t 2\ns3cr3t-lease");
    server.shell("journalctl | grep -E 's3cr3t( 2|-lease)'").code(1);

    server.output("systemctl stop baton && systemctl restart baton-web");
    let got = environment(server);
    for variable in [
        "FIRST=s3cr3t-1|",
        "TOKEN=s3cr3t 2|",
        "SCRIPT=a\nexport B=b|",
        "PASSWORD=s3cr3t|",
        "LEASE=s3cr3t-lease|",
    ] {
        assert!(got.contains(variable), "{variable}: {got}");
    }
    server.output("systemctl start baton");
    allow_quick_restarts(server);

    let process = server.output(PROCESS);
    let refused = |version: &str, release: &str, words: &str| {
        server.put_file("/root/build/baton.toml", release);
        let said = deploy(server, version, 2);
        assert!(said.contains(words), "{said}");
    };
    refused(
        "v2",
        &format!("{RELEASE}env = {{ 'server.port' = 1 }}"),
        "would drop the variable server.port",
    );
    refused("v3", &RELEASE.replace("'python3', '-m',", "'python3 -m',"), "its own quotes");
    server.output("printf '#!/bin/sh\\r\\nsleep 99\\r\\n' >build/start && chmod +x build/start");
    refused("v4", &RELEASE.replace("python3", "./start"), "line ends of Windows");
    server.put_file("/etc/shop.env", b"A=1\nNAME=M\xfcller\n");
    refused("v5", RELEASE, "line 2 (NAME) is not in UTF-8");
    assert!(server.shell("baton restart -g web").code(2).stderr.contains("line 2 (NAME)"));
    assert_eq!(server.output(PROCESS), process);
}

#[test]
fn an_adopted_unit_gets_exported_variables_only_from_an_ordered_restart_on() {
    let Some(lab) = mesh_of(&["web1"], "") else { return };
    let server = &lab["web1"];
    server.put_file("/srv/shop/index.html", "shop");
    server.put_file("/etc/shop.env", "PLAIN=1\nexport EXPORTED=2\n");
    let unit = "[Service]\nWorkingDirectory=/srv/shop\nExecStartPre=/bin/sh -c 'echo $PLAIN $EXPORTED >/run/seen'\n\
                ExecStart=/usr/bin/python3 -m http.server 8000\n";
    server.put_file("/etc/systemd/system/shop.service", unit);
    server.output("systemctl start shop");
    server.wait_for("curl --silent --fail localhost:8000");
    server.output("baton adopt shop.service -g web");
    server.output(r#"sed -i '/^\[groups.web\]/a env_file = "/etc/shop.env"' /etc/baton/node.toml && systemctl restart baton"#);
    allow_quick_restarts(server);
    server.wait_for("systemctl show --property EnvironmentFiles shop | grep shop.env");
    assert_eq!(server.output("systemctl restart shop && cat /run/seen"), "1");

    let said = server.output("baton restart -g web 2>&1");
    assert!(said.contains("line 2 (EXPORTED) begins with `export`"), "{said}");
    assert_eq!(server.output("cat /run/seen"), "1 2");
    let again = "systemctl stop baton && sed -i s/2/3/ /etc/shop.env && systemctl restart shop && cat /run/seen";
    assert_eq!(server.output(again), "1 3");
}
