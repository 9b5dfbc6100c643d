//! Debian images from which lab servers boot. Each is built once from the host's apt sources, and
//! cached.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::slot::CACHE_DIR;

/// Packages of the default image, besides the essential ones.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,iproute2,iputils-ping,nftables,procps,curl,git,\
                        ca-certificates,less,haproxy,gunicorn,nodejs,openssh-server,sudo,python3-apt,\
                        docker.io,podman,runc,busybox-static,node-ws,python3-django,python3-celery,\
                        python3-redis,redis-server,nginx-light,python3-venv,certbot,pebble,keepalived,libarchive-tools";

/// Packages of the servers for the applications of the guide. Only `./check full` needs them.
const APPLICATIONS: &str = "systemd,systemd-sysv,dbus,iproute2,nftables,procps,curl,git,haproxy,openssh-server,sudo,\
                            nginx-light,php-fpm,php-sqlite3,dokuwiki,sqlite3-doc,python3-venv,redis-server,nodejs,puma,\
                            ruby-sinatra,default-jdk-headless,tomcat10,libtomcat10-embed-java,apache2,libapache2-mod-php,\
                            mariadb-server,wordpress,wordpress-theme-twentytwentythree,php-laravel-framework";

/// Packages of the servers that test baton's packaging.
const PACKAGING: &str = "systemd,systemd-sysv,dbus,iproute2,nftables,procps,curl,openssh-server,sudo,busybox-static,rpm,python3-apt,needrestart";

/// Packages of the servers on which benchmarks compare baton with other tools.
const BENCHMARKS: &str = "systemd,systemd-sysv,dbus,iproute2,nftables,procps,curl,haproxy,openssh-server,rsync,aria2,mktorrent,zstd,ansible,sudo,git,postgresql";

/// Packages of a fresh server from a hosting provider.
const BARE: &str = "systemd,systemd-sysv,dbus,iproute2,procps,ca-certificates,openssh-server,sudo";

/// Packages of the machine that provides everything that bare servers need from outside.
const SUPPORT_HOST: &str = "systemd,systemd-sysv,dbus,iproute2,procps,ca-certificates,openssh-client,curl,git,python3,pebble,\
                            postgresql,mariadb-server";

/// Software on the servers of a lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabImage {
    /// Container engines, HAProxy, nginx, and small services.
    Standard,
    /// Web servers and frameworks, for the applications of the guide.
    Applications,
    /// `rpm` beside `dpkg`, needrestart, and little else.
    Packaging,
    /// HAProxy, rsync, PostgreSQL, and Ansible with its collections.
    Benchmarks,
    /// Only `ssh` and `sudo`.
    Bare,
    /// The tools of a laptop, a certificate authority, PostgreSQL and MariaDB.
    SupportHost,
}

/// Releases that `BATON_LAB_DEBIAN` can name: the number, the code name, and packages that only
/// this one needs.
const RELEASES: [(&str, &str, &str); 3] =
    [("11", "bullseye", ""), ("12", "bookworm", ""), ("13", "trixie", ",docker-cli")];

/// Units that do not start at boot.
const DISABLED: &str = "haproxy ssh containerd docker docker.socket podman podman.socket podman-restart \
                        podman-auto-update podman-auto-update.timer redis-server nginx certbot.timer keepalived";

