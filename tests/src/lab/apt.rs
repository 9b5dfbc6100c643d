//! Debian mirror inside a lab, with only the packages that a test needs. This host downloads them
//! once, from its configured apt sources.

use std::process::Command;

use super::debian::{self, LabImage};
use super::downloads::cached;
use super::{Lab, LabServer};
use crate::binaries::run;

/// Script that downloads what a bare server would need to install each argument, and writes the
/// index. `$0` is the root directory of such a server.
const FETCH: &str = r#"mkdir -p lists/partial
printf %s "$SOURCES" >lists.list
apt="apt-get -qqy -o Dir::State::status=$0/var/lib/dpkg/status -o Dir::State=$PWD -o Dir::Cache=$PWD -o Dir::Cache::archives=$PWD
  -o Dir::Etc::sourcelist=$PWD/lists.list -o Dir::Etc::sourceparts=- -o APT::Sandbox::User=root -o Debug::NoLocking=1"
$apt update
for packages; do $apt install --download-only --install-recommends $packages; done
rm -rf lists* partial lock *.bin
dpkg-scanpackages . >Packages"#;

impl Lab {
    /// Serves a mirror from `host`, and makes it the only apt source of all machines. Each entry of
    /// `installations` holds the arguments of one `apt-get install` that must work.
    #[track_caller]
    pub fn start_apt_mirror(&self, host: &LabServer, installations: &[&str]) {
        let bare = debian::root(LabImage::Bare).unwrap();
        // baton's package recommends this.
        let installations = &[installations, &["nftables"]].concat();
        // A system that was built anew may need newer packages.
        let built_at = bare.metadata().unwrap().modified().unwrap();
        let files = cached("apt", (&bare, built_at, installations), |directory| {
            let sources = debian::sources(&debian::codename().unwrap()).unwrap();
            run(Command::new("sh")
                .args(["-ec", FETCH])
                .arg(&bare)
                .args(installations)
                .env("SOURCES", sources)
                .current_dir(directory))
            .assert_code(0);
        });
        host.copy_files(&files, "/srv/debian");
        host.output(
            "systemd-run --unit=mirror python3 -m http.server --directory /srv/debian 3142",
        );
        host.wait_for("curl -sfI localhost:3142/Packages");
        for server in self.servers() {
            server.output("rm -f /etc/apt/sources.list.d/*");
            server.put_file(
                "/etc/apt/sources.list",
                format!("deb [trusted=yes] http://{}:3142/ ./\n", host.name),
            );
        }
    }
}
