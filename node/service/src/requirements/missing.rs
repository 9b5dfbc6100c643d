//! Finds the requirements of a release that this server does not meet. Any member may request this
//! check, so it only reads system lists, and only runs executables from a fixed list, without
//! privileges.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_spec::runtime::{RuntimeTool, is_package_name};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::SYSTEM_PATH;
use baton_api::requirements::{Necessity, ReleaseRequirements};

/// Each CPU as the kernel and qemu name it, with the image architectures that it runs. The first
/// one is native.
const ARCHITECTURES: [(&str, &[&str]); 7] = [
    ("x86_64", &["amd64", "386"]),
    ("aarch64", &["arm64", "arm"]),
    ("armv7l", &["arm"]),
    ("arm", &["arm"]),
    ("riscv64", &["riscv64"]),
    ("ppc64le", &["ppc64le"]),
    ("s390x", &["s390x"]),
];

/// Directory with a file for each emulator that the kernel uses.
const EMULATORS: &str = "/proc/sys/fs/binfmt_misc";

/// Well-known executables with their Debian packages. For any other executable, the package is
/// assumed to have the same name.
const PACKAGES: [(&str, &str); 20] = [
    ("node", "nodejs"),
    ("npm", "npm"),
    ("npx", "npm"),
    ("pnpm", ""),
    ("yarn", ""),
    ("python3", "python3"),
    ("python", "python-is-python3"),
    ("uv", ""),
    ("poetry", "python3-poetry"),
    ("ruby", "ruby"),
    ("bundle", "bundler"),
    ("java", "default-jre-headless"),
    ("mvn", "maven"),
    ("gradle", "gradle"),
    ("go", "golang-go"),
    ("php", "php-cli"),
    ("composer", "composer"),
    ("cargo", "cargo"),
    ("hugo", "hugo"),
    ("make", "make"),
];

/// Runtimes of the system whose versions are compared.
const VERSIONED_RUNTIMES: [&str; 5] = ["node", "python3", "ruby", "java", "php"];

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// User and group that own nothing.
const NOBODY: u32 = 65534;

/// Limit on the names that are checked, per kind of requirement.
const NAMES_MAX: usize = 200;

/// dpkg's package list, and the directories that the loader searches without its cache.
const DPKG_STATUS: &str = "/var/lib/dpkg/status";
const LIBRARY_DIRS: [&str; 4] = ["/lib", "/usr/lib", "/lib64", "/usr/lib64"];

/// Result of the check on one server.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequirementsReport {
    /// Message that lists what is missing for sure, and how to install it.
    #[serde(rename = "certain")]
    pub missing_message: Option<String>,
    /// Warnings about missing things that the release may need.
    #[serde(rename = "doubts")]
    pub warnings: Vec<String>,
    /// Major and minor version of each runtime that the release takes from the system.
    pub versions: BTreeMap<String, String>,
}

/// Returns whether `program` is a well-known runtime or tool, which no build produces.
pub(super) fn is_well_known(program: &str) -> bool {
    PACKAGES.iter().any(|(it, _)| *it == program)
}

/// Returns the architectures whose executables run here, the native one first. Empty if unknown.
pub fn supported_architectures() -> Vec<String> {
    let uname = rustix::system::uname();
    let native_cpu =
        ARCHITECTURES.iter().find(|(name, _)| name.as_bytes() == uname.machine().to_bytes());
    let is_emulated = |(name, _): &&(&str, _)| {
        native_cpu.is_some() && Path::new(EMULATORS).join(format!("qemu-{name}")).exists()
    };
    let cpus = native_cpu.into_iter().chain(ARCHITECTURES.iter().filter(is_emulated));
    cpus.flat_map(|(_, images)| images.iter().map(ToString::to_string)).collect()
}

fn find_executable(program: &str) -> Option<PathBuf> {
    // Without systemd, a service inherits the daemon's `PATH`.
    baton_files::search_path::find_all(program, &SYSTEM_PATH, &[]).next()
}

async fn run_unprivileged(program: &str, argument: &str) -> Option<String> {
    let mut command = Command::new(find_executable(program)?);
    command.arg(argument).env_clear().current_dir("/").kill_on_drop(true);
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the major and minor number of the first version in `text`. For Node.js and Java, only
/// the major number matters.
fn parse_version(program: &str, text: &str) -> Option<String> {
    let version =
        text.split(|it: char| !it.is_ascii_digit() && it != '.').find(|it| it.contains('.'))?;
    Some(
        Vec::from_iter(version.split('.').take(if matches!(program, "node" | "java") {
            1
        } else {
            2
        }))
        .join("."),
    )
}

/// Returns the installed packages in dpkg's status file, and the names that they provide.
pub(super) fn installed_packages(list: &str) -> BTreeSet<&str> {
    let installed_entries = list.split("\n\n").filter(|paragraph| {
        paragraph.lines().any(|line| line.starts_with("Status: ") && line.ends_with(" installed"))
    });
    let names = installed_entries
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("Package: ").or(line.strip_prefix("Provides: ")));
    names.flat_map(|it| it.split(',')).filter_map(|it| it.split_whitespace().next()).collect_set()
}

/// Returns the package that Debian's policy names for a library: libpq5 for libpq.so.5.
pub(super) fn package_of(library: &str) -> String {
    let (name, number) =
        library.split_once(".so.").unwrap_or((library.trim_end_matches(".so"), ""));
    let dash =
        if name.ends_with(|it: char| it.is_ascii_digit()) && !number.is_empty() { "-" } else { "" };
    format!("{name}{dash}{number}").to_lowercase().replace('_', "-")
}

