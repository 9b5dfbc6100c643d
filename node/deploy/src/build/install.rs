//! The first step of a command build: installs the runtimes, and runs `build.install`. The step is
//! skipped if none of its inputs has changed.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_spec::runtime::DIRECTORY;
use baton_spec::service::InstallStep;

use super::clean_home::CleanHome;
use super::command::{BuildSandbox, BuildStep};
use super::compiler_caches::{self, CompilerCaches};
use super::install_cache::{self, InstallCache, InstallLoan};
use super::{runtime, sources};
use baton_api::exit::CommandError;
use baton_files::access::FileAccess;
use baton_files::remove;
use baton_host::user;

/// Paths that change with the system's binaries and libraries, against which extensions are
/// compiled.
const SYSTEM_PATHS: [&str; 6] = [
    "/var/lib/dpkg/status",
    "/var/lib/rpm/rpmdb.sqlite",
    "/var/lib/rpm/Packages",
    "/etc/ld.so.cache",
    "/usr/bin",
    "/usr/local/bin",
];

/// Adds the runtimes, dependencies and compiler caches to the checkout, if the build has any.
/// `variables` is a text that changes whenever a build variable does.
pub(super) async fn add_installed_files(
    sandbox: &BuildSandbox<'_>,
    install: Option<&InstallStep>,
    command: &[String],
    variables: &str,
) -> Result<(Option<InstallLoan>, CompilerCaches), CommandError> {
    let BuildSandbox { context, job, .. } = sandbox;
    let cache = InstallCache(install_cache::ensure_directory(job.group).map_err(cache_error)?);
    let mut caches = CompilerCaches::find(&cache.0, job.checkout).map_err(cache_error)?;
    let owner = user::id(&sandbox.user).map_err(cache_error)?;
    let home = CleanHome::new(sandbox.home(), owner, &cache.0);
    home.roll_back().map_err(cache_error)?;
    if job.is_clean {
        home.begin().map_err(cache_error)?;
    }
    let (mut loan, mut key) = (None, String::new());
    if install.is_none() && sandbox.runtimes.is_none() {
        if job.is_clean {
            compiler_caches::discard(&cache.0).map_err(cache_error)?;
        }
        cache.clear().and_then(|()| home.commit()).map_err(cache_error)?;
    } else {
        // If this rollback of the home fails, the next build repeats it.
        key = ensure_installed(sandbox, &cache, install, variables)
            .await
            .inspect_err(|_| drop(home.roll_back()))?;
        context
            .run_step("deleting the earlier downloads", || home.commit())
            .map_err(cache_error)?;
        if sandbox.runtimes.is_some() {
            remove::tree(job.checkout.join(DIRECTORY)).map_err(cache_error)?;
        }
        loan = Some(
            context
                .run_step("copying the installed files", || cache.lend(job.checkout))
                .map_err(cache_error)?,
        );
    }
    // Compilers miss some changes: a variable that a plugin has put into the code, or a patched
    // dependency of the same version.
    caches
        .restore(&format!("{:?}", (key, command, variables, owner, sandbox.directory)))
        .map_err(cache_error)?;
    Ok((loan, caches))
}

fn cache_error(error: io::Error) -> CommandError {
    let build_error = CommandError::refused(format!("the build failed: /var/cache/baton: {error}"));
    runtime::with_advice(build_error, &Default::default())
}

