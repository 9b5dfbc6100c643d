//! Builds of releases. If the `baton.toml` of a repository, or of a directory with `--build`, has a `[build]`, it runs before the files become a release.
//!
//! The files are then those of a stranger. Root reads them next, and must not follow a link out of them.
//!
//! * `sources`: the hash of the files before the build; `earlier`: files of another release that make it needless
//! * `command`, `image`: the two kinds of builds; `layers`: removes what an engine no longer needs
//! * `needs`: asks the servers beforehand; `runtime`: installs those of `[runtime]`
//! * `install`: the step for runtimes and dependencies; `installed`: keeps its result for later builds
//! * `compiler_caches`: keeps those among the sources; `cache_limit`: bounds all caches; `clean_home`: hides them from a clean build
//! * `inspection`: asks the framework of a finished build for its settings
//! * `unit`: runs either kind, within limits; `guard`: cleans up after it; `taint`: forgets what a revoked key has left

mod cache_limit;
pub mod caches;
mod clean_home;
mod command;
mod compiler_caches;
mod earlier;
mod guard;
mod image;
mod inspection;
mod install;
mod installed;
mod journal;
mod layers;
mod needs;
mod runtime;
mod sources;
mod taint;
mod unit;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Instant;

use baton_base::id::{ChunkHash, GroupName, ServiceName, Version};
use baton_mesh::trust::credential::{Credential, Permission, Signer};
use baton_release::build::{BuildDecision, BuildRecord, BuildRequest, EarlierBuild};
use baton_release::trust::release;
use baton_spec::runtime::DIRECTORY as RUNTIME;
use baton_spec::service::{BuildRecipe, BuildSpec, ServiceFile};

use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_host::keys::{NOT_A_PUBLISHER, signer_here};
use baton_host::versions;
use baton_rollout::cluster::ownership;
use baton_source::definition::{definition_of, files_of};
use baton_source::{Source, Temporary};
use command::{Shell, Step};
use guard::Guard;
pub(crate) use guard::is_under_way;
use image::ImageBuild;
use inspection::Inspection;
use installed::Loan;
use taint::Taint;

/// Result of the step before packing.
pub enum Built {
    /// Files that are ready to be released.
    Files(Box<Files>),
    /// Id of a release that the mesh has already.
    Release(String),
}

/// Files that are ready to be released.
pub struct Files {
    /// Directory with the files.
    pub path: PathBuf,
    /// Version of their release.
    pub version: Option<Version>,
    /// Inputs of the build, if one has made the files.
    pub record: Option<BuildRecord>,
    /// Question to their framework, which is still to be asked.
    pub(crate) inspection: Option<Inspection>,
    /// Runtimes and dependencies among the files.
    loan: Option<Loan>,
    /// Process that deletes the files of the build once this value is gone, also if this command is killed.
    _guard: Option<Guard>,
    /// Directory that has the files, if they are not among the sources.
    _place: Option<Temporary>,
}

impl Files {
    fn at(path: PathBuf) -> Self {
        Self {
            path,
            version: None,
            record: None,
            inspection: None,
            loan: None,
            _guard: None,
            _place: None,
        }
    }

    /// Moves the runtimes and dependencies out of the files, for the next build.
    pub fn keep_installed(&self, caller: &Caller) {
        let Some(loan) = &self.loan else { return };
        let end = || loan.take_back(RUNTIME.as_ref(), &self.path).and_then(|()| loan.end());
        if let Err(error) = caller.step("keeping the installed files", end) {
            caller.tell(|| format!("the next build must copy the installed files again: {error}"));
        }
    }
}

impl Built {
    fn as_it_is(path: PathBuf, version: Option<Version>) -> Self {
        Self::Files(Box::new(Files { version, ..Files::at(path) }))
    }
}

/// Release that a build is to make.
pub struct Wanted<'a> {
    /// Group that is to run the release.
    pub group: &'a GroupName,
    /// Service, instead of the one in `baton.toml`.
    pub service: Option<&'a ServiceName>,
    /// Version, instead of the one that the commit suggests.
    pub version: Option<&'a Version>,
    /// Whether nothing that an earlier build has made may be used.
    pub is_clean: bool,
    /// Key on another machine that has asked for the build, and signs its release.
    pub key: Option<&'a Credential>,
}

