//! Updates of a server's packages, by `baton guard --upgrade`.

use baton_tests::lab::LabImage;

use crate::groups::{run_on_laptop, start_with_laptop};

/// Makes the versions 1 and 2 of a package whose configuration file changes. Installs the first,
/// and offers the second.
const PACKAGES: &str = r#"set -e
mkdir -p /srv/repository /root/demo/DEBIAN /root/demo/etc && cd /root
echo /etc/demo.conf >demo/DEBIAN/conffiles
for version in 1 2; do
  printf 'Package: demo\nVersion: %s\nArchitecture: all\nMaintainer: Ann <ann@shop.example>\nDescription: Demo\n' $version >demo/DEBIAN/control
  echo "default $version" >demo/etc/demo.conf
  dpkg-deb --build demo /srv/repository/demo$version.deb
done
cd /srv/repository && dpkg -i demo1.deb && echo edited >/etc/demo.conf
{ cat /root/demo/DEBIAN/control; echo "Filename: ./demo2.deb"; echo "Size: $(stat -c %s demo2.deb)"; echo "SHA256: $(sha256sum demo2.deb | cut -c -64)"; } >Packages
rm -f /etc/apt/sources.list.d/*
echo 'deb [trusted=yes] file:/srv/repository ./' >/etc/apt/sources.list"#;

/// Holds dpkg's lock until baton has run into it.
const HOLD_LOCK: &str = r#"import fcntl, os, time
lock = open("/var/lib/dpkg/lock-frontend", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
open("/root/busy", "w")
while os.system("grep -qs 'Could not get lock' /var/log/baton-apt.log"):
    time.sleep(0.2)
"#;

#[test]
fn packages_are_updated_despite_an_edited_file_and_a_held_lock() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    let servers = [&lab["web1"], &lab["web2"]];
    lab["laptop"].put_in_project(
        "baton.toml",
        "service = 'shop'\nrun.command = ['python3', '-m', 'http.server', '${port}']\nready.http = 'http://127.0.0.1:${port}/'\n",
    );
    run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 && baton group set web --min-healthy 1s && baton deploy",
        0,
    );
    for server in servers {
        server.output(PACKAGES);
    }
    servers[0].put_file("/root/hold.py", HOLD_LOCK);
    servers[0].output("systemd-run -p RuntimeMaxSec=600 python3 /root/hold.py");
    servers[0].wait_for("test -e /root/busy");

    let output = run_on_laptop(&lab, "baton guard --all -g web --upgrade", 0);
    assert!(
        output.contains("waits for apt")
            && output.contains("web2: 1 upgraded")
            && output.contains("done: 2 of 2"),
        "{output}"
    );
    for server in servers {
        assert_eq!(
            server.output("dpkg --audit; dpkg-query -Wf '${Version} ' demo; cat /etc/demo.conf"),
            "2 edited"
        );
    }
}