/// Installs the runtimes and dependencies, unless `cache` has them already. Returns the hash of
/// their inputs.
async fn ensure_installed(
    sandbox: &BuildSandbox<'_>,
    cache: &InstallCache,
    install: Option<&InstallStep>,
    variables: &str,
) -> Result<String, CommandError> {
    let BuildSandbox { context, job, .. } = sandbox;
    let staging_dir = cache.0.join("new");
    remove::tree(&staging_dir)
        .and_then(|()| FileAccess::Public.create_new_directory(&staging_dir))
        .map_err(cache_error)?;
    let inputs = install.map_or(Ok(Vec::new()), |it| install_inputs(job.checkout, it))?;
    install_cache::copy(job.checkout, &staging_dir, &inputs).map_err(cache_error)?;
    let (inputs_hash, owner) =
        (sources::hash(&staging_dir)?, user::id(&sandbox.user).map_err(cache_error)?);
    // A closure, because the installation changes the runtimes' marker file, and so the key.
    let cache_key = || {
        let modified_at =
            |path: &Path| path.symlink_metadata().ok().map(|it| (it.mtime(), it.mtime_nsec()));
        let runtimes_state = sandbox
            .runtimes
            .as_ref()
            .map(|it| it.marker_path(&sandbox.home()))
            .map(|it| (modified_at(&it), it));
        let install_state = install
            .map(|install| (install, variables, SYSTEM_PATHS.map(|it| modified_at(it.as_ref()))));
        inputs_hash
            .with_definition(&format!(
                "{:?}",
                (
                    env!("CARGO_PKG_VERSION"),
                    owner,
                    sandbox.directory,
                    runtimes_state,
                    install_state
                )
            ))
            .to_string()
    };
    if job.is_clean || !cache.is_valid_for(&cache_key()) {
        context
            .run_step("making room for the installation", || cache.drop_spare())
            .map_err(cache_error)?;
        if install.is_some() {
            context.print_progress(|| {
                format!("installing the dependencies, from {}", inputs.join(", "))
            });
        }
        sandbox.chown(&staging_dir)?;
        let command = install.map_or_else(|| vec!["true".to_owned()], |it| it.command.clone());
        if let Err(mut error) = sandbox.run(BuildStep::Install, &staging_dir, &command).await {
            // If this fails, the next build removes the directory.
            let _ = remove::tree(&staging_dir);
            error.message.extend(install.map(|_| format!(
                "\nbuild.install has seen only {}. If it needs other files of the project, add them to install_from",
                inputs.join(", ")
            )));
            return Err(error);
        }
        compiler_caches::discard(&cache.0).map_err(cache_error)?;
        context
            .run_step("storing the installation", || {
                cache.store_original(&staging_dir, &cache_key())
            })
            .map_err(cache_error)?;
    } else if install.is_some() {
        context.print_progress(|| {
            "the dependencies are installed already; to install them anew, add --clean-build"
                .to_owned()
        });
    }
    remove::tree(&staging_dir).map(|()| cache_key()).map_err(cache_error)
}

/// Returns the existing paths of `install_from`, the links on the way to them, and the targets of
/// those links inside the project.
fn install_inputs(checkout: &Path, install: &InstallStep) -> Result<Vec<String>, CommandError> {
    let configured_paths =
        Vec::from_iter(install.input_paths.iter().map(|it| it.as_str().to_owned()));
    let project_root = checkout.canonicalize().map_err(CommandError::error)?;
    let link_target = |path: &String| {
        Some(
            project_root
                .join(path)
                .canonicalize()
                .ok()?
                .strip_prefix(&project_root)
                .ok()?
                .to_str()?
                .to_owned(),
        )
    };
    let mut input_paths = configured_paths
        .iter()
        .cloned()
        .chain(configured_paths.iter().filter_map(link_target))
        .collect_set();
    let ancestors = configured_paths.iter().flat_map(|it| Path::new(it).ancestors());
    input_paths.extend(
        ancestors
            .filter(|it| project_root.join(it).is_symlink())
            .map(|it| it.display().to_string()),
    );
    input_paths.retain(|path| {
        !path.is_empty()
            && install_cache::is_inside(&project_root, path)
            && project_root.join(path).symlink_metadata().is_ok()
    });
    if input_paths.is_empty() {
        return Err(CommandError::refused(format!(
            "the project has none of the files in build.install_from, or git ignores them: {}",
            configured_paths.join(", ")
        )));
    }
    let is_below_another = |path: &String| {
        input_paths.iter().any(|other| other != path && Path::new(path).starts_with(other))
    };
    Ok(input_paths.iter().filter(|it| !is_below_another(it)).cloned().collect())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn links_bring_their_targets_only_from_within_the_project() {
        let project = tempfile::tempdir().unwrap();
        let script = "mkdir real; touch real/a real/b real/c; ln -s real way; ln -s real/b lock; ln -s /etc out";
        assert!(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(&project)
                .status()
                .unwrap()
                .success()
        );
        let from = ["way/a", "lock", "out/passwd", "absent"].map(|it| it.parse().unwrap()).into();
        let found =
            install_inputs(project.path(), &InstallStep { command: Vec::new(), input_paths: from })
                .unwrap();
        assert_eq!(found, ["lock", "out", "real/a", "real/b", "way"]);
    }
}
