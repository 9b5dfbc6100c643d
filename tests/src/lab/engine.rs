//! Sets up Docker or podman on lab servers, and builds a test image with BusyBox's web server.

use super::LabServer;

/// Image whose last layer has the files of the service.
const DOCKERFILE: &str =
    "FROM scratch\nWORKDIR /www\nCMD [\"./serve\"]\nCOPY bin /bin\nCOPY www /www\n";

/// Scripts in the image. They set traps, because the first process of a container gets only the
/// signals that it handles.
const SCRIPTS: [(&str, &str); 3] = [
    ("serve", "trap exit TERM; httpd -f -p ${PORT:-80} & wait"),
    ("jobs", JOBS),
    (
        "cgi-bin/index.cgi",
        "sleep ${QUERY_STRING:-0.1}; printf 'Content-Length: 2\\r\\n\\r\\n'; cat ../VERSION",
    ),
];

/// Worker that logs its start and its signal to `$LOG`. In version `xx`, it fails. It waits a
/// second first, because journald cannot attribute the output of a process that has already exited.
const JOBS: &str = "v=$(cat VERSION); [ $v != xx ] || { echo no queue; sleep 1; exit 1; }
trap 'echo quit $v >>$LOG; exit' QUIT; echo start $v >>$LOG; while :; do sleep 0.2; done";

impl LabServer {
    /// Sets up `docker` or `podman`. Without a bridge, containers need the network of the server.
    #[track_caller]
    pub fn start_engine(&self, engine: &str, has_bridge: bool) {
        if engine == "podman" {
            self.put_file(
                "/etc/containers/containers.conf",
                "[containers]\npids_limit = 0\n[engine]\nruntime = 'runc'\n",
            );
            let storage = "[storage]\ndriver = 'overlay'\nrunroot = '/run/containers/storage'\ngraphroot = '/var/lib/containers/storage'\n";
            self.put_file("/etc/containers/storage.conf", storage);
            self.shell("rm -rf /etc/cni/net.d/*").assert_code(0);
            return;
        }
        let network = if has_bridge { "" } else { r#", "iptables": false, "bridge": "none""# };
        self.put_file(
            "/etc/docker/daemon.json",
            format!(r#"{{ "storage-driver": "overlay2"{network} }}"#),
        );
        // Tests kill the engine more often than its unit allows.
        self.put_file(
            "/etc/systemd/system/docker.service.d/lab.conf",
            "[Unit]\nStartLimitIntervalSec=0\n",
        );
        self.shell("systemctl daemon-reload && systemctl start docker").assert_code(0);
    }

    /// Switches an engine without images to the `vfs` storage driver, which copies whole layers.
    /// Engines use it on file systems that do not support overlays.
    #[track_caller]
    pub fn use_vfs(&self, engine: &str) {
        self.output(match engine {
            "podman" => "rm -rf /run/containers /run/libpod && mount -t tmpfs none /var/lib/containers && sed -i s/overlay/vfs/ /etc/containers/storage.conf",
            _ => "systemctl stop docker && mount -t tmpfs none /var/lib/docker && sed -i s/overlay2/vfs/ /etc/docker/daemon.json && systemctl start docker",
        });
    }

    /// Writes the sources of an image to `/root/shop`. Its service answers with its version of two
    /// characters.
    #[track_caller]
    pub fn put_image_sources(&self, version: &str) {
        self.put_file("/root/shop/Dockerfile", DOCKERFILE);
        self.put_file("/root/shop/www/VERSION", version);
        for (name, script) in SCRIPTS {
            self.put_file(&format!("/root/shop/www/{name}"), format!("#!/bin/sh\n{script}\n"));
        }
        let links = "for name in sh httpd sleep cat ls; do ln -sf busybox bin/$name; done";
        self.shell(&format!(
            "cd shop && chmod -R +x www && mkdir -p bin && cp -p /bin/busybox bin && {links}"
        ))
        .assert_code(0);
    }

    /// Builds the image `shop:VERSION`.
    #[track_caller]
    pub fn build_image(&self, engine: &str, version: &str) {
        self.put_image_sources(version);
        self.shell(&format!("{engine} build --quiet --network host --tag shop:{version} shop"))
            .assert_code(0);
    }
}
