//! Runs the playbooks of the Ansible collection's README verbatim on three new servers.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use baton_host::config::Config;
use baton_tests::binaries::{baton, run};
use baton_tests::lab::{Lab, LabImage, LabServer};
use baton_tests::package::debian_package;
use baton_tests::skip::skip;

/// The lab cannot reach Debian's mirrors, and apt would wait minutes for them.
const EMPTY_REPOSITORY: &str = "mkdir /srv/repository && touch /srv/repository/Packages && rm -f /etc/apt/sources.list.d/* \
    && echo 'deb [trusted=yes] file:/srv/repository ./' >/etc/apt/sources.list";

const README: &str = include_str!("../../../integrations/ansible/README.md");

/// Script that runs a command where the collection is installed.
pub(crate) const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../integrations/ansible/test");

/// Web service on gunicorn that answers with its version.
const SHOP: &str = r#"
from pathlib import Path
VERSION = Path(__file__).with_name("built").read_bytes()
def application(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [VERSION]
"#;

const RELEASE: &str = r#"
service = "shop"
[build]
command = ["cp", "VERSION", "built"]
[run]
command = ["gunicorn", "--bind", "0.0.0.0:${port}", "shop"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Lines that an administrator adds to Debian's own haproxy.cfg.
const FRONTEND: &str = "
frontend public
    bind :80
    default_backend web
";

#[test]
fn playbooks_deploy_and_their_second_run_changes_nothing() {
    if run(Command::new(SCRIPT).arg("true")).code != 0 {
        return skip("Ansible cannot be installed");
    }
    let package = debian_package();
    let Some(lab) = Lab::start_three() else { return };
    lab.allow_ssh("web1");
    for server in lab.servers() {
        server.shell("systemctl enable ssh").assert_code(0); // it must be back after a reboot
    }
    // As after `apt install haproxy`. The frontend has no backend yet.
    lab["lb1"].shell("systemctl enable --now haproxy").assert_code(0);
    lab["lb1"].put_file("/tmp/frontend", FRONTEND);
    lab["lb1"].shell("cat /tmp/frontend >>/etc/haproxy/haproxy.cfg").assert_code(0);
    let directory = tempfile::tempdir().unwrap();
    let controller =
        AnsibleController { lab: &lab, directory: directory.path(), started: Instant::now() };
    controller.prepare(&package);

    controller.run_playbook(&["site.yml", "--check", "--diff"]);
    lab["web1"].shell("test -e /usr/bin/baton -o -e /etc/baton").assert_code(1);

    controller.run_playbook(&["site.yml"]);
    controller.assert_served("v1");
    assert_eq!(lab["web2"].output("baton run -- printenv SHOP_NAME").trim(), "Acme \"$upplies\"");
    for again in [&["site.yml"][..], &["site.yml", "--check"]] {
        let recap = controller.run_playbook(again);
        assert_eq!(recap.matches("changed=0 ").count(), 3, "{again:?} changes something");
    }

    controller.write("shop/VERSION", "v2");
    controller.run_playbook(&["site.yml", "--extra-vars", "version=v2"]);
    controller.assert_served("v2");
    controller.run_playbook(&["rollback.yml"]);
    controller.assert_served("v1");

    let before = ["web1", "web2"].map(|name| (name, lab[name].boot_id()));
    for (name, _) in before {
        lab[name].shell(EMPTY_REPOSITORY).assert_code(0);
        lab[name].shell("touch /run/reboot-required").assert_code(0);
    }
    controller.run_playbook(&["maintenance.yml"]);
    for (name, boot) in before {
        assert_ne!(lab[name].boot_id(), boot, "{name} has rebooted");
    }
    controller.assert_served("v1");
}

#[test]
fn each_host_downloads_the_package_of_a_version_for_its_system() {
    if run(Command::new(SCRIPT).arg("true")).code != 0 {
        return skip("Ansible cannot be installed");
    }
    let Some(lab) = Lab::start_with(LabImage::Packaging, ["web1", "web2"]) else { return };
    lab.allow_ssh("web1");
    lab["web1"].copy_file(baton(), "/opt/baton");
    lab["web1"].output(
        "cd /srv && /opt/baton package . --format deb,rpm --compression 1 && sha256sum baton* >SHA256SUMS && systemd-run busybox httpd -f -p 81 -h /srv",
    );
    lab["web2"].output(crate::packages::FAKE_RPM_SYSTEM);
    let directory = tempfile::tempdir().unwrap();
    let controller =
        AnsibleController { lab: &lab, directory: directory.path(), started: Instant::now() };
    controller.prepare(&debian_package());
    let play = r#"
- hosts: web
  gather_facts: false
  roles:
    - role: baton.mesh.server
      baton_mesh: acme
      baton_package: http://web1:81/
      baton_version: VERSION
"#;
    controller.write("version.yml", &play.replace("VERSION", baton_node::VERSION));

    // Ansible's facts would name apt on any Debian.
    let arguments = [
        "version.yml",
        "--extra-vars",
        r#"{"baton_uses_rpm": "{{ inventory_hostname == 'web2' }}"}"#,
    ];
    controller.run_playbook(&arguments);
    lab["web1"].output("dpkg --status baton && baton server list | grep web2");
    lab["web2"].output("rpm --verify baton && ! dpkg --status baton");
    assert_eq!(controller.run_playbook(&arguments).matches("changed=0 ").count(), 2);
}

#[test]
fn role_writes_every_table_of_the_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    let variables = serde_json::json!({"ansible_managed": "test", "baton_config": {
        "zone": "rack-1",
        "name": null,
        "groups": {"web": {"vars": {"port": 8000}, "user": null}, "jobs": null},
        "balancer": {"groups": ["web"]},
        "bandwidth": {"upload": "200 Mbit/s"},
        "notifications": {"chat": {"slack": "https://hooks.example.org/a"}},
        "gates": {"errors": {
            "prometheus": "http://127.0.0.1:9090", "query": "errors", "pass": "< 1", "fail": "> 2", "requests": "all", "min_requests": 100,
        }},
    }});
    let source = Path::new(SCRIPT).with_file_name("roles/server/templates/node.toml.j2");
    let task = format!("src={} dest={}", source.display(), file.display());
    let mut render = Command::new(SCRIPT);
    render.args([
        "ansible",
        "localhost",
        "-m",
        "template",
        "-a",
        &task,
        "-e",
        &variables.to_string(),
    ]);
    if run(Command::new(SCRIPT).arg("true")).code != 0 {
        return skip("Ansible cannot be installed");
    }
    run(&mut render).assert_code(0);
    let text = std::fs::read_to_string(&file).unwrap();
    let config = Config::load(Some(&file), |_| None, |_| None)
        .unwrap_or_else(|stderr| panic!("{stderr}\n{text}"));
    assert_eq!(
        (config.groups.len(), config.gates.len(), config.notifications.len()),
        (2, 1, 1),
        "{text}"
    );
    assert!(text.contains("200 Mbit/s") && !text.contains("None"), "{text}");
}

/// The Ansible control node: the machine that runs the test, and reaches the servers over ssh.
pub(crate) struct AnsibleController<'a> {
    pub(crate) lab: &'a Lab,
    /// Directory of the playbooks.
    pub(crate) directory: &'a Path,
    pub(crate) started: Instant,
}