struct MissingItem {
    name: String,
    package: String,
    necessity: Necessity,
}

fn describe(verb: &str, items: &[&MissingItem]) -> Option<String> {
    let names =
        Vec::from_iter(items.iter().map(|it| it.name.escape_debug().to_string())).join(", ");
    let packages =
        items.iter().map(|it| it.package.as_str()).filter(|it| is_package_name(it)).collect_set();
    let tools = items
        .iter()
        .filter_map(|it| RuntimeTool::for_executable(&it.name))
        .map(RuntimeTool::name)
        .collect_set();
    let install = (!packages.is_empty()).then(|| {
        let packages = Vec::from_iter(packages).join(" ");
        match find_executable("apt-get") {
            Some(_) => format!(". To install: sudo apt install {packages}"),
            None => format!(". Install what Debian calls {packages}"),
        }
    });
    let bundling_advice = (!tools.is_empty()).then(|| {
        format!(
            ". baton can also bring {}: see [runtime] in baton config example baton.toml",
            Vec::from_iter(tools).join(", ")
        )
    });
    (!items.is_empty()).then(|| {
        format!(
            "{verb} {names}{}{}",
            install.unwrap_or_default(),
            bundling_advice.unwrap_or_default()
        )
    })
}

impl RequirementsReport {
    /// Checks the requirements of a `subject`, such as "the release", against this server.
    pub async fn check(subject: &str, requirements: &ReleaseRequirements) -> Self {
        let (mut items, mut report) = (Vec::new(), Self::default());
        for (program, necessity) in requirements.programs.iter().take(NAMES_MAX) {
            let name = program.rsplit('/').next().unwrap_or_default();
            if program.contains('/')
                && !SYSTEM_PATH.iter().any(|it| *program == format!("{it}/{name}"))
            {
                continue;
            }
            if find_executable(program).is_none() {
                let package = PACKAGES
                    .iter()
                    .find(|(it, _)| *it == name)
                    .map_or(name, |(_, it)| it)
                    .to_owned();
                items.push(MissingItem { name: program.clone(), package, necessity: *necessity });
            } else if VERSIONED_RUNTIMES.contains(&name) && !report.versions.contains_key(name) {
                let version = run_unprivileged(program, "--version")
                    .await
                    .and_then(|it| parse_version(name, &it));
                report.versions.extend(version.map(|it| (name.to_owned(), it)));
            }
        }
        // Without the output of glibc's `ldconfig`, nothing is known about libraries.
        if !requirements.libraries.is_empty()
            && let Some(list) = run_unprivileged("ldconfig", "-p").await
        {
            let cached_libraries =
                list.lines().filter_map(|it| it.split_whitespace().next()).collect_set();
            let is_here = |name: &str| {
                cached_libraries.contains(name)
                    || name.contains('/')
                    || LIBRARY_DIRS.iter().any(|it| Path::new(it).join(name).exists())
            };
            let missing =
                requirements.libraries.iter().take(NAMES_MAX).filter(|(name, _)| !is_here(name));
            items.extend(missing.map(|(name, necessity)| MissingItem {
                name: name.clone(),
                package: package_of(name),
                necessity: *necessity,
            }));
        }
        if !requirements.packages.is_empty() {
            let list = tokio::fs::read(DPKG_STATUS).await.unwrap_or_default();
            let (list, required_packages) =
                (String::from_utf8_lossy(&list), requirements.packages.iter().take(NAMES_MAX));
            // Distributions without dpkg have other package names.
            let (installed, necessity) = (
                installed_packages(&list),
                if list.trim().is_empty() { Necessity::Likely } else { Necessity::Certain },
            );
            items.extend(required_packages.filter(|it| !installed.contains(it.as_str())).map(
                |package| MissingItem {
                    name: package.clone(),
                    package: package.clone(),
                    necessity,
                },
            ));
        }
        if let Some(required) = requirements.glibc {
            let local_glibc =
                run_unprivileged("getconf", "GNU_LIBC_VERSION").await.and_then(|text| {
                    parse_version("glibc", &text)?.strip_prefix("2.")?.parse::<u32>().ok()
                });
            report.warnings.extend(local_glibc.filter(|it| *it < required).map(|local_version| {
                format!(
                    "{subject} has a program for glibc 2.{required}, and this system has 2.{local_version}"
                )
            }));
        }
        let (certain_items, likely_items): (Vec<_>, Vec<_>) =
            items.iter().partition(|it| it.necessity == Necessity::Certain);
        report.warnings.extend(describe(&format!("{subject} may need"), &likely_items));
        let architectures = supported_architectures();
        let mismatch = requirements
            .processor
            .as_ref()
            .zip(architectures.first())
            .filter(|(it, _)| !architectures.contains(it));
        let mismatch_message = mismatch.map(|(release_architecture, native_architecture)| {
            format!(
                "{subject} is built for {}, and the CPU is {native_architecture}. Build it on such a machine",
                release_architecture.escape_debug()
            )
        });
        report.missing_message = mismatch_message
            .into_iter()
            .chain(describe(&format!("{subject} needs"), &certain_items))
            .reduce(|message, next| format!("{message}; {next}"));
        report
    }
}
