//! Ways to install baton itself, on Debian, with RPM, and without a package manager.

use baton_tests::binaries::{baton, run};
use baton_tests::guide::command;
use baton_tests::lab::{Lab, LabImage, LabServer};

const GUIDE: &str = include_str!("../../steps/install.txt");

/// Release whose service responds with its argument, `$HOME`, which systemd must not expand.
const RELEASE: &str = r#"
service = "shop"
[run]
command = ["sh", "-c", 'mkdir /tmp/$$ && printf %s "$0" >/tmp/$$/index.html && exec busybox httpd -f -p ${port} -h /tmp/$$', "$HOME"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Registers a dummy systemd package in RPM's database, so that the server looks like an RPM-based
/// system.
pub const FAKE_RPM_SYSTEM: &str = r"printf 'Name: systemd\nVersion: 239\nRelease: 1\nSummary: -\nLicense: -\nProvides: glibc = 9, /bin/sh\n%%description\n%%files\n' >spec &&
rpmbuild --quiet -bb spec && rpm --install rpmbuild/RPMS/*/systemd-*.rpm";

/// A `systemctl` wrapper that reports the systemd version of Red Hat 8.
const OLDER_SYSTEMD: &str =
    "#!/bin/sh\n[ \"$1\" != --version ] || exec echo systemd 239\nexec /bin/systemctl \"$@\"\n";

const DAEMON_CHECKSUM: &str = "cksum </proc/$(systemctl show --value -p MainPID baton)/exe";

const SERVICE_PID: &str =
    "systemctl is-active baton-web && systemctl show --value -p MainPID baton-web";

/// Builds baton's packages into `/root`, and those of a later revision into `/root/new`. The binary
/// itself is not in `PATH`.
fn build_packages(server: &LabServer) {
    server.copy_file(baton(), "/opt/baton");
    server.output(
        "mkdir new && /opt/baton package . --compression 1 && echo >>/opt/baton && /opt/baton package new --compression 1 --revision 2",
    );
}

fn deploy(server: &LabServer, servers: &str) {
    server.put_file("/root/build/baton.toml", RELEASE);
    server.output(&format!(
        "baton group create web --servers {servers} --port 8000 && baton group set web --min-healthy 1s && baton deploy ./build --version v1"
    ));
}

#[test]
fn rpm_package_installs_upgrades_and_uninstalls() {
    let Some(lab) = Lab::start_with(LabImage::Packaging, ["web1"]) else { return };
    let web = &lab["web1"];
    build_packages(web);
    web.put_file("/etc/baton/node.toml", "name = 'first'\n");
    let requirements = web.output("rpm --checksig *.rpm && rpm --query --package --requires *.rpm");
    assert!(
        requirements.contains("digests OK") && requirements.contains("glibc >= 2."),
        "{requirements}"
    );
    web.output("rpm --install --nodeps *.rpm && rpm --verify --nodeps baton && systemctl is-enabled baton && ! systemctl is-enabled baton-reboot.timer");
    web.output("baton init acme && test -e /usr/share/man/man1/baton-deploy.1.gz");
    deploy(web, "first");
    let service = web.output(SERVICE_PID);

    web.output("rpm --upgrade --nodeps new/*.rpm && rpm --query baton | grep -x 'baton-.*-2[.].*'");
    assert_eq!(web.output(DAEMON_CHECKSUM), web.output("cksum </opt/baton"));
    web.wait_for("baton status && systemctl is-enabled baton");

    web.output("rpm --erase baton");
    web.output("! systemctl is-active baton && ! find /usr/bin /usr/share /usr/lib/systemd /etc/systemd -name 'baton' -o -name 'baton.service' | grep .");
    web.output("grep first /etc/baton/node.toml && test -e /var/lib/baton/root.key && curl -sf localhost:8000");
    assert_eq!(web.output(SERVICE_PID), service);
}

#[test]
fn archive_binary_installs_and_upgrades_deb_rpm_and_plain_servers() {
    let Some(lab) = Lab::start_with(LabImage::Packaging, ["web1", "web2", "web3"]) else { return };
    let [web1, web2, web3] = ["web1", "web2", "web3"].map(|name| &lab[name]);
    lab.allow_ssh("web1");
    build_packages(web1);
    web2.output(FAKE_RPM_SYSTEM);
    web2.put_file("/usr/local/bin/systemctl", OLDER_SYSTEMD);
    web2.output("chmod +x /usr/local/bin/systemctl");
    web3.output("rm /usr/bin/dpkg* /usr/bin/rpm");

    let rejection =
        web1.shell("/opt/baton init acme --with web2 --package /etc/hosts").assert_code(2).stderr;
    assert!(rejection.contains("neither a .deb"), "{rejection}");
    web1.output("! test -e /usr/bin/baton");
    command(GUIDE, "tar -xzf").follow(&lab, 0);
    command(GUIDE, "./baton-0").follow(&lab, 0);
    web1.output("dpkg --verify baton && dpkg --status baton");
    web2.output("rpm --verify baton && ! dpkg --status baton");
    web3.output("systemctl is-enabled baton");
    let again = web1.output("baton init acme --with web2,web3");
    assert_eq!(again.matches("was installed already").count(), 2, "{again}");

    deploy(web1, "web1,web2,web3");
    assert_eq!(web1.output("curl -sf 'web[1-3]:8000'"), "$HOME$HOME$HOME");
    web2.output("! grep -E '^Exec.*=[-+\"]*:' /etc/systemd/system/baton-web.service");
    let run_on_all = |line| Vec::from_iter(lab.servers().iter().map(|it| it.output(line)));
    let (services, old) = (run_on_all(SERVICE_PID), run_on_all(DAEMON_CHECKSUM));

    let rejection = web1.shell("baton upgrade new/*.deb").assert_code(2).stderr;
    assert!(rejection.contains("takes no .deb"), "{rejection}");
    assert_eq!(run_on_all(DAEMON_CHECKSUM), old);
    web1.output("baton upgrade new");
    assert_eq!(run_on_all(DAEMON_CHECKSUM), [web1.output("cksum </opt/baton").as_str(); 3]);
    web2.output("rpm --query baton | grep -x 'baton-.*-2[.].*'");

    web1.output("baton upgrade --here /var/lib/baton/previous.deb");
    [web2, web3]
        .iter()
        .for_each(|server| _ = server.output("baton upgrade --here /var/lib/baton/previous-baton"));
    assert_eq!((run_on_all(SERVICE_PID), run_on_all(DAEMON_CHECKSUM)), (services, old));
}

#[test]
fn install_script_verifies_the_release_checksum() {
    let Some(lab) = Lab::start_with(LabImage::Packaging, ["web1"]) else { return };
    let web = &lab["web1"];
    build_packages(web);
    web.put_file("/root/install.sh", include_str!("../../../packaging/install.sh"));
    web.put_file("/etc/profile.d/releases.sh", "export BATON_RELEASES=http://localhost:81\n");
    web.output("mkdir -p /srv/latest/download /srv/download && ln -s ../latest/download /srv/download/v0.8.0 && cd /srv/latest/download");
    web.output("sha256sum *.tar.gz >/srv/latest/download/SHA256SUMS && cp new/*.tar.gz /srv/latest/download");
    web.output("systemd-run busybox httpd -f -p 81 -h /srv");
    web.wait_for("curl -sf localhost:81/latest/download/SHA256SUMS");
    let install =
        |command_line: &str| web.shell(&format!(". /etc/profile.d/releases.sh && {command_line}"));

    assert!(install("sh install.sh").assert_code(1).stderr.contains("does not have the checksum"));
    assert!(
        install("sh install.sh 0.0.1")
            .assert_code(1)
            .stderr
            .contains("v0.0.1/SHA256SUMS cannot be downloaded")
    );
    web.output("! test -e /usr/bin/baton && cp *.tar.gz /srv/latest/download && useradd -m ann");
    install("runuser -u ann -- sh -s v0.8.0 <install.sh").assert_code(0);
    web.output("/home/ann/.local/bin/baton --version && ! test -e /usr/bin/baton");
    command(GUIDE, "sh install.sh").follow(&lab, 0);
    web.output("systemctl is-enabled baton && baton init acme && ! ls -d /var/lib/baton-*");
}

#[test]
fn needrestart_restarts_no_service_that_baton_deploys() {
    let Some(lab) = Lab::start_with(LabImage::Packaging, ["web1"]) else { return };
    let web = &lab["web1"];
    web.copy_file(baton(), "/opt/baton");
    web.output("/opt/baton init acme");
    deploy(web, "web1");
    for (name, port) in [("blog", 8001), ("other", 8002)] {
        let unit = format!(
            "[Service]\nWorkingDirectory=/srv/{name}\nExecStart=/bin/busybox httpd -f -p {port}\n"
        );
        web.put_file(&format!("/etc/systemd/system/{name}.service"), unit);
        web.put_file(&format!("/srv/{name}/index.html"), name);
        web.output(&format!("systemctl start {name}"));
        web.wait_for(&format!("curl -sf localhost:{port}"));
    }
    web.output("baton adopt blog.service -g blog");
    let processes = || {
        ["baton-web", "blog", "other"]
            .map(|unit| web.output(&format!("systemctl show --value -p MainPID {unit}")))
    };
    let before = processes();

    // Simulates an update that replaces the binary of all three services. Ubuntu then runs
    // needrestart in this mode.
    let output = web
        .output("cp /bin/busybox /bin/new && mv /bin/new /bin/busybox && needrestart -l -r a 2>&1");
    let after = processes();
    assert!(after[..2] == before[..2] && after[2] != before[2], "{before:?} {after:?} {output}");
    let deferred = output.split_once("being deferred").unwrap().1;
    assert!(
        deferred.contains("baton-web.service") && deferred.contains("blog.service"),
        "{output}"
    );
}

#[test]
fn baton_install_fails_if_the_daemon_does_not_start() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web = &lab["web1"];
    web.install_package(&baton_tests::package::debian_package());
    web.output("cp /usr/bin/baton . && ./baton install && baton init acme && ./baton install");
    assert!(
        web.output("systemctl mask --now baton && ./baton install 2>&1")
            .contains("its daemon is turned off")
    );
    web.output("systemctl unmask baton && sed -i '1i lisen = 1' /etc/baton/node.toml");
    let output = web.shell("./baton install").assert_code(1).stderr;
    assert!(output.contains("its daemon does not start") && output.contains("lisen"), "{output}");
}

#[test]
fn the_binary_needs_no_newer_glibc_than_rhel_9_has() {
    // Optional hooks of the toolchain and of libraries, and one function that no glibc up to that of
    // Debian 13 has.
    const NOT_IN_GLIBC: [&str; 6] = [
        "__gmon_start__",
        "_ITM_",
        "OPENSSL_",
        "sdallocx",
        "ZSTD_",
        "posix_spawn_file_actions_addchdir",
    ];
    let symbols =
        run(std::process::Command::new("objdump").arg("-T").arg(baton())).assert_code(0).stdout;
    let imports = || symbols.lines().filter(|line| line.contains("*UND*"));
    let minor = |line: &str| {
        line.split_once("GLIBC_2.")?.1.split(['.', ')', ' ']).next()?.parse::<u32>().ok()
    };
    let newest = imports().filter_map(minor).max().expect("the binary uses glibc");
    assert!(newest <= 34, "{symbols}");
    // This machine's glibc lacks a weak symbol that has no version. A newer one may have it, and a
    // binary that is built there would then require that glibc.
    let unbound = imports().filter(|line| !line.contains("GLIBC_") && !line.contains("GCC_"));
    let names = unbound.filter_map(|line| line.split_whitespace().last());
    let at_risk =
        Vec::from_iter(names.filter(|name| !NOT_IN_GLIBC.iter().any(|it| name.starts_with(it))));
    assert_eq!(at_risk, [""; 0], "hide them in cli/src/glibc_compat.rs");
}