impl AnsibleController<'_> {
    /// Writes the README's playbooks, the files that they refer to, and an inventory with the
    /// servers' addresses.
    pub(crate) fn prepare(&self, package: &Path) {
        for block in README.split("```yaml\n# ").skip(1) {
            let (name, text) = block.split_once('\n').unwrap();
            self.write(name, text.split("```").next().unwrap());
        }
        self.write("shop/baton.toml", RELEASE);
        self.write("shop/shop.py", SHOP);
        self.write("shop/VERSION", "v1");
        std::fs::copy(package, self.directory.join("baton.deb")).unwrap();

        for file in ["id_ed25519", "known_hosts"] {
            self.write(
                file,
                &self.lab["web1"].shell(&format!("cat .ssh/{file}")).assert_code(0).stdout,
            );
        }
        run(Command::new("chmod").arg("600").arg(self.directory.join("id_ed25519"))).assert_code(0);
        let server = |host: &LabServer| format!("{} ansible_host={}\n", host.name, host.address);
        let addresses: String = self.lab.servers().iter().map(server).collect();
        let options = "-o HostKeyAlias={{ inventory_hostname }} -o UserKnownHostsFile=known_hosts";
        self.write(
            "addresses.ini",
            &format!(
                "{addresses}[all:vars]\nansible_user=root\nansible_ssh_private_key_file=id_ed25519\n\
                 ansible_ssh_common_args='{options}'\n"
            ),
        );
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.directory.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Returns Ansible's standard output.
    #[track_caller]
    pub(crate) fn run_playbook(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(SCRIPT);
        command.args(["ansible-playbook", "-i", "inventory.yml", "-i", "addresses.ini"]);
        let stdout = run(command.args(arguments).current_dir(self.directory)).assert_code(0).stdout;
        eprintln!("{:.1} s: {arguments:?}\n{stdout}", self.started.elapsed().as_secs_f32());
        stdout
    }

    /// Asserts that both servers behind HAProxy answer with this version.
    #[track_caller]
    fn assert_served(&self, version: &str) {
        for _ in 0..4 {
            let page =
                self.lab["lb1"].shell("curl --silent --fail http://lb1/").assert_code(0).stdout;
            assert_eq!(page, version);
        }
    }
}
