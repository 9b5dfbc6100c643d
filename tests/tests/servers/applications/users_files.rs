//! baton runs as root in directories that other users control. These tests cover symlinks, mounts,
//! a full disk, and changes to `node.toml`.

use baton_tests::lab::LabServer;

use super::{allow_quick_restarts, deploy, start_mesh};

const FILES_RELEASE: &str = "service = 'shop'\n[files]\n[ready]\ncommand = ['sh', '-c', '! grep bad VERSION']\ndeadline = '2s'\n";

const PROCESS_RELEASE: &str = r#"
service = "shop"
[run]
command = ["python3", "-m", "http.server", "${port}"]
[ready]
http = "http://127.0.0.1:8000/VERSION"
"#;

const SCHEMA: &str = include_str!("../../../../docs/reference/node-toml.schema.json");

const CONVERTED: &str = r#"{"user": "www-data", "show_release": false, "workers": {}, "service": {
    "unit": "other.service", "was_enabled": true, "command": ["sleep", "600"], "env": {},
    "stop_signal": 15, "stop_seconds": 5, "lines": ["LimitNOFILE=4096"]}}"#;

/// Changes to a group that has only its port set. Together they cover every key of the schema.
const CHANGES: [&str; 23] = [
    "directory = '/srv/shop'",
    "directory = '/srv/shop'\nactivate = 'true'",
    "directory = '/srv/shop'\ncheck = 'true'",
    "directory = '/srv/shop'\nowner = 'www-data'",
    "directory = '/srv/shop'\npersist = ['uploads', 'db.sqlite3']",
    "user = 'www-data'",
    "group_env = false",
    "env_file = '/etc/hostname'",
    "env_command = ['true']",
    "credentials = { key = '/etc/hostname' }",
    "hooks = { before_drain = ['true'] }",
    "port_owner = 'nginx'",
    "converted = '/etc/baton/web.converted.json'",
    "site = 'static'",
    "reload = ['ssh.service']",
    "container = { engine = 'docker' }",
    "vars = { port = '8001' }",
    "second_port = 8001",
    "second_port = 8001\nsocket = true",
    "unit = 'other.service'\ndirectory = '/srv/other'",
    "units = ['other.service', 'worker.service']\ndirectory = '/srv/other'",
    "unit = 'other.service'\ndirectory = '/srv/other'\ntogether = ['worker.service']",
    "unit = 'other.service'\ndirectory = '/srv/other'\nshow_release = true",
];

/// Returns the keys of a group's table in the schema. That table is recognized by its key
/// `second_port`.
fn group_keys(schema: &serde_json::Value) -> Option<Vec<String>> {
    let fields = schema.as_object()?;
    match fields.contains_key("second_port") {
        true => Some(fields.keys().cloned().collect()),
        false => fields.values().find_map(group_keys),
    }
}

/// Restarts the daemon with these settings, and waits until it has polled the service.
fn configure(server: &LabServer, settings: &str) {
    let port = if settings.contains("vars") { "" } else { "vars = { port = '8000' }" };
    server.put_file("/etc/baton/node.toml", format!("[groups.web]\n{port}\n{settings}\n"));
    server.output("systemctl reset-failed baton && systemctl restart baton");
    server.wait_for("baton rollout show -g web -o json | grep '\"condition\":\"' | grep -v -e silent -e 'not looked'");
}

#[test]
fn no_change_of_node_toml_restarts_a_service_without_a_permit() {
    for key in group_keys(&serde_json::from_str(SCHEMA).unwrap()).unwrap() {
        assert!(
            CHANGES
                .iter()
                .any(|change| change.lines().any(|line| line.starts_with(&format!("{key} =")))),
            "{key}"
        );
    }
    let Some(lab) = start_mesh(&["web1"], "") else { return };
    let web = &lab["web1"];
    allow_quick_restarts(web);
    web.put_file("/root/build/baton.toml", PROCESS_RELEASE);
    deploy(web, "v1", 0);
    let process = || {
        web.output("systemctl show --value --property MainPID baton-web && curl -sf localhost:8000/VERSION")
    };
    let before = process();
    web.put_file("/etc/baton/web.converted.json", CONVERTED);
    for change in CHANGES {
        configure(web, change);
        // An unwanted restart would follow the first poll immediately.
        std::thread::sleep(std::time::Duration::from_secs(1));
        assert_eq!(process(), before, "{change}");
    }

    configure(web, CHANGES[0]);
    web.wait_for("baton status | grep -w directory");
    web.output("baton restart -g web && grep v1 /srv/shop/VERSION");
    let before = process();
    for change in ["directory = '/srv/store'", ""] {
        configure(web, change);
        web.wait_for("baton status | grep -w directory");
        assert_eq!(process(), before, "{change}");
    }
}