/// Runs the build of a repository, if it has one. Other files are released as they are.
///
/// # Errors
/// The build has failed, or cannot run on this server.
pub async fn run(
    caller: &Caller,
    source: &Source,
    Wanted { group, service, version, is_clean, key }: Wanted<'_>,
) -> Result<Built, Failed> {
    let (text, file) = definition_of(source)?;
    let service = service.or(file.service.as_ref());
    let version = version.or(source.version.as_ref());
    // Without a service and its definition, the daemon refuses the files, and says why.
    let (Some(build), Some(service), true) = (&file.build, service, file.spec.is_some()) else {
        return Ok(Built::as_it_is(source.path.clone(), version.cloned()));
    };
    warn_of_export(caller, &build.recipe);
    let files = caller.step("reading the sources", || sources::hash(&source.path))?;
    let builds = caller.client.builds(&group).await?;
    let sources = files.with(&text);
    let wish = BuildRequest { service, version, origin: source.origin.as_ref(), sources, is_clean };
    let version = match wish.choose(&builds.releases) {
        BuildDecision::Reuse(earlier) => return reuse(caller, earlier).await,
        BuildDecision::Build => {
            let taken = builds.releases.iter().map(|release| release.version.clone());
            let version =
                version.cloned().map_or_else(|| versions::reserve(&caller.data_dir, taken), Ok);
            version
                .map_err(|error| Failed::error(format!("{}: {error}", caller.data_dir.display())))?
        }
        BuildDecision::Rebuild(version, earlier) => {
            caller.tell(|| {
                let reason = match is_clean {
                    true => format!("release {service} {} exists", earlier.version),
                    false => difference(earlier),
                };
                format!("{reason}, so this build gets the version {version}")
            });
            version
        }
        BuildDecision::VersionTaken(earlier) => {
            return Err(Failed::refused(format!(
                "{}; choose another --version",
                difference(earlier)
            )));
        }
    };
    let mut record = BuildRecord {
        sources,
        group: group.clone(),
        variables: builds.variables,
        runtimes: BTreeMap::new(),
    };
    let own =
        builds.releases.iter().filter(|it| it.service == *service && !is_clean && !it.is_revoked);
    let files = match earlier::copy(caller, own, files, (&text, &file)).await? {
        Some((place, runtimes)) => {
            record.runtimes = runtimes;
            let files = Files::at(place.path().to_owned());
            Files { _place: Some(place), ..files }
        }
        None => {
            make(
                caller,
                source,
                (&text, &file, build),
                (service, &version, is_clean),
                key,
                &mut record,
            )
            .await?
        }
    };
    Ok(Built::Files(Box::new(Files { version: Some(version), record: Some(record), ..files })))
}

/// Returns the release that an earlier build has made of the same sources, with the same variables.
pub(crate) async fn earlier_build(
    caller: &Caller,
    source: &Source,
    Wanted { group, service, version, .. }: Wanted<'_>,
) -> Option<EarlierBuild> {
    let (text, file) = definition_of(source).ok()?;
    let wish = BuildRequest {
        service: service.or(file.service.as_ref())?,
        version: version.or(source.version.as_ref()),
        origin: source.origin.as_ref(),
        sources: sources::hash(&source.path).ok()?.with(&text),
        is_clean: false,
    };
    match wish.choose(&caller.client.builds(&group).await.ok()?.releases) {
        BuildDecision::Reuse(earlier) => Some(earlier.clone()),
        BuildDecision::Build | BuildDecision::Rebuild(..) | BuildDecision::VersionTaken(_) => None,
    }
}

/// Warns of the recipe for uv that `baton new` of 0.5.0 has proposed.
fn warn_of_export(caller: &Caller, recipe: &BuildRecipe) {
    let BuildRecipe::Command { command, install, .. } = recipe else { return };
    let commands = install.iter().map(|install| &install.command).chain([command]);
    if commands
        .map(|words| words.join(" "))
        .any(|text| text.contains("uv export") && text.contains("--no-hashes"))
    {
        caller.console.warn(
            "warning: [build] gives uv.lock to pip without its indexes and hashes, so a public package can take the place of a private \
             one. Install with uv sync --frozen instead. For those lines: baton new --dry-run",
        );
    }
}

/// Returns the key of this server, if it signs releases.
pub(crate) fn publisher_here(caller: &Caller) -> Result<Signer, Failed> {
    let signer =
        signer_here(caller)?.filter(|signer| !signer.credential().rights.services.is_empty());
    signer.ok_or_else(|| Failed::refused(NOT_A_PUBLISHER))
}

