//! Environment files as admins write them, and mistakes that baton rejects before it stops the
//! service.

use baton_tests::lab::LabServer;

use super::{allow_quick_restarts, deploy, start_mesh};

const SETTINGS: &str =
    "env_file = '/etc/shop.env'\nenv_command = ['echo', 'export LEASE=s3cr3t-lease']\n";

const VARIABLES: &str = "\u{feff}FIRST=s3cr3t-1\r\nexport TOKEN='s3cr3t 2'\nSCRIPT=\"a\nexport B=b\"\n\
                         PASSWORD=s3\\cr3t\nspring.profiles.active=s3cr3t-3\n";

const RELEASE: &str = "service = 'shop'\n[ready]\ntcp = '${port}'\n[[task]]\nname = 'check'\ncommand = ['sh', '-c', 'printenv TOKEN >/dev/null']\n[run]\ncommand = ['python3', '-m', 'http.server', '${port}']\n";

const MAIN_PID: &str = "systemctl show --value --property MainPID baton-web";

fn environment(server: &LabServer) -> String {
    server.output(&format!("tr '\\0' '|' </proc/$({MAIN_PID})/environ"))
}

#[test]
fn variables_reach_the_service_or_are_reported_and_mistakes_do_not_stop_it() {
    let Some(lab) = start_mesh(&["web1"], SETTINGS) else { return };
    let server = &lab["web1"];
    allow_quick_restarts(server);
    server.put_file("/etc/shop.env", VARIABLES);
    server.put_file("/root/build/baton.toml", [b"# Gr\xf6\xdfe\n", RELEASE.as_bytes()].concat());
    let output = deploy(server, "v1", 0);
    let lasting =
        ["line 5 (PASSWORD) has a backslash", "line 6 (spring.profiles.active) is dropped"];
    assert!(
        output.contains("on web1: /etc/shop.env, line 1 (FIRST), line 2 (TOKEN): each begins with"),
        "{output}"
    );
    let planned = server.output("baton plan ./build -g web 2>&1");
    assert!(!planned.contains("TOKEN"), "{planned}");
    for output in [output, planned, server.shell("baton doctor").assert_code(4).stdout] {
        assert!(lasting.iter().all(|it| output.contains(it)) && !output.contains("s3"), "{output}");
    }
    assert_eq!(server.output("baton run -g web -- printenv TOKEN LEASE"), "s3cr3t 2\ns3cr3t-lease");
    server.shell("journalctl | grep -E 's3cr3t( 2|-lease)'").assert_code(1);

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

    let process = server.output(MAIN_PID);
    let rejected = |version: &str, release: &str, expected: &str| {
        server.put_file("/root/build/baton.toml", release);
        let output = deploy(server, version, 2);
        assert!(output.contains(expected), "{output}");
    };
    rejected(
        "v2",
        &format!("{RELEASE}env = {{ 'server.port' = 1 }}"),
        "would drop the variable server.port",
    );
    rejected("v3", &RELEASE.replace("'python3', '-m',", "'python3 -m',"), "its own quotes");
    server.output("printf '#!/bin/sh\\r\\nsleep 99\\r\\n' >build/start && chmod +x build/start");
    rejected("v4", &RELEASE.replace("python3", "./start"), "line ends of Windows");
    server.put_file("/etc/shop.env", b"A=1\nNAME=M\xfcller\n");
    rejected("v5", RELEASE, "line 2 (NAME) is not in UTF-8");
    assert!(server.shell("baton restart -g web").assert_code(2).stderr.contains("line 2 (NAME)"));
    assert_eq!(server.output(MAIN_PID), process);
}

#[test]
fn adopted_unit_gets_exported_variables_only_after_baton_restart() {
    let Some(lab) = start_mesh(&["web1"], "") else { return };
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

    let output = server.output("baton restart -g web 2>&1");
    assert!(output.contains("line 2 (EXPORTED) begins with `export`"), "{output}");
    assert_eq!(server.output("cat /run/seen"), "1 2");
    let again = "systemctl stop baton && sed -i s/2/3/ /etc/shop.env && systemctl restart shop && cat /run/seen";
    assert_eq!(server.output(again), "1 3");
}
