//! Data in containers: the `VOLUME`s of an image, and the paths of `persist`.

use baton_tests::lab::{Lab, LabServer};

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /
COPY www /www
WORKDIR /www
VOLUME /www/data
CMD ["/busybox", "httpd", "-f", "-p", "8000"]
"#;

/// Service whose image has a `VOLUME`, on one server.
pub(crate) struct VolumeShop<'a> {
    server: &'a LabServer,
    engine: &'a str,
}

impl<'a> VolumeShop<'a> {
    /// Creates a one-server mesh with the baton version that is installed on the server.
    pub(crate) fn init(server: &'a LabServer, engine: &'a str) -> Self {
        server.start_engine(engine, false);
        server.put_file(
            "/etc/baton/node.toml",
            format!("[groups.web.container]\nengine = '{engine}'\nnetwork = 'host'\n"),
        );
        server.put_file("/root/shop/Dockerfile", DOCKERFILE);
        server.put_file("/root/shop/baton.toml", "service = 'shop'\n[container]\n[run]\nstop_timeout = '1s'\n[ready]\nhttp = 'http://127.0.0.1:8000/'\n");
        server.output("mkdir -p shop/www/data && cp /bin/busybox shop && baton init acme");
        let create = format!("baton group create web --servers {} --port 8000", server.name);
        server.wait_for(&format!(
            "{create} && baton group set web --min-healthy 1s --allow-downtime"
        ));
        Self { server, engine }
    }

    /// Deploys an image that has its version in its page, and in a file of its volume. Returns all
    /// output.
    pub(crate) fn deploy(&self, version: &str) -> String {
        let engine = self.engine;
        self.server.output(&format!("cd shop && echo {version} | tee www/index.html >www/data/theme && {engine} build -q --network host -t shop:{version} ."));
        self.server.output(&format!("baton deploy shop --image shop:{version} 2>&1"))
    }

    pub(crate) fn write_marker(&self, path: &str) {
        let script = format!(
            "/busybox mkdir -p {0} && echo kept >{0}/file && /busybox chown 123 {0}/file",
            format_args!("/www/{path}")
        );
        self.server.output(&format!("{} exec baton-web /busybox sh -c '{script}'", self.engine));
    }

    /// Gives the container a database whose only row is still in the WAL.
    pub(crate) fn insert_row(&self, path: &str, row: &str) {
        let script = format!(
            "import os, sqlite3\nbase = sqlite3.connect('new.db', isolation_level=None)\n\
             base.executescript(\"pragma journal_mode = wal; create table notes (text); insert into notes values ('{row}')\")\nos._exit(0)"
        );
        self.server.put_file("/root/insert.py", script);
        let write = |ending| {
            format!(
                "{} exec -i baton-web /busybox sh -c '/busybox mkdir -p $(/busybox dirname {path}); /busybox cat >{path}{ending}' <new.db{ending}",
                self.engine
            )
        };
        self.server.output(&format!(
            "rm -f new.db* && python3 insert.py && {} && {}",
            write(""),
            write("-wal")
        ));
    }

    /// Returns the first row of the last database file on the server that matches `pattern`.
    fn row_in(&self, pattern: &str) -> String {
        let script = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[-1]).execute('select * from notes').fetchone())";
        self.server.output(&format!("python3 -c \"{script}\" {pattern}"))
    }

    pub(crate) fn rescued_row(&self, path: &str) -> String {
        self.row_in(&format!("/var/lib/baton-rescued/web/*{path}"))
    }

    #[track_caller]
    pub(crate) fn assert_version_and_markers(&self, version: &str, paths: &[&str]) {
        assert_eq!(self.server.output("curl -sf localhost:8000"), version);
        for path in paths {
            assert_eq!(self.server.output(&format!("curl -sf localhost:8000/{path}/file")), "kept");
            assert_eq!(
                self.server.output(&format!(
                    "{} exec baton-web /busybox stat -c %u /www/{path}/file",
                    self.engine
                )),
                "123"
            );
        }
    }
}