/// Refuses a build that a `key` on another machine may not ask for, or whose release nobody could sign.
fn check_key(
    caller: &Caller,
    key: Option<&Credential>,
    (group, service): (&GroupName, &ServiceName),
    recipe: &BuildRecipe,
) -> Result<(), Failed> {
    let Some(key) = key else { return publisher_here(caller).map(drop) };
    release::check(key, service)
        .map_err(|error| Failed::refused(baton_api::with_todays_names(error)))?;
    match recipe {
        BuildRecipe::Image(_) if !key.manages_builders() => {
            ownership::check_permission(key, Permission::Dockerfile, group).map_err(Failed::refused)
        }
        BuildRecipe::Image(_) | BuildRecipe::Command { .. } => Ok(()),
    }
}

/// Refuses a build that would get the variables of another service, and whose release the group would not take.
async fn check_service(
    caller: &Caller,
    group: &GroupName,
    service: &ServiceName,
) -> Result<(), Failed> {
    let status = caller.client.status().await?;
    match status.group(group).and_then(|group| group.service.as_ref()) {
        Some(own) if own != service.as_str() => Err(Failed::refused(format!(
            "{group} runs another service than {service}: {own}. Give this project a group of its own: baton group create NAME --servers SERVER,… --port PORT. \
             Or, to replace {own}: baton group set {group} --service {service}"
        ))),
        _ => Ok(()),
    }
}

/// Returns the hash of the files that a build would get. Blocks.
pub(crate) fn hash_of(source: &Source) -> Result<ChunkHash, Failed> {
    Ok(sources::hash(&source.path)?.with(&definition_of(source)?.0))
}

/// Runs a build with the inputs of the `record`, and adds its runtimes there.
async fn make(
    caller: &Caller,
    source: &Source,
    (text, file, build): (&str, &ServiceFile, &BuildSpec),
    (service, version, is_clean): (&ServiceName, &Version, bool),
    key: Option<&Credential>,
    record: &mut BuildRecord,
) -> Result<Files, Failed> {
    let (group, checkout, tools) = (&record.group, &source.path, &file.runtime.tools);
    let directory = caller.client.build_directory(&group).await?;
    check_key(caller, key, (group, service), &build.recipe)?;
    check_service(caller, group, service).await?;
    needs::check(caller, group, file, build).await?;
    let mut guard = Guard::start(group, checkout)?;
    let taint = Taint::begin(caller, group, key).await?;
    let variables = take_variables(caller, group).await?;
    if caller.client.builds(&group).await?.variables != record.variables {
        let message =
            format!("the variables of {group} have just changed; run the same command again");
        return Err(Failed { message, exit: Exit::Conflict });
    }
    // A commit comes from a laptop or a CI system, and systemd would split other text into several variables.
    let commit = source.origin.as_ref().map(|it| it.commit.as_str());
    let commit = commit.filter(|it| it.chars().all(|it| it.is_ascii_alphanumeric()));
    let job = unit::Job {
        group,
        checkout,
        version,
        commit,
        variables,
        timeout: build.timeout,
        is_clean: is_clean || taint.is_revoked,
        has_logins: key.is_none_or(Credential::manages_builders),
    };
    let (begun, mut loan, mut caches, mut inspection) = (Instant::now(), None, None, None);
    let built = match &build.recipe {
        BuildRecipe::Command { command, install, .. } => {
            caller.tell(|| format!("building {service} in {}", directory.display()));
            let steps = async {
                let shell = Shell::new(caller, &job, &directory, tools).await?;
                let variables = serde_json::to_string(&record.variables).map_err(Failed::error)?;
                let (lent, restored) =
                    install::provide(&shell, install.as_ref(), command, &variables).await?;
                (loan, caches) = (lent, Some(restored));
                let runtimes = shell.run(Step::Build, checkout, command).await?;
                if let Some(spec) = file.spec.as_ref().filter(|_| build.output().is_none()) {
                    inspection = Inspection::of(&shell, spec).await;
                }
                Ok(runtimes)
            };
            steps.await.map(|it| (None, it))
        }
        BuildRecipe::Image(recipe) => {
            installed::directory_of(group)
                .and_then(|kept| compiler_caches::discard(&kept))
                .map_err(Failed::error)?;
            let build = ImageBuild::of(caller, &job, recipe)?;
            caller.tell(|| {
                format!("building {service} from {}, with {}", recipe.dockerfile, build.engine)
            });
            build.run(caller, &record.variables, text).await.map(|it| (Some(it), BTreeMap::new()))
        }
    };
    guard.stop_build().await;
    // The caches also stay after a failure, because the next attempt usually corrects one line.
    let keep_caches =
        || caches.map_or(Ok(()), |caches| caches.save()).and(cache_limit::enforce(caller, group));
    if let Err(error) = caller.step("keeping the caches", keep_caches) {
        caller.console.warn(&format!(
            "warning: the next build may lack its caches in /var/cache/baton: {error}"
        ));
    }
    let (place, runtimes) = match built {
        Ok(built) => built,
        Err(failed) => return Err(with_withheld(caller, group, &build.recipe, failed).await),
    };
    taint.end()?;
    let with = runtime::in_words(&runtimes);
    caller.tell(|| {
        format!(
            "built in {} s{}",
            begun.elapsed().as_secs(),
            with.map(|it| format!(", with {it}")).unwrap_or_default()
        )
    });
    record.runtimes = runtimes;
    let path = match &place {
        Some(place) => place.path().to_owned(),
        None => command::output(checkout, build.output(), text)?,
    };
    if !tools.is_empty() {
        if let Some(loan) = loan.as_ref().filter(|_| !file.ships_runtime()) {
            // If this fails, the runtimes are deleted here, and the next build copies them.
            let _ = loan.take_back(RUNTIME.as_ref(), checkout);
        }
        runtime::settle(checkout, &path, file.ships_runtime())?;
    }
    Ok(Files { inspection, loan, _guard: Some(guard), _place: place, ..Files::at(path) })
}

