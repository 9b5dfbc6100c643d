//! Builds of releases. If the `baton.toml` of a repository, or of a directory with `--build`, has a
//! `[build]`, it runs before the files become a release.
//!
//! The output of a build is untrusted. Root reads it next, and must not follow a link that leads
//! out of it.
//!
//! - `sources` hashes the files before the build. `reuse` reuses the files of another release
//!   instead of building.
//! - `command` and `image` are the two kinds of builds. `layers` removes image layers that are no
//!   longer needed.
//! - `requirements` checks the servers' requirements beforehand. `runtime` installs the tools of
//!   `[runtime]`.
//! - `install` installs runtimes and dependencies, and `install_cache` caches the result for later
//!   builds.
//! - `compiler_caches` preserves the caches that compilers write into the source tree.
//!   `cache_limit` bounds all caches, and `clean_home` hides them from a clean build.
//! - `placeholders` and `persist` stand in for the variables and the data that a build lacks.
//! - `inspection` queries the framework of a finished build for its settings.
//! - `unit` runs a build in a systemd unit with resource limits, and `guard` cleans up after it.
//! - `taint` discards the caches that a revoked key's builds have left.

mod cache_limit;
pub mod caches;
mod clean_home;
mod command;
mod compiler_caches;
mod guard;
mod image;
mod inspection;
mod install;
mod install_cache;
mod journal;
mod layers;
mod persist;
mod placeholders;
mod requirements;
mod reuse;
mod runtime;
mod sources;
mod taint;
mod unit;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Instant;

use baton_base::id::{ChunkHash, GroupName, ServiceName, Version};
use baton_mesh::trust::credential::{Credential, Permission, Signer};
use baton_release::build::{BuildDecision, BuildRecord, BuildRequest, EarlierBuild};
use baton_release::trust::release;
use baton_spec::runtime::DIRECTORY as RUNTIME;
use baton_spec::service::{BuildRecipe, BuildSpec, ServiceFile};

use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_host::keys::{local_signer, not_a_publisher};
use baton_host::versions;
use baton_rollout::log::ownership;
use baton_source::definition::{read_definition, release_tree_path};
use baton_source::{CheckoutDir, ReleaseSource};
use command::{BuildSandbox, BuildStep};
use guard::BuildGuard;
pub(crate) use guard::is_in_progress;
use image::ImageBuild;
use inspection::SettingsInspection;
use install_cache::InstallLoan;
use placeholders::Placeholders;
use taint::CacheTaint;

/// Result of the step before packing.
pub enum BuildOutput {
    Files(Box<BuiltFiles>),
    /// Id of a release that the mesh has already.
    Release(String),
}

/// Files that are ready to be released.
pub struct BuiltFiles {
    pub path: PathBuf,
    /// Version of their release.
    pub version: Option<Version>,
    /// Inputs of the build, if one has made the files.
    pub record: Option<BuildRecord>,
    /// Pending query to the framework for its settings.
    pub(crate) inspection: Option<SettingsInspection>,
    /// Runtimes and dependencies that the build has borrowed from the install cache. They are moved
    /// back after packing.
    loan: Option<InstallLoan>,
    /// Process that deletes the files of the build once this value is gone, also if this command is
    /// killed.
    _guard: Option<BuildGuard>,
    /// Directory that has the files, if they are not among the sources.
    _temp_dir: Option<CheckoutDir>,
}

impl BuiltFiles {
    fn new(path: PathBuf) -> Self {
        Self {
            path,
            version: None,
            record: None,
            inspection: None,
            loan: None,
            _guard: None,
            _temp_dir: None,
        }
    }

    /// Moves the runtimes and dependencies out of the files, for the next build.
    pub fn keep_installed(&self, context: &ClientContext) {
        let Some(loan) = &self.loan else { return };
        let return_to_cache =
            || loan.take_back(RUNTIME.as_ref(), &self.path).and_then(|()| loan.end());
        if let Err(error) = context.run_step("keeping the installed files", return_to_cache) {
            context.print_progress(|| {
                format!("the next build must copy the installed files again: {error}")
            });
        }
    }
}

impl BuildOutput {
    fn unchanged(path: PathBuf, version: Option<Version>) -> Self {
        Self::Files(Box::new(BuiltFiles { version, ..BuiltFiles::new(path) }))
    }
}

