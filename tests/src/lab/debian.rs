//! Debian system that all servers start from. It is built once, from the host's own apt sources, and kept.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::slot::HOME;

/// Packages of every server, besides the essential ones.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,iproute2,iputils-ping,nftables,procps,curl,git,\
                        ca-certificates,less,haproxy,gunicorn,nodejs,openssh-server,sudo,python3-apt,\
                        docker.io,podman,runc,busybox-static,node-ws,python3-django,python3-celery,\
                        python3-redis,redis-server";

/// Units that do not start at boot.
const DISABLED: &str = "haproxy ssh containerd docker docker.socket podman podman.socket podman-restart \
                        podman-auto-update podman-auto-update.timer redis-server";

/// Returns the root directory of the system, which must not be changed. Builds the system if it is missing, which
/// takes some 30 s on two idle cores.
pub(super) fn root() -> Result<PathBuf, String> {
    let failed = |error: std::io::Error| format!("{HOME}: {error}");
    std::fs::create_dir_all(HOME).map_err(failed)?;
    let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    std::fs::set_permissions(HOME, owner_only).map_err(failed)?;
    let lock = File::create(Path::new(HOME).join("debian.lock")).map_err(failed)?;
    lock.lock().map_err(failed)?;

    let codename = codename()?;
    let mut hasher = DefaultHasher::new();
    PACKAGES.hash(&mut hasher);
    let root = Path::new(HOME).join(format!("{codename}-{:016x}", hasher.finish()));
    if !root.exists() {
        let unfinished = root.with_extension("unfinished");
        let _ = std::fs::remove_dir_all(&unfinished);
        build(&codename, &unfinished)?;
        std::fs::rename(&unfinished, &root).map_err(failed)?;
    }
    Ok(root)
}

fn build(codename: &str, root: &Path) -> Result<(), String> {
    let sources = sources(codename)?;
    let mut build = Command::new("mmdebstrap")
        .args(["--quiet", "--variant=minbase", "--dpkgopt=force-unsafe-io"])
        .arg(format!("--include={PACKAGES}"))
        // Each test starts the services that it needs.
        .arg(format!("--customize-hook=systemctl --root=\"$1\" disable {DISABLED}"))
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

/// Returns the code name of the host's release. The servers use the same one, so that programs built here run
/// there.
fn codename() -> Result<String, String> {
    let text = std::fs::read_to_string("/etc/os-release").map_err(|error| error.to_string())?;
    let value = |key| text.lines().find_map(|line: &str| line.strip_prefix(key));
    match (value("ID="), value("VERSION_CODENAME=")) {
        (Some("debian"), Some(codename)) => Ok(codename.to_owned()),
        _ => Err("this host is not a Debian".to_owned()),
    }
}

/// Returns the host's own sources of Debian packages, one per line, without those of other vendors.
fn sources(codename: &str) -> Result<String, String> {
    // Only downloaded lists name the vendor of a source. If apt cannot download them, older ones may exist.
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
        (origin == "Debian" && release.starts_with(codename) && !release.contains("backports"))
            .then(|| format!("{source}\n"))
    };
    let sources: BTreeSet<_> = text.lines().filter_map(of_debian).collect();
    if sources.is_empty() {
        return Err(format!("apt has no source of Debian {codename}"));
    }
    Ok(sources.into_iter().collect())
}
