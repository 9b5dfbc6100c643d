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
pub(super) async fn provide(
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
    let failed = CommandError::refused(format!("the build failed: /var/cache/baton: {error}"));
    runtime::with_advice(failed, &Default::default())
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
    let new = cache.0.join("new");
    remove::tree(&new)
        .and_then(|()| FileAccess::Public.create_new_directory(&new))
        .map_err(cache_error)?;
    let inputs = install.map_or(Ok(Vec::new()), |it| inputs(job.checkout, it))?;
    install_cache::copy(job.checkout, &new, &inputs).map_err(cache_error)?;
    let (files, owner) = (sources::hash(&new)?, user::id(&sandbox.user).map_err(cache_error)?);
    let key = || {
        let changed =
            |path: &Path| path.symlink_metadata().ok().map(|it| (it.mtime(), it.mtime_nsec()));
        let runtimes = sandbox
            .runtimes
            .as_ref()
            .map(|it| it.marker_path(&sandbox.home()))
            .map(|it| (changed(&it), it));
        let step = install
            .map(|install| (install, variables, SYSTEM_PATHS.map(|it| changed(it.as_ref()))));
        files
            .with_definition(&format!(
                "{:?}",
                (env!("CARGO_PKG_VERSION"), owner, sandbox.directory, runtimes, step)
            ))
            .to_string()
    };
    if job.is_clean || !cache.has(&key()) {
        context
            .run_step("making room for the installation", || cache.drop_spare())
            .map_err(cache_error)?;
        if install.is_some() {
            context.print_progress(|| {
                format!("installing the dependencies, from {}", inputs.join(", "))
            });
        }
        sandbox.chown(&new)?;
        let command = install.map_or_else(|| vec!["true".to_owned()], |it| it.command.clone());
        if let Err(mut failed) = sandbox.run(BuildStep::Install, &new, &command).await {
            // The next build removes it otherwise.
            let _ = remove::tree(&new);
            failed.message.extend(install.map(|_| format!(
                "\nbuild.install has seen only {}. If it needs other files of the project, add them to install_from",
                inputs.join(", ")
            )));
            return Err(failed);
        }
        compiler_caches::discard(&cache.0).map_err(cache_error)?;
        context
            .run_step("storing the installation", || cache.put(&new, &key()))
            .map_err(cache_error)?;
    } else if install.is_some() {
        context.print_progress(|| {
            "the dependencies are installed already; to install them anew, add --clean-build"
                .to_owned()
        });
    }
    remove::tree(&new).map(|()| key()).map_err(cache_error)
}

/// Returns the existing paths of `install_from`, the links on the way to them, and the targets of
/// those links inside the project.
fn inputs(checkout: &Path, install: &InstallStep) -> Result<Vec<String>, CommandError> {
    let all = Vec::from_iter(install.from.iter().map(|it| it.as_str().to_owned()));
    let top = checkout.canonicalize().map_err(CommandError::error)?;
    let target = |path: &String| {
        Some(top.join(path).canonicalize().ok()?.strip_prefix(&top).ok()?.to_str()?.to_owned())
    };
    let mut found = all.iter().cloned().chain(all.iter().filter_map(target)).collect_set();
    let on_the_way = all.iter().flat_map(|it| Path::new(it).ancestors());
    found.extend(
        on_the_way.filter(|it| top.join(it).is_symlink()).map(|it| it.display().to_string()),
    );
    found.retain(|path| {
        !path.is_empty()
            && install_cache::is_inside(&top, path)
            && top.join(path).symlink_metadata().is_ok()
    });
    if found.is_empty() {
        return Err(CommandError::refused(format!(
            "the project has none of the files in build.install_from, or git ignores them: {}",
            all.join(", ")
        )));
    }
    let is_below_another = |path: &String| {
        found.iter().any(|other| other != path && Path::new(path).starts_with(other))
    };
    Ok(found.iter().filter(|it| !is_below_another(it)).cloned().collect())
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
        let found = inputs(project.path(), &InstallStep { command: Vec::new(), from }).unwrap();
        assert_eq!(found, ["lock", "out", "real/a", "real/b", "way"]);
    }
}
