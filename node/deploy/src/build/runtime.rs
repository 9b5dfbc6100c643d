//! Installs the runtimes of a build (tools such as Node.js or Python) from conda-forge, with
//! micromamba. `docs/decisions/0018-runtimes.md` has the reasons.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_spec::runtime::{self, RuntimeTool};
use reqwest::redirect::Policy;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::http_client;
use baton_files::access::{FileAccess, temporary_file};
use baton_source::checksum::Checksum;

/// The pinned micromamba release, and its file for each architecture with the published SHA-256.
const MICROMAMBA_RELEASES_URL: &str =
    "https://github.com/mamba-org/micromamba-releases/releases/download";
const MICROMAMBA_VERSION: &str = "2.9.0-0";
const MICROMAMBA_FILES: [(&str, &str, &str); 2] = [
    (
        "x86_64",
        "micromamba-linux-64",
        "366cd9cd8be14df1ab8ed50352a82111082a36686b2d389fdb79a92c3fafb3e3",
    ),
    (
        "aarch64",
        "micromamba-linux-aarch64",
        "9f93b974adcb4d166996af969b6cd371287d1a3e52733704727884d9b74cb7a7",
    ),
];

/// Build variable with the URL of a mirror of the micromamba binary.
const MIRROR_VARIABLE: &str = "MICROMAMBA_URL";

/// Paths at which the server may have micromamba already.
const SYSTEM_INSTALLERS: [&str; 2] = ["/usr/local/bin/micromamba", "/usr/bin/micromamba"];
const DOWNLOAD_DIRECTORY: &str = "/var/cache/baton-installer";

const DOWNLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// Start of the line that `runtime.sh` prints if the installer fails.
const NOT_INSTALLED: &str = "baton cannot install ";