/// Returns the file with the variables of a build, if there are any. It has no name any more, so it vanishes with this process.
async fn take_variables(caller: &Caller, group: &GroupName) -> Result<Option<File>, Failed> {
    caller.client.build_variables(&group).await?.as_deref().map(take_file).transpose()
}

/// Opens a file, and deletes its name.
fn take_file(path: &Path) -> Result<File, Failed> {
    let file = File::open(path).and_then(|file| std::fs::remove_file(path).map(|()| file));
    file.map_err(|error| Failed::error(format!("{}: {error}", path.display())))
}

/// Says why an earlier release of a version is not reused.
fn difference(
    EarlierBuild { service, version, sources, other_values, is_revoked, .. }: &EarlierBuild,
) -> String {
    let names = Vec::from_iter(other_values.iter().map(String::as_str)).join(", ");
    match sources {
        _ if *is_revoked => format!("the key of release {service} {version} was revoked"),
        _ if names.is_empty() => format!("release {service} {version} was made from other files"),
        Some(_) => format!("release {service} {version} was built with other values for {names}"),
        None => format!("release {service} {version} does not record its values for {names}"),
    }
}

/// Adds advice to a failure that names a variable which the group has, and which builds do not get.
async fn with_withheld(
    caller: &Caller,
    group: &GroupName,
    recipe: &BuildRecipe,
    mut failed: Failed,
) -> Failed {
    let is_named = |name: &str| {
        failed.message.split(|it: char| !it.is_alphanumeric() && it != '_').any(|word| word == name)
    };
    let variables = caller.client.variables(&group).await.unwrap_or_default();
    if let Some(name) =
        variables.into_iter().filter(|it| !it.build).map(|it| it.name).find(|it| is_named(it))
    {
        let place = match recipe {
            BuildRecipe::Command { .. } => "build.command",
            BuildRecipe::Image(_) => "the Dockerfile",
        };
        failed.message += &format!(
            "\nBuilds do not get the variable {name}. Give it a dummy value in {place}, or the real one: baton env set {name} -g {group} --build"
        );
    }
    failed
}

/// Uses a release instead of a build. Hardly any build makes the same files twice, and the files of a version never change.
async fn reuse(
    caller: &Caller,
    EarlierBuild { id, service, version, .. }: &EarlierBuild,
) -> Result<Built, Failed> {
    let releases = caller.client.releases().await?;
    let release = releases.iter().find(|it| it.id == id.to_string());
    let release = release.ok_or_else(|| {
        Failed::error(format!(
            "release {service} {version} has just been deleted; run the same command again"
        ))
    })?;
    caller.tell(|| {
        format!(
            "release {service} {version} was built before; to build it again, add --clean-build"
        )
    });
    match (release.registered, release.staged_here) {
        (true, _) => Ok(Built::Release(release.id.clone())),
        // An earlier attempt has ended before the mesh knew the release.
        (false, true) => Ok(Built::as_it_is(files_of(&caller.data_dir, release), Some(version.clone()))),
        (false, false) => Err(Failed {
            message: "another server has built this release, and the mesh does not know it yet; run the same command again"
                .to_owned(),
            exit: Exit::NoQuorum,
        }),
    }
}

/// Refuses a repository that needs a build, for commands that do not build.
pub fn refuse(source: &Source) -> Result<(), Failed> {
    match definition_of(source)?.1.build {
        None => Ok(()),
        Some(_) => Err(Failed::refused(
            "the baton.toml of this repository has a [build]. Only `baton deploy` and `baton follow` run it. Or \
             build the files first, and name their directory",
        )),
    }
}
