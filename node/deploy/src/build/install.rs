//! First step of a build by a command: the runtimes, and `build.install`. It is left out while nothing that it can see has changed.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_spec::runtime::DIRECTORY;
use baton_spec::service::InstallStep;

use super::clean_home::CleanHome;
use super::command::{Shell, Step};
use super::compiler_caches::{self, CompilerCaches};
use super::installed::{self, Installed, Loan};
use super::{runtime, sources};
use baton_api::exit::Failed;
use baton_files::access::Access;
use baton_files::remove;
use baton_host::user;

/// Places that change with the programs and libraries of the system, against which extensions are compiled.
const OF_SYSTEM: [&str; 6] = [
    "/var/lib/dpkg/status",
    "/var/lib/rpm/rpmdb.sqlite",
    "/var/lib/rpm/Packages",
    "/etc/ld.so.cache",
    "/usr/bin",
    "/usr/local/bin",
];

/// Puts the runtimes, the dependencies and the compilers' caches among the sources, if the build has any. `variables` changes with their values.
pub(super) async fn provide(
    shell: &Shell<'_>,
    install: Option<&InstallStep>,
    command: &[String],
    variables: &str,
) -> Result<(Option<Loan>, CompilerCaches), Failed> {
    let Shell { caller, job, .. } = shell;
    let kept = Installed(installed::directory_of(job.group).map_err(failed)?);
    let mut caches = CompilerCaches::find(&kept.0, job.checkout).map_err(failed)?;
    let owner = user::id(&shell.user).map_err(failed)?;
    let home = CleanHome::new(shell.home(), owner, &kept.0);
    home.roll_back().map_err(failed)?;
    if job.is_clean {
        home.begin().map_err(failed)?;
    }
    let (mut loan, mut key) = (None, String::new());
    if install.is_none() && shell.runtimes.is_none() {
        if job.is_clean {
            compiler_caches::discard(&kept.0).map_err(failed)?;
        }
        kept.clear().and_then(|()| home.commit()).map_err(failed)?;
    } else {
        // If the home does not come back now, it does in the next build.
        key = ensure(shell, &kept, install, variables)
            .await
            .inspect_err(|_| drop(home.roll_back()))?;
        caller.step("deleting the earlier downloads", || home.commit()).map_err(failed)?;
        if shell.runtimes.is_some() {
            remove::tree(job.checkout.join(DIRECTORY)).map_err(failed)?;
        }
        loan = Some(
            caller
                .step("copying the installed files", || kept.lend(job.checkout))
                .map_err(failed)?,
        );
    }
    // Compilers miss some changes: a variable that a plugin has put into the code, or a patched dependency of the same version.
    caches
        .restore(&format!("{:?}", (key, command, variables, owner, shell.directory)))
        .map_err(failed)?;
    Ok((loan, caches))
}

fn failed(error: io::Error) -> Failed {
    let failed = Failed::refused(format!("the build failed: /var/cache/baton: {error}"));
    runtime::with_advice(failed, &Default::default())
}

/// Installs the runtimes and the dependencies, unless they are `kept`. Returns the hash of their inputs.
async fn ensure(
    shell: &Shell<'_>,
    kept: &Installed,
    install: Option<&InstallStep>,
    variables: &str,
) -> Result<String, Failed> {
    let Shell { caller, job, .. } = shell;
    let new = kept.0.join("new");
    remove::tree(&new).and_then(|()| Access::Public.new_directory(&new)).map_err(failed)?;
    let inputs = install.map_or(Ok(Vec::new()), |it| inputs(job.checkout, it))?;
    installed::copy(job.checkout, &new, &inputs).map_err(failed)?;
    let (files, owner) = (sources::hash(&new)?, user::id(&shell.user).map_err(failed)?);
    let key = || {
        let changed =
            |path: &Path| path.symlink_metadata().ok().map(|it| (it.mtime(), it.mtime_nsec()));
        let runtimes =
            shell.runtimes.as_ref().map(|it| it.mark(&shell.home())).map(|it| (changed(&it), it));
        let step = install.map(|it| (it, variables, OF_SYSTEM.map(|it| changed(it.as_ref()))));
        files
            .with(&format!(
                "{:?}",
                (env!("CARGO_PKG_VERSION"), owner, shell.directory, runtimes, step)
            ))
            .to_string()
    };
    if job.is_clean || !kept.has(&key()) {
        caller.step("making room for the installation", || kept.drop_spare()).map_err(failed)?;
        if install.is_some() {
            caller.tell(|| format!("installing the dependencies, from {}", inputs.join(", ")));
        }
        shell.give(&new)?;
        let command = install.map_or_else(|| vec!["true".to_owned()], |it| it.command.clone());
        if let Err(mut failed) = shell.run(Step::Install, &new, &command).await {
            // The next build removes it otherwise.
            let _ = remove::tree(&new);
            failed.message.extend(install.map(|_| format!(
                "\nbuild.install has seen only {}. If it needs other files of the project, add them to install_from",
                inputs.join(", ")
            )));
            return Err(failed);
        }
        compiler_caches::discard(&kept.0).map_err(failed)?;
        caller.step("storing the installation", || kept.put(&new, &key())).map_err(failed)?;
    } else if install.is_some() {
        caller.tell(|| {
            "the dependencies are installed already; to install them anew, add --clean-build"
                .to_owned()
        });
    }
    remove::tree(&new).map(|()| key()).map_err(failed)
}

/// Returns the paths of `install_from` that the project has, with the links on their way, and the targets of these within it.
fn inputs(checkout: &Path, install: &InstallStep) -> Result<Vec<String>, Failed> {
    let all = Vec::from_iter(install.from.iter().map(|it| it.as_str().to_owned()));
    let top = checkout.canonicalize().map_err(Failed::error)?;
    let target = |it: &String| {
        Some(top.join(it).canonicalize().ok()?.strip_prefix(&top).ok()?.to_str()?.to_owned())
    };
    let mut found = all.iter().cloned().chain(all.iter().filter_map(target)).collect_set();
    let on_the_way = all.iter().flat_map(|it| Path::new(it).ancestors());
    found.extend(
        on_the_way.filter(|it| top.join(it).is_symlink()).map(|it| it.display().to_string()),
    );
    found.retain(|it| {
        !it.is_empty() && installed::is_inside(&top, it) && top.join(it).symlink_metadata().is_ok()
    });
    if found.is_empty() {
        return Err(Failed::refused(format!(
            "the project has none of the files in build.install_from, or git ignores them: {}",
            all.join(", ")
        )));
    }
    let is_below_another =
        |path: &String| found.iter().any(|it| it != path && Path::new(path).starts_with(it));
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