fn data_outlives_deployments(engine: &str) {
    let Some(lab) = Lab::start(["web1"]) else { return };
    lab.install_baton();
    let (web, shop) = (&lab["web1"], VolumeShop::init(&lab["web1"], engine));
    shop.deploy("v1");
    shop.write_marker("data");
    shop.write_marker("uploads");
    assert!(
        web.output("baton group set web --persist uploads,shop.db 2>&1")
            .contains("shop.db counts as a file")
    );
    web.shell("baton run -- /busybox ls /www/uploads").assert_code(1);

    let output = shop.deploy("v2");
    shop.assert_version_and_markers("v2", &["data", "uploads"]);
    for expected in [
        "hides files that this image has changed: /www/data/theme",
        "each start loses /www/shop.db",
        "/www/uploads is now in the volume",
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert_eq!(web.output("baton run -- /busybox cat /www/uploads/file"), "kept");
    web.output("baton rollback");
    shop.assert_version_and_markers("v1", &["data", "uploads"]);
    let data =
        web.output("curl -s --unix-socket /var/lib/baton/baton.sock localhost/v1/nodes/web1/data");
    assert_eq!(data.matches("the volume baton-web__www-").count(), 2, "{data}");

    // Restarting the old image would delete data that only the new image declares as a volume.
    shop.write_marker("store");
    web.output(
        "echo 'VOLUME /www/store' >>shop/Dockerfile && mkdir tasks && cp shop/baton.toml tasks",
    );
    web.output(r#"printf '[[task]]\nname = "migrate"\ncommand = ["/busybox", "true"]\n' >>tasks/baton.toml"#);
    web.output(&format!("{engine} build -q --network host -t shop:v3 shop"));
    let stopped = web.shell("baton deploy tasks --image shop:v3 2>&1").assert_code(4).stdout;
    assert!(stopped.contains("once without its tasks"), "{stopped}");
    shop.deploy("v4");
    shop.assert_version_and_markers("v4", &["data", "uploads", "store"]);
}

#[test]
fn docker_container_data_outlives_deployments() {
    data_outlives_deployments("docker");
}

#[test]
fn podman_container_data_outlives_deployments() {
    data_outlives_deployments("podman");
}

fn check_database_outside_volumes_is_rescued(engine: &str, has_overlay: bool) {
    let Some(lab) = Lab::start(["web1"]) else { return };
    lab.install_baton();
    let (web, shop) = (&lab["web1"], VolumeShop::init(&lab["web1"], engine));
    if !has_overlay {
        web.use_vfs(engine);
    }
    shop.deploy("v1");
    if engine == "docker" {
        assert!(
            web.output("docker inspect -f '{{.HostConfig.LogConfig}}' baton-web")
                .contains("max-size:10m")
        );
    }
    shop.insert_row("/www/orders", "beside the code");
    shop.insert_row("/www/store/shop.db", "in its own directory");
    shop.insert_row("/www/data/kept.db", "in a volume");
    for command in [
        "baton deploy shop --image shop:v1 --version v1b",
        "baton restart",
        "printf 1 | baton env set A",
    ] {
        let output = web.shell(command).assert_code(2).stderr;
        assert!(
            output.contains("--persist store\n")
                && output.contains("To keep /www/orders, move it")
                && !output.contains("kept.db"),
            "{output}"
        );
    }
    web.output("baton group set web --persist store --disposable /www/orders");
    shop.deploy("v2");
    assert_eq!(web.output("find /var/lib/baton-rescued -perm /077 -o ! -user root"), "");
    assert_eq!(shop.rescued_row("/www/orders"), "beside the code");
    web.output("curl -sf -O localhost:8000/store/shop.db -O localhost:8000/store/shop.db-wal");
    assert_eq!(shop.row_in("shop.db"), "in its own directory");

    let upload = "/busybox mkdir -p /www/uploads/2030 /www/cache && echo photo | /busybox tee /www/uploads/2030/cat.jpg /www/cache/page";
    web.output(&format!("{engine} exec baton-web /busybox sh -c '{upload}'"));
    let output = web.shell("baton restart").assert_code(2).stderr;
    assert!(output.contains("--persist uploads\n") && !output.contains("cache"), "{output}");

    shop.insert_row("/www/other.db", "before the rollback");
    web.output("baton rollback");
    assert_eq!(
        web.output("cat /var/lib/baton-rescued/web/*/www/uploads/2030/cat.jpg").trim(),
        "photo"
    );
    assert_eq!(shop.rescued_row("/www/other.db"), "before the rollback");

    shop.insert_row("/www/last.db", "before the crash");
    web.output(&format!("{engine} kill baton-web"));
    web.wait_for("curl -sf localhost:8000 && ! curl -sf localhost:8000/last.db");
    assert_eq!(shop.rescued_row("/www/last.db"), "before the crash");
    assert!(web.output("baton group show").contains("on web1: /var/lib/baton-rescued/web"));

    // If there is no space to copy one database, baton keeps the container itself, and still copies
    // the other database.
    shop.insert_row("/www/large.db", "too large");
    shop.insert_row("/www/small.db", "small enough");
    web.output(&format!("{engine} exec baton-web /busybox truncate -s 1M /www/large.db"));
    web.output(
        "mount -t tmpfs -o size=256k none /var/lib/baton-rescued && systemctl restart baton-web",
    );
    web.wait_for("curl -sf localhost:8000");
    web.output(&format!("{engine} cp baton-web-unsaved:/www saved"));
    assert_eq!(shop.row_in("saved/large.db"), "too large");
    assert_eq!(shop.rescued_row("/www/small.db"), "small enough");
}

#[test]
fn adopted_container_database_is_rescued_when_the_second_slot_takes_over() {
    let Some(lab) = Lab::start(["web1", "lb1"]) else { return };
    lab.install_baton();
    let web = &lab["web1"];
    let shop = VolumeShop { server: web, engine: "docker" };
    web.start_engine("docker", true);
    web.put_file("/root/shop/Dockerfile", DOCKERFILE);
    web.output("mkdir -p shop/www/data && cp /bin/busybox shop && echo v1 >shop/www/index.html");
    web.output("docker build -q -t shop:v1 shop && docker run -d --name baton-web --restart always --stop-timeout 1 -p 8000:8000 shop:v1");
    shop.insert_row("/www/orders", "before the adoption");
    lab.form_mesh();
    web.output("baton adopt --container baton-web -g web");
    web.output("sed -i 's/8000:8000/${port}:8000/' /etc/baton/node.toml && baton config set groups.web.second_port 8001");
    web.output("baton group set web --min-healthy 1s --disposable /www/orders");
    lab.start_balancer();
    web.put_file("/root/shop/baton.toml", "service = 'baton-web'\n[container]\n[run]\nstop_timeout = '1s'\n[ready]\nhttp = 'http://127.0.0.1:${port}/'\n");
    shop.deploy("v2");
    assert_eq!(web.output("curl -sf lb1"), "v2");
    web.wait_for("! docker inspect baton-web");
    assert_eq!(shop.rescued_row("/www/orders"), "before the adoption");
}

#[test]
fn docker_database_outside_volumes_is_not_lost() {
    [false, true]
        .into_iter()
        .for_each(|has_overlay| check_database_outside_volumes_is_rescued("docker", has_overlay));
}

#[test]
fn podman_database_outside_volumes_is_not_lost() {
    [false, true]
        .into_iter()
        .for_each(|has_overlay| check_database_outside_volumes_is_rescued("podman", has_overlay));
}