/// Release that a build is to make.
pub struct BuildTarget<'a> {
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
    context: &ClientContext,
    source: &ReleaseSource,
    BuildTarget { group, service, version, is_clean, key }: BuildTarget<'_>,
) -> Result<BuildOutput, CommandError> {
    let (definition_text, file) = read_definition(source)?;
    let service = service.or(file.service.as_ref());
    let version = version.or(source.version.as_ref());
    // Without a service and its definition, the daemon refuses the files, and says why.
    let (Some(build), Some(service), true) = (&file.build, service, file.spec.is_some()) else {
        return Ok(BuildOutput::unchanged(source.path.clone(), version.cloned()));
    };
    warn_about_uv_export(context, &build.recipe);
    let sources_hash = context.run_step("reading the sources", || sources::hash(&source.path))?;
    let builds = context.client.builds(&group).await?;
    let sources = sources_hash.with_definition(&definition_text);
    let request = BuildRequest {
        service,
        version,
        origin: source.origin.as_ref(),
        sources,
        forces_rebuild: is_clean,
    };
    let version = match request.choose(&builds.releases) {
        BuildDecision::Reuse(earlier_build) => {
            return reuse(context, group, &file, earlier_build).await;
        }
        BuildDecision::Build => {
            let taken_versions = builds.releases.iter().map(|release| release.version.clone());
            let version = version
                .cloned()
                .map_or_else(|| versions::reserve(&context.data_dir, taken_versions), Ok);
            version.map_err(|error| {
                CommandError::error(format!("{}: {error}", context.data_dir.display()))
            })?
        }
        BuildDecision::Rebuild(version, earlier_build) => {
            context.print_progress(|| {
                let reason = match is_clean {
                    true => format!("release {service} {} exists", earlier_build.version),
                    false => describe_difference(earlier_build),
                };
                format!("{reason}, so this build gets the version {version}")
            });
            version
        }
        BuildDecision::VersionTaken(earlier_build) => {
            return Err(CommandError::refused(format!(
                "{}; choose another --version",
                describe_difference(earlier_build)
            )));
        }
    };
    let mut record = BuildRecord {
        sources,
        group: group.clone(),
        variables: builds.variables,
        runtimes: BTreeMap::new(),
    };
    let reusable_builds = builds
        .releases
        .iter()
        .filter(|release| release.service == *service && !is_clean && !release.is_revoked);
    let files = match reuse::copy_matching_build(
        context,
        reusable_builds,
        sources_hash,
        (&definition_text, &file),
    )
    .await?
    {
        Some((temp_dir, runtimes)) => {
            record.runtimes = runtimes;
            let inspection = SettingsInspection::for_earlier_build(
                context,
                group,
                &file,
                (temp_dir.path(), &version),
            )
            .await;
            let files = BuiltFiles::new(temp_dir.path().to_owned());
            BuiltFiles { inspection, _temp_dir: Some(temp_dir), ..files }
        }
        None => {
            run_recipe(
                context,
                source,
                (&definition_text, &file, build),
                (service, &version, is_clean),
                key,
                &mut record,
            )
            .await?
        }
    };
    Ok(BuildOutput::Files(Box::new(BuiltFiles {
        version: Some(version),
        record: Some(record),
        ..files
    })))
}

/// Returns the release that an earlier build has made of the same sources, with the same variables.
pub(crate) async fn earlier_build(
    context: &ClientContext,
    source: &ReleaseSource,
    BuildTarget { group, service, version, .. }: BuildTarget<'_>,
) -> Option<EarlierBuild> {
    let (definition_text, file) = read_definition(source).ok()?;
    let request = BuildRequest {
        service: service.or(file.service.as_ref())?,
        version: version.or(source.version.as_ref()),
        origin: source.origin.as_ref(),
        sources: sources::hash(&source.path).ok()?.with_definition(&definition_text),
        forces_rebuild: false,
    };
    match request.choose(&context.client.builds(&group).await.ok()?.releases) {
        BuildDecision::Reuse(earlier_build) => Some(earlier_build.clone()),
        BuildDecision::Build | BuildDecision::Rebuild(..) | BuildDecision::VersionTaken(_) => None,
    }
}

