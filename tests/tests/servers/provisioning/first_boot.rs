//! The first login to a new server, which is slow to reach and busy with its updates.

use baton_tests::lab::laptop::LAPTOP;

use super::start_bare_servers;
use crate::groups::run_on_laptop;

/// Holds dpkg's lock until `/tmp/go` exists. The numbers are `F_WRLCK` and `F_SETLK`.
const HOLD_LOCK: &str = r#"open LOCK, ">/var/lib/dpkg/lock-frontend" or die;
fcntl LOCK, 6, $_ = pack "sx30", 1 or die;
open BUSY, ">/root/busy";
sleep 1 until -e "/tmp/go";
"#;

/// The first connection takes longer than baton's own default allows.
const SLOW_PROXY: &str = "Host web1
  ConnectTimeout 120
  ProxyCommand bash -c 'mkdir ~/slow && sleep 12; exec 3<>/dev/tcp/%h/%p; cat <&3 & exec cat >&3' 2>/dev/null
";

#[test]
fn init_follows_the_ssh_configuration_and_waits_for_dpkg() {
    let Some(lab) = start_bare_servers(&["web1"], "web1") else { return };
    let web1 = &lab["web1"];
    web1.put_file("/root/hold.pl", HOLD_LOCK);
    web1.output("systemd-run -p RuntimeMaxSec=600 perl /root/hold.pl");
    web1.wait_for("test -e /root/busy");
    lab[LAPTOP].put_in_project("ssh-config", SLOW_PROXY);

    let output = run_on_laptop(
        &lab,
        "mv ssh-config ~/.ssh/config && chmod 600 ~/.ssh/config && baton init acme --with dev@web1 2>&1 |
         while read -r line; do
           echo \"$line\"
           case $line in 'web1: waits for apt'*) ssh -n dev@web1 touch /tmp/go ;; esac
         done; baton status",
        0,
    );
    assert_eq!(output.matches("web1: waits for apt: Could not get lock").count(), 1, "{output}");
}