/// The registry from which a tool comes, with its package name there.
enum PackageSource {
    Conda(&'static str),
    /// npm has each version that a `package.json` can name.
    Npm(&'static str),
}

fn package_source(tool: RuntimeTool, version: &str) -> PackageSource {
    match tool {
        RuntimeTool::Pnpm => PackageSource::Npm("pnpm"),
        RuntimeTool::Yarn if matches!(version.split('.').next(), Some("" | "1")) => {
            PackageSource::Npm("yarn")
        }
        RuntimeTool::Yarn => PackageSource::Npm("@yarnpkg/cli-dist"),
        RuntimeTool::Node => PackageSource::Conda("nodejs"),
        RuntimeTool::Python => PackageSource::Conda("python"),
        RuntimeTool::Uv => PackageSource::Conda("uv"),
        RuntimeTool::Poetry => PackageSource::Conda("poetry"),
        RuntimeTool::Ruby => PackageSource::Conda("ruby"),
        RuntimeTool::Java => PackageSource::Conda("openjdk"),
        RuntimeTool::Maven => PackageSource::Conda("maven"),
        RuntimeTool::Gradle => PackageSource::Conda("gradle"),
        // The package `go` would bring a compiler for C.
        RuntimeTool::Go => PackageSource::Conda("go-nocgo"),
    }
}

/// Directory in the home of a build, in which the script keeps runtimes.
pub(super) const CACHE_DIRECTORY: &str = "runtimes";

/// Call of `runtime.sh`, which provides the runtimes and then runs a step.
pub(super) struct RuntimeWrapper {
    /// Arguments that precede the name of a step and its command.
    pub(super) args: Vec<String>,
    /// Name of the runtimes' directory in the cache: a hash of the script and its arguments.
    name: String,
}

impl RuntimeWrapper {
    /// Returns the file that the script writes each time that it has fetched these runtimes.
    pub(super) fn marker_path(&self, home: &Path) -> PathBuf {
        home.join(CACHE_DIRECTORY).join(&self.name).join("whole")
    }
}

/// Returns the script for a build that has `tools`, and sees its files at `directory`.
pub(super) async fn wrapper(
    context: &ClientContext,
    tools: &BTreeMap<RuntimeTool, String>,
    directory: &Path,
    variables: &BTreeMap<String, String>,
) -> Result<Option<RuntimeWrapper>, CommandError> {
    if tools.is_empty() {
        return Ok(None);
    }
    let [mut shipped_packages, mut npm_packages, mut build_only_packages, mut tool_package_pairs] =
        [const { Vec::new() }; 4];
    for (tool, version) in tools {
        let (list, package, version_separator) = match package_source(*tool, version) {
            PackageSource::Npm(package) => (&mut npm_packages, package, '@'),
            PackageSource::Conda(package) if tool.is_shipped() => {
                (&mut shipped_packages, package, '=')
            }
            PackageSource::Conda(package) => (&mut build_only_packages, package, '='),
        };
        list.push(if version.is_empty() {
            package.to_owned()
        } else {
            format!("{package}{version_separator}{version}")
        });
        tool_package_pairs.push(format!("{}={package}", tool.name()));
    }
    let (script, lists) = (
        include_str!("runtime.sh"),
        [shipped_packages, npm_packages, build_only_packages, tool_package_pairs]
            .map(|it| it.join(" ")),
    );
    let name =
        blake3::hash(format!("{script} {lists:?} {}", directory.display()).as_bytes()).to_hex();
    let installer = installer(context, variables.get(MIRROR_VARIABLE)).await?.display().to_string();
    let args = ["/bin/sh", "-c", script, "sh", &installer, runtime::DIRECTORY, name.as_str()]
        .map(str::to_owned);
    Ok(Some(RuntimeWrapper {
        args: args.into_iter().chain(lists).collect(),
        name: name.to_string(),
    }))
}

/// Records the exact version of a tool from a line of the script. The script prints these lines
/// before the build command can print anything.
pub(super) fn record_version(
    line: &str,
    tools: &BTreeMap<RuntimeTool, String>,
    versions: &mut BTreeMap<String, String>,
) {
    if let Some((name, version)) = line.strip_prefix("runtime: ").and_then(|it| it.split_once(' '))
        && tools.keys().any(|it| it.name() == name)
        && runtime::is_package_name(version)
    {
        versions.entry(name.to_owned()).or_insert_with(|| version.to_owned());
    }
}

/// Adds the remedies to a failure of the installer, or of a build with these `versions`.
pub(super) fn with_advice(
    mut error: CommandError,
    versions: &BTreeMap<String, String>,
) -> CommandError {
    if error.message.contains("No space left on device") {
        error.message +=
            "\nThe disk of this server is full. Whatever is below /var/cache/baton may be deleted";
    } else if error.message.contains(NOT_INSTALLED) {
        error.message += &format!(
            "\nIf conda-forge lacks that version, write fewer of its numbers under [runtime], and loosen it in a Gemfile, too. If this server has no internet, name \
             a mirror: {}. To use the servers' own programs, remove [runtime]",
            suggest(Fix::set_variable("MAMBA_CHANNEL_ALIAS").flag("--build=only"))
        );
    } else if let Some(versions) = describe_versions(versions) {
        error.message += &format!(
            "\nThe build had {versions}. If the project was made for other versions, name them under [runtime]"
        );
    }
    error
}

pub(super) fn describe_versions(versions: &BTreeMap<String, String>) -> Option<String> {
    versions
        .iter()
        .map(|(name, version)| format!("{name} {version}"))
        .reduce(|all, next| format!("{all}, {next}"))
}

/// Returns the path of the installer, which is fetched once if the server has none.
async fn installer(
    context: &ClientContext,
    mirror: Option<&String>,
) -> Result<PathBuf, CommandError> {
    let path = Path::new(DOWNLOAD_DIRECTORY).join(format!("micromamba-{MICROMAMBA_VERSION}"));
    if let Some(existing_path) = SYSTEM_INSTALLERS
        .map(PathBuf::from)
        .into_iter()
        .chain([path.clone()])
        .find(|it| it.is_file())
    {
        return Ok(existing_path);
    }
    let fetch_error = |reason: String| {
        CommandError::refused(format!(
            "[runtime] needs micromamba {MICROMAMBA_VERSION}, which cannot be fetched: {reason}\nPut it into /usr/local/bin on this server, or name a copy: \
             {}. To use the servers' own programs, remove [runtime] from baton.toml",
            suggest(Fix::set_variable(MIRROR_VARIABLE).flag("--build=only"))
        ))
    };
    let download =
        MICROMAMBA_FILES.iter().find(|(architecture, ..)| *architecture == std::env::consts::ARCH);
    let (_, name, hash) = download
        .ok_or_else(|| fetch_error(format!("baton knows none for {}", std::env::consts::ARCH)))?;
    context.print_progress(|| {
        format!("fetching micromamba {MICROMAMBA_VERSION}, which installs the runtimes")
    });
    let address = mirror
        .cloned()
        .unwrap_or_else(|| format!("{MICROMAMBA_RELEASES_URL}/{MICROMAMBA_VERSION}/{name}"));
    let bytes = fetch(&address).await.map_err(fetch_error)?;
    let verify_and_store = || {
        FileAccess::Public.ensure_directory(DOWNLOAD_DIRECTORY)?;
        let mut file = temporary_file(DOWNLOAD_DIRECTORY, "micromamba")?;
        file.write_all(&bytes).and_then(|()| file.as_file().sync_all())?;
        if Checksum::of_file(file.path())?.to_string() != *hash {
            return Err(std::io::Error::other(format!(
                "the file does not have the SHA-256 {hash}"
            )));
        }
        file.as_file().set_permissions(PermissionsExt::from_mode(0o755))?;
        file.persist(&path).map(drop).map_err(Into::into)
    };
    verify_and_store().map_err(|it| fetch_error(it.to_string())).map(|()| path)
}

async fn fetch(address: &str) -> Result<Vec<u8>, String> {
    let client =
        http_client::builder()?.redirect(Policy::limited(5)).timeout(DOWNLOAD_TIMEOUT).build();
    let response = client.map_err(http_client::describe_error)?.get(address).send().await;
    let (mut response, mut bytes) = (
        response
            .and_then(reqwest::Response::error_for_status)
            .map_err(http_client::describe_error)?,
        Vec::new(),
    );
    while let Some(chunk) = response
        .chunk()
        .await
        .map_err(http_client::describe_error)?
        .filter(|_| bytes.len() < DOWNLOAD_BYTES_MAX)
    {
        bytes.extend(chunk);
    }
    Ok(bytes)
}

/// After the build, moves the runtimes into the directory `release` if `is_shipped` is set,
/// and otherwise deletes them.
pub(super) fn ship_or_delete(
    checkout: &Path,
    release: &Path,
    is_shipped: bool,
) -> Result<(), CommandError> {
    let (installed, destination) =
        (checkout.join(runtime::DIRECTORY), release.join(runtime::DIRECTORY));
    let result = match is_shipped {
        true if installed == destination => Ok(()),
        true => std::fs::rename(&installed, destination),
        false => baton_files::remove::tree(&installed),
    };
    result.map_err(|error| {
        CommandError::refused(format!(
            "the build has not left {} as it was: {error}",
            runtime::DIRECTORY
        ))
    })
}
