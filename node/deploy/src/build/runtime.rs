//! Runtimes of a build, from conda-forge by micromamba. `docs/decisions/0018-runtimes.md` has the reasons.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_spec::runtime::{self, RuntimeTool};
use reqwest::redirect::Policy;

use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::http_client;
use baton_files::access::{Access, temporary_file};
use baton_source::checksum::Checksum;

/// Release of the installer, and its file for each processor with the SHA-256 that its makers publish.
const RELEASES: &str = "https://github.com/mamba-org/micromamba-releases/releases/download";
const VERSION: &str = "2.9.0-0";
const FILES: [(&str, &str, &str); 2] = [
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

/// Variable of builds that has the address of a copy of that file.
const MIRROR: &str = "MICROMAMBA_URL";

/// Places of an installer that the server has, and of the one that baton fetches.
const OF_SERVER: [&str; 2] = ["/usr/local/bin/micromamba", "/usr/bin/micromamba"];
const FETCHED: &str = "/var/cache/baton-installer";

/// Limits of that download.
const BYTES_MAX: usize = 64 * 1024 * 1024;
const FETCHED_WITHIN: Duration = Duration::from_secs(600);

/// Line of the script if the installer fails.
const NOT_INSTALLED: &str = "baton cannot install ";

/// Origin of a tool, with its package there.
enum Origin {
    Conda(&'static str),
    /// npm has each version that a `package.json` can name.
    Npm(&'static str),
}

fn origin(tool: RuntimeTool, version: &str) -> Origin {
    match tool {
        RuntimeTool::Pnpm => Origin::Npm("pnpm"),
        RuntimeTool::Yarn if matches!(version.split('.').next(), Some("" | "1")) => {
            Origin::Npm("yarn")
        }
        RuntimeTool::Yarn => Origin::Npm("@yarnpkg/cli-dist"),
        RuntimeTool::Node => Origin::Conda("nodejs"),
        RuntimeTool::Python => Origin::Conda("python"),
        RuntimeTool::Uv => Origin::Conda("uv"),
        RuntimeTool::Poetry => Origin::Conda("poetry"),
        RuntimeTool::Ruby => Origin::Conda("ruby"),
        RuntimeTool::Java => Origin::Conda("openjdk"),
        RuntimeTool::Maven => Origin::Conda("maven"),
        RuntimeTool::Gradle => Origin::Conda("gradle"),
        // The package `go` would bring a compiler for C.
        RuntimeTool::Go => Origin::Conda("go-nocgo"),
    }
}

/// Directory in the home of a build, in which the script keeps runtimes.
pub(super) const KEPT: &str = "runtimes";

/// Script that provides the runtimes.
pub(super) struct Wrapper {
    /// Words that stand before the name of a step and its command.
    pub(super) words: Vec<String>,
    name: String,
}

impl Wrapper {
    /// Returns the file that the script writes each time that it has fetched these runtimes.
    pub(super) fn mark(&self, home: &Path) -> PathBuf {
        home.join(KEPT).join(&self.name).join("whole")
    }
}

/// Returns the script for a build that has `tools`, and sees its files at `directory`.
pub(super) async fn wrapper(
    caller: &Caller,
    tools: &BTreeMap<RuntimeTool, String>,
    directory: &Path,
    variables: &BTreeMap<String, String>,
) -> Result<Option<Wrapper>, Failed> {
    if tools.is_empty() {
        return Ok(None);
    }
    let [mut shipped, mut of_npm, mut only_built, mut named] = [const { Vec::new() }; 4];
    for (tool, version) in tools {
        let (list, package, sign) = match origin(*tool, version) {
            Origin::Npm(package) => (&mut of_npm, package, '@'),
            Origin::Conda(package) if tool.is_shipped() => (&mut shipped, package, '='),
            Origin::Conda(package) => (&mut only_built, package, '='),
        };
        list.push(if version.is_empty() {
            package.to_owned()
        } else {
            format!("{package}{sign}{version}")
        });
        named.push(format!("{}={package}", tool.name()));
    }
    let (script, lists) =
        (include_str!("runtime.sh"), [shipped, of_npm, only_built, named].map(|it| it.join(" ")));
    let name =
        blake3::hash(format!("{script} {lists:?} {}", directory.display()).as_bytes()).to_hex();
    let installer = installer(caller, variables.get(MIRROR)).await?.display().to_string();
    let words = ["/bin/sh", "-c", script, "sh", &installer, runtime::DIRECTORY, name.as_str()]
        .map(str::to_owned);
    Ok(Some(Wrapper { words: words.into_iter().chain(lists).collect(), name: name.to_string() }))
}

/// Takes the exact version from a line of the script. It prints these before the command can print anything.
pub(super) fn note(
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
pub(super) fn with_advice(mut failed: Failed, versions: &BTreeMap<String, String>) -> Failed {
    if failed.message.contains("No space left on device") {
        failed.message +=
            "\nThe disk of this server is full. Whatever is below /var/cache/baton may be deleted";
    } else if failed.message.contains(NOT_INSTALLED) {
        failed.message += "\nIf conda-forge lacks that version, write fewer of its numbers under [runtime], and loosen it in a Gemfile, too. If this server has no internet, name \
                           a mirror: baton env set MAMBA_CHANNEL_ALIAS --build=only. To use the servers' own programs, remove [runtime]";
    } else if let Some(versions) = in_words(versions) {
        failed.message += &format!(
            "\nThe build had {versions}. If the project was made for other versions, name them under [runtime]"
        );
    }
    failed
}

/// Names the versions of a build, if it has any.
pub(super) fn in_words(versions: &BTreeMap<String, String>) -> Option<String> {
    versions
        .iter()
        .map(|(name, version)| format!("{name} {version}"))
        .reduce(|all, next| format!("{all}, {next}"))
}

/// Returns the path of the installer, which is fetched once if the server has none.
async fn installer(caller: &Caller, mirror: Option<&String>) -> Result<PathBuf, Failed> {
    let path = Path::new(FETCHED).join(format!("micromamba-{VERSION}"));
    if let Some(found) =
        OF_SERVER.map(PathBuf::from).into_iter().chain([path.clone()]).find(|it| it.is_file())
    {
        return Ok(found);
    }
    let failed = |why: String| {
        Failed::refused(format!(
            "[runtime] needs micromamba {VERSION}, which cannot be fetched: {why}\nPut it into /usr/local/bin on this server, or name a copy: baton \
             env set {MIRROR} --build=only. To use the servers' own programs, remove [runtime] from baton.toml"
        ))
    };
    let own = FILES.iter().find(|(processor, ..)| *processor == std::env::consts::ARCH);
    let (_, name, hash) =
        own.ok_or_else(|| failed(format!("baton knows none for {}", std::env::consts::ARCH)))?;
    caller.tell(|| format!("fetching micromamba {VERSION}, which installs the runtimes"));
    let address = mirror.cloned().unwrap_or_else(|| format!("{RELEASES}/{VERSION}/{name}"));
    let bytes = fetch(&address).await.map_err(failed)?;
    let stored = || {
        Access::Public.directory(FETCHED)?;
        let mut file = temporary_file(FETCHED, "micromamba")?;
        file.write_all(&bytes).and_then(|()| file.as_file().sync_all())?;
        if Checksum::of(file.path())?.to_string() != *hash {
            return Err(std::io::Error::other(format!(
                "the file does not have the SHA-256 {hash}"
            )));
        }
        file.as_file().set_permissions(PermissionsExt::from_mode(0o755))?;
        file.persist(&path).map(drop).map_err(Into::into)
    };
    stored().map_err(|it| failed(it.to_string())).map(|()| path)
}

async fn fetch(address: &str) -> Result<Vec<u8>, String> {
    let client =
        http_client::builder()?.redirect(Policy::limited(5)).timeout(FETCHED_WITHIN).build();
    let answer = client.map_err(http_client::reason)?.get(address).send().await;
    let (mut answer, mut bytes) = (
        answer.and_then(reqwest::Response::error_for_status).map_err(http_client::reason)?,
        Vec::new(),
    );
    while let Some(chunk) =
        answer.chunk().await.map_err(http_client::reason)?.filter(|_| bytes.len() < BYTES_MAX)
    {
        bytes.extend(chunk);
    }
    Ok(bytes)
}

/// Leaves the runtimes in the files of the `release` if they are `shipped`, and otherwise deletes them. The build has ended.
pub(super) fn settle(checkout: &Path, release: &Path, shipped: bool) -> Result<(), Failed> {
    let (made, wanted) = (checkout.join(runtime::DIRECTORY), release.join(runtime::DIRECTORY));
    let settled = match shipped {
        true if made == wanted => Ok(()),
        true => std::fs::rename(&made, wanted),
        false => baton_files::remove::tree(&made),
    };
    settled.map_err(|error| {
        Failed::refused(format!("the build has not left {} as it was: {error}", runtime::DIRECTORY))
    })
}