#[test]
fn site_owner_cannot_redirect_root_with_a_symlink() {
    let settings =
        "directory = '/home/shop/site'\nuser = 'shop'\npersist = ['uploads', 'db.sqlite3']\n";
    let Some(lab) = start_mesh(&["web1"], settings) else { return };
    let web = &lab["web1"];
    web.output("useradd --create-home shop && mkdir -p /srv/other /home/shop/site/photos && touch /home/shop/site/photos/cat.jpg");
    allow_quick_restarts(web);
    web.put_file("/root/build/baton.toml", FILES_RELEASE);
    web.output("baton group set web --intended dropped-files:/home/shop/site");
    let output = deploy(web, "v1", 0);
    assert!(output.contains("backups follow: they need /home/shop/site.baton-data"), "{output}");

    web.output(
        "chown root:www-data /home/shop/site && chmod 750 /home/shop/site && chmod 755 /home/shop",
    );
    web.wait_for("! sudo -u nobody ls /home/shop/site.baton-data/files/uploads");
    deploy(web, "v2", 0);
    assert_eq!(web.output("stat -Lc '%a %G' /home/shop/site"), "750 www-data");

    web.output("sudo -u shop ln -sfn /srv/other /home/shop/site");
    web.wait_for("baton rollout show -g web | grep \"replaced baton's link\"");
    assert_eq!(web.output("stat -c '%a %U %G' /srv/other; ls -A /srv/other"), "755 root root");
}

#[test]
fn a_service_with_a_database_cannot_choose_what_is_mounted_for_it() {
    let Some(lab) =
        start_mesh(&["web1"], "directory = '/srv/shop'\npersist = ['media', 'db.sqlite3']\n")
    else {
        return;
    };
    let web = &lab["web1"];
    web.output("install -d -m 700 /srv/closed && mkdir /srv/closed/inner && echo secret >/srv/closed/inner/key");
    allow_quick_restarts(web);
    web.put_file("/root/build/baton.toml", PROCESS_RELEASE);
    deploy(web, "v1", 0);
    let write = "import sqlite3; sqlite3.connect('db.sqlite3').execute('create table visits (at)')";
    web.output(&format!("baton run -g web -- python3 -c \"{write}\""));
    for path in ["/run/baton-data", "/srv/shop", "/srv/shop/db.sqlite3.d/.."] {
        let swap = format!("cd {path} && mv media old && ln -s /srv/closed/inner media");
        assert_ne!(web.shell(&format!("baton run -g web -- sh -c '{swap}'")).code, 0);
    }
    web.output(
        "! sudo -u baton-web mv /srv/shop/media /srv/shop/old && systemctl restart baton-web",
    );
    web.wait_for("curl -sf localhost:8000/VERSION");
    web.output("! curl -sf localhost:8000/media/key && ! ls /var/lib/baton/releases/shop/*/tree/{media,db.sqlite3}");
    assert_eq!(web.output("stat -c '%a %U %G' /srv/shop"), "755 root root");

    // baton recreates its views of the releases if they are deleted.
    web.output("rm -rf /srv/.shop.baton");
    deploy(web, "v2", 0);
    web.output("grep v2 /srv/shop/VERSION && grep visits /srv/shop/db.sqlite3");
}

#[test]
fn rollback_finishes_on_a_full_disk_and_no_switch_hides_a_mount() {
    let Some(lab) = start_mesh(&["web1"], "directory = '/srv/small/shop'\n") else { return };
    let web = &lab["web1"];
    web.output(
        "mkdir -p /srv/small build/uploads && mount -t tmpfs -o size=20M,mode=755 small /srv/small",
    );
    allow_quick_restarts(web);
    web.put_file("/root/build/baton.toml", FILES_RELEASE);
    let served = || web.output("cat /srv/small/shop/VERSION");
    for (version, megabytes, code) in [("v1", 8, 0), ("bad", 8, 3), ("large", 15, 3)] {
        web.output(&format!("head -c {megabytes}M /dev/urandom >build/video"));
        deploy(web, version, code);
        assert_eq!(served(), "v1");
    }
    web.output("rm build/video");
    deploy(web, "v2", 0);
    web.output("cat /dev/zero >/srv/small/rest; baton rollback -g web && rm /srv/small/rest");
    assert_eq!(served(), "v1");

    web.output("mkdir /srv/storage && touch /srv/storage/cat.jpg && mount --bind /srv/storage /srv/small/shop/uploads");
    let output = deploy(web, "v3", 3);
    assert!(output.contains("would hide what is mounted at /srv/small/shop/uploads"), "{output}");
    web.output("test -e /srv/small/shop/uploads/cat.jpg");
}