/// Warns of a recipe that drops the indexes and hashes of uv's lock file.
fn warn_about_uv_export(context: &ClientContext, recipe: &BuildRecipe) {
    let BuildRecipe::Command { command, install, .. } = recipe else { return };
    let commands = install.iter().map(|install| &install.command).chain([command]);
    if commands.map(|args| args.join(" ")).any(|definition_text| {
        definition_text.contains("uv export") && definition_text.contains("--no-hashes")
    }) {
        context.console.warn(
            "warning: [build] gives uv.lock to pip without its indexes and hashes, so a public package can take the place of a private \
             one. Install with uv sync --frozen instead. For those lines: baton new --dry-run",
        );
    }
}

/// Returns the key of this server, if it signs releases.
pub(crate) fn local_publisher(context: &ClientContext) -> Result<Signer, CommandError> {
    let signer =
        local_signer(context)?.filter(|signer| !signer.credential().rights.services.is_empty());
    signer.ok_or_else(|| CommandError::refused(not_a_publisher()))
}

/// Rejects a build that a `key` on another machine may not request, or whose release nobody could
/// sign.
fn check_key(
    context: &ClientContext,
    key: Option<&Credential>,
    (group, service): (&GroupName, &ServiceName),
    recipe: &BuildRecipe,
) -> Result<(), CommandError> {
    let Some(key) = key else { return local_publisher(context).map(drop) };
    release::check_publisher(key, service)
        .map_err(|error| CommandError::refused(baton_api::with_current_names(error)))?;
    match recipe {
        BuildRecipe::Image(_) if !key.manages_builders() => {
            ownership::check_permission(key, Permission::Dockerfile, group)
                .map_err(CommandError::refused)
        }
        BuildRecipe::Image(_) | BuildRecipe::Command { .. } => Ok(()),
    }
}