/// Returns the root directory of an image, which must not be modified. Builds the image if it is
/// missing.
pub(super) fn root(image: LabImage) -> Result<PathBuf, String> {
    let failed = |error: std::io::Error| format!("{CACHE_DIR}: {error}");
    std::fs::create_dir_all(CACHE_DIR).map_err(failed)?;
    let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    std::fs::set_permissions(CACHE_DIR, owner_only).map_err(failed)?;
    let lock =
        File::create(Path::new(CACHE_DIR).join(format!("{image:?}.lock"))).map_err(failed)?;
    lock.lock().map_err(failed)?;

    let codename = codename()?;
    let extra_packages = RELEASES
        .iter()
        .find(|(_, name, _)| *name == codename)
        .map(|(.., extra_packages)| *extra_packages);
    let (packages, disabled) = match image {
        LabImage::Standard => {
            (format!("{PACKAGES}{}", extra_packages.unwrap_or_default()), DISABLED)
        }
        LabImage::Bare => (BARE.to_owned(), "ssh"),
        LabImage::SupportHost => (SUPPORT_HOST.to_owned(), "postgresql mariadb"),
        LabImage::Packaging => (PACKAGING.to_owned(), "ssh"),
        LabImage::Benchmarks => (BENCHMARKS.to_owned(), "haproxy ssh postgresql"),
        LabImage::Applications => {
            (APPLICATIONS.to_owned(), "haproxy ssh redis-server nginx tomcat10 apache2 mariadb")
        }
    };
    let mut hasher = DefaultHasher::new();
    packages.hash(&mut hasher);
    let root = Path::new(CACHE_DIR).join(format!("{codename}-{:016x}", hasher.finish()));
    if !root.exists() {
        let unfinished = root.with_extension("unfinished");
        let _ = std::fs::remove_dir_all(&unfinished);
        build(&codename, &packages, disabled, &unfinished)?;
        std::fs::rename(&unfinished, &root).map_err(failed)?;
    }
    Ok(root)
}

fn build(codename: &str, packages: &str, disabled: &str, root: &Path) -> Result<(), String> {
    let sources = sources(codename)?;
    let mut build = Command::new("mmdebstrap")
        .args(["--quiet", "--variant=minbase", "--dpkgopt=force-unsafe-io"])
        .arg(format!("--include={packages}"))
        // Each test starts the services that it needs.
        .arg(format!("--customize-hook=systemctl --root=\"$1\" disable {disabled}"))
        .arg(codename)
        .arg(root)
        .arg("-")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("mmdebstrap: {error}"))?;
    // If mmdebstrap ended early, its own message says more than the broken pipe.
    let _ = build.stdin.take().map(|mut stdin| stdin.write_all(sources.as_bytes()));
    let output = build.wait_with_output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("no Debian system: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

/// Returns the code name of the servers' release: the one that `BATON_LAB_DEBIAN` names, or else
/// the host's.
pub(super) fn codename() -> Result<String, String> {
    let Ok(requested) = std::env::var("BATON_LAB_DEBIAN") else { return codename_of_host() };
    let known =
        RELEASES.iter().find(|(number, name, _)| [*number, *name].contains(&requested.as_str()));
    let known =
        known.ok_or(format!("BATON_LAB_DEBIAN is {requested:?}, and must be 11, 12 or 13"))?;
    Ok(known.1.to_owned())
}

fn codename_of_host() -> Result<String, String> {
    let text = std::fs::read_to_string("/etc/os-release").map_err(|error| error.to_string())?;
    let value = |key| text.lines().find_map(|line: &str| line.strip_prefix(key));
    match (value("ID="), value("VERSION_CODENAME=")) {
        (Some("debian"), Some(codename)) => Ok(codename.to_owned()),
        _ => Err("this host is not a Debian".to_owned()),
    }
}

/// Returns the host's apt sources for Debian, one per line, without those of other vendors. A
/// release other than the host's comes from the same mirror, without its updates.
pub(super) fn sources(codename: &str) -> Result<String, String> {
    let host = codename_of_host()?;
    // Only downloaded lists name the vendor of a source. If apt cannot download them, older ones
    // may exist.
    let _ = Command::new("apt-get").args(["update", "-qq"]).output();
    let format = "$(ORIGIN)|$(CODENAME)|deb $(REPO_URI) $(RELEASE) $(COMPONENT)";
    let output = Command::new("apt-get")
        .args(["indextargets", "--format", format, "Created-By: Packages"])
        .output()
        .map_err(|error| format!("apt-get: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let of_debian = |line: &str| {
        let (origin, rest) = line.split_once('|')?;
        let (release, source) = rest.split_once('|')?;
        let is_update = release.starts_with(&host) && !release.contains("backports");
        (origin == "Debian" && (release == host || (is_update && codename == host))).then(|| {
            format!("{}\n", source.replace(&format!(" {host} "), &format!(" {codename} ")))
        })
    };
    let sources: BTreeSet<_> = text.lines().filter_map(of_debian).collect();
    if sources.is_empty() {
        return Err(format!("apt has no source of Debian {host}"));
    }
    Ok(sources.into_iter().collect())
}