/// Refuses a build for a group that runs another service. The build would get that service's
/// variables, and the group would not accept its release.
async fn check_service(
    context: &ClientContext,
    group: &GroupName,
    service: &ServiceName,
) -> Result<(), CommandError> {
    let status = context.client.status().await?;
    match status.group(group).and_then(|group| group.service.as_ref()) {
        Some(current_service) if current_service != service.as_str() => {
            Err(CommandError::refused(format!(
                "{group} runs another service than {service}: {current_service}. Give this project a group of its own: {}. \
             Or, to replace {current_service}: {}",
                suggest(
                    Fix::create_group("NAME")
                        .option("--servers", "SERVER,…")
                        .option("--port", "PORT")
                ),
                suggest(Fix::set_group(group).option("--service", service))
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the hash of the files that a build would get. Does blocking I/O.
pub(crate) fn hash_sources(source: &ReleaseSource) -> Result<ChunkHash, CommandError> {
    Ok(sources::hash(&source.path)?.with_definition(&read_definition(source)?.0))
}

/// Runs a build with the inputs in `record`, and adds the versions of its runtimes to `record`.
async fn run_recipe(
    context: &ClientContext,
    source: &ReleaseSource,
    (definition_text, file, build): (&str, &ServiceFile, &BuildSpec),
    (service, version, is_clean): (&ServiceName, &Version, bool),
    key: Option<&Credential>,
    record: &mut BuildRecord,
) -> Result<BuiltFiles, CommandError> {
    let (group, checkout, tools) = (&record.group, &source.path, &file.runtime.tools);
    let directory = context.client.build_directory(&group).await?;
    check_key(context, key, (group, service), &build.recipe)?;
    check_service(context, group, service).await?;
    requirements::check(context, group, file, build).await?;
    let mut guard = BuildGuard::start(group, checkout)?;
    let taint = CacheTaint::begin(context, group, key).await?;
    let variables = take_variables(context, group).await?;
    if context.client.builds(&group).await?.variables != record.variables {
        let message =
            format!("the variables of {group} have just changed; run the same command again");
        return Err(CommandError { message, exit: Exit::Conflict });
    }
    // The commit id is untrusted: it comes from a laptop or a CI system. Keep it only if it is
    // alphanumeric, because systemd would split other text into several variables.
    let commit = source.origin.as_ref().map(|it| it.commit.as_str());
    let commit =
        commit.filter(|commit| commit.chars().all(|character| character.is_ascii_alphanumeric()));
    let job = unit::BuildContext {
        group,
        checkout,
        version,
        commit,
        variables,
        timeout: build.timeout,
        is_clean: is_clean || taint.has_revoked_key,
        may_use_logins: key.is_none_or(Credential::manages_builders),
    };
    let (started_at, mut loan, mut caches, mut inspection) = (Instant::now(), None, None, None);
    let mut placeholders = None;
    let build_result = match &build.recipe {
        BuildRecipe::Command { command, install, .. } => {
            context.print_progress(|| format!("building {service} in {}", directory.display()));
            let steps = async {
                let persist_paths = persist_paths(context, group).await;
                let persist_paths = persist_paths.iter().filter(|_| build.output().is_none());
                persist::create_directories(checkout, &directory, persist_paths.map(Path::new));
                let mut sandbox = BuildSandbox::new(context, &job, &directory, tools).await?;
                let variables =
                    serde_json::to_string(&record.variables).map_err(CommandError::error)?;
                let (install_loan, restored_caches) =
                    install::add_installed_files(&sandbox, install.as_ref(), command, &variables)
                        .await?;
                (loan, caches) = (install_loan, Some(restored_caches));
                let placeholders = placeholders
                    .insert(Placeholders::new(&build.placeholders, &job.read_variables()?)?);
                sandbox.placeholders.clone_from(&placeholders.values);
                let runtimes = sandbox.run(BuildStep::Build, checkout, command).await?;
                if let Some(spec) = file.spec.as_ref().filter(|_| build.output().is_none()) {
                    inspection = SettingsInspection::for_build(&sandbox, spec).await;
                }
                Ok(runtimes)
            };
            steps.await.map(|it| (None, it))
        }
        BuildRecipe::Image(recipe) => {
            install_cache::ensure_directory(group)
                .and_then(|install_dir| compiler_caches::discard(&install_dir))
                .map_err(CommandError::error)?;
            let build = ImageBuild::new(context, &job, recipe)?;
            context.print_progress(|| {
                format!("building {service} from {}, with {}", recipe.dockerfile, build.engine)
            });
            build
                .run(context, &record.variables, definition_text)
                .await
                .map(|it| (Some(it), BTreeMap::new()))
        }
    };
    guard.stop_build().await;
    // The caches also stay after a failure, because the next attempt usually corrects one line.
    let keep_caches =
        || caches.map_or(Ok(()), |caches| caches.save()).and(cache_limit::enforce(context, group));
    if let Err(error) = context.run_step("keeping the caches", keep_caches) {
        context.console.warn(&format!(
            "warning: the next build may lack its caches in /var/cache/baton: {error}"
        ));
    }
    let (temp_dir, runtimes) = match build_result {
        Ok(output) => output,
        Err(error) => {
            // The next attempt then need not copy the installed files again.
            BuiltFiles { loan, ..BuiltFiles::new(checkout.clone()) }.keep_installed(context);
            let names = Vec::from_iter(
                placeholders.iter().flat_map(|it| it.values.keys()).map(String::as_str),
            );
            if names.is_empty() {
                return Err(with_variable_hint(context, group, &build.recipe, error).await);
            }
            let message = format!(
                "{}\nThe build had only placeholders for {}. If it needs a real value: {}",
                error.message,
                names.join(", "),
                suggest(Fix::set_variable("NAME").option("-g", group).flag("--build"))
            );
            return Err(CommandError { message, ..error });
        }
    };
    taint.end()?;
    let runtime_versions = runtime::describe_versions(&runtimes);
    context.print_progress(|| {
        format!(
            "built in {} s{}",
            started_at.elapsed().as_secs(),
            runtime_versions.map(|it| format!(", with {it}")).unwrap_or_default()
        )
    });
    record.runtimes = runtimes;
    let path = match &temp_dir {
        Some(temp_dir) => temp_dir.path().to_owned(),
        None => command::prepare_output(checkout, build.output(), definition_text)?,
    };
    let find_placeholder = || placeholders.map_or(Ok(None), |it| it.find_in(&path));
    if let Some((name, file)) =
        context.run_step("checking the files", find_placeholder).map_err(CommandError::error)?
    {
        BuiltFiles { loan, ..BuiltFiles::new(checkout.clone()) }.keep_installed(context);
        return Err(CommandError::refused(format!(
            "the build has written the placeholder for {name} into {file}, so it needs the real value: {}. If it needs none, take {name} out of build.placeholders",
            suggest(Fix::set_variable(&name).option("-g", group).flag("--build"))
        )));
    }
    if !tools.is_empty() {
        if let Some(loan) = loan.as_ref().filter(|_| !file.ships_runtime()) {
            // If this fails, the runtimes are deleted here, and the next build copies them.
            let _ = loan.take_back(RUNTIME.as_ref(), checkout);
        }
        runtime::ship_or_delete(checkout, &path, file.ships_runtime())?;
    }
    Ok(BuiltFiles {
        inspection,
        loan,
        _guard: Some(guard),
        _temp_dir: temp_dir,
        ..BuiltFiles::new(path)
    })
}

async fn persist_paths(context: &ClientContext, group: &GroupName) -> BTreeSet<String> {
    let status = context.client.status().await.ok();
    status.and_then(|it| Some(it.group(group)?.settings.persist.clone())).unwrap_or_default()
}

/// Returns the file with the variables of a build, if there are any. The file is unlinked, so it
/// vanishes with this process.
async fn take_variables(
    context: &ClientContext,
    group: &GroupName,
) -> Result<Option<File>, CommandError> {
    context.client.build_variables(&group).await?.as_deref().map(open_and_unlink).transpose()
}

fn open_and_unlink(path: &Path) -> Result<File, CommandError> {
    let file = File::open(path).and_then(|file| std::fs::remove_file(path).map(|()| file));
    file.map_err(|error| CommandError::error(format!("{}: {error}", path.display())))
}

/// Says why an earlier release of a version is not reused.
fn describe_difference(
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

/// Adds a hint to an error that mentions a variable which the group has, but does not pass to
/// builds.
async fn with_variable_hint(
    context: &ClientContext,
    group: &GroupName,
    recipe: &BuildRecipe,
    mut error: CommandError,
) -> CommandError {
    let is_mentioned = |name: &str| {
        error.message.split(|it: char| !it.is_alphanumeric() && it != '_').any(|word| word == name)
    };
    let variables = context.client.variables(&group).await.unwrap_or_default();
    if let Some(name) =
        variables.into_iter().filter(|it| !it.build).map(|it| it.name).find(|it| is_mentioned(it))
    {
        let remedy = match recipe {
            BuildRecipe::Command { .. } => {
                "Name it in build.placeholders, or give it the real value"
            }
            BuildRecipe::Image(_) => "Give it a dummy value in the Dockerfile, or the real one",
        };
        error.message += &format!(
            "\nBuilds do not get the variable {name}. {remedy}: {}",
            suggest(Fix::set_variable(&name).option("-g", group).flag("--build"))
        );
    }
    error
}

/// Uses an existing release instead of building. Builds are rarely reproducible, and the files of a
/// version must never change.
async fn reuse(
    context: &ClientContext,
    group: &GroupName,
    file: &ServiceFile,
    EarlierBuild { id, service, version, .. }: &EarlierBuild,
) -> Result<BuildOutput, CommandError> {
    let releases = context.client.releases().await?;
    let release = releases.iter().find(|it| it.id == id.to_string());
    let release = release.ok_or_else(|| {
        CommandError::error(format!(
            "release {service} {version} has just been deleted; run the same command again"
        ))
    })?;
    context.print_progress(|| {
        format!(
            "release {service} {version} was built before; to build it again, add --clean-build"
        )
    });
    // The variables may have changed since.
    let tree = release_tree_path(&context.data_dir, release);
    if let Some(inspection) =
        SettingsInspection::for_earlier_build(context, group, file, (&tree, version)).await
    {
        baton_api::problem::report(context, &inspection.run(context).await)?;
    }
    match (release.registered, release.staged_here) {
        (true, _) => Ok(BuildOutput::Release(release.id.clone())),
        // An earlier attempt has ended before the mesh knew the release.
        (false, true) => Ok(BuildOutput::unchanged(tree, Some(version.clone()))),
        (false, false) => Err(CommandError {
            message: "another server has built this release, and the mesh does not know it yet; run the same command again"
                .to_owned(),
            exit: Exit::NoQuorum,
        }),
    }
}

/// For commands that do not build: rejects a repository that has a `[build]`.
pub fn reject_if_build_needed(source: &ReleaseSource) -> Result<(), CommandError> {
    match read_definition(source)?.1.build {
        None => Ok(()),
        Some(_) => Err(CommandError::refused(
            "the baton.toml of this repository has a [build]. Only `baton deploy` and `baton follow` run it. Or \
             build the files first, and name their directory",
        )),
    }
}
