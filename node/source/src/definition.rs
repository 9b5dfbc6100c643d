//! Service definition of a directory that is to be deployed.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_base::id::{GroupName, ServiceName};
use baton_spec::service::{self, ServiceFile, ServiceSpec};

use super::Source;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::view::ReleaseView;
use baton_files::access::Access;
use baton_files::paths::current_link;
use baton_files::runnable::{SERVICE_FILE, read_service_file, service_file};

/// Returns the directory with the files of a release that is staged on this node.
pub fn files_of(data_dir: &Path, release: &ReleaseView) -> PathBuf {
    data_dir.join("releases").join(&release.service).join(&release.id).join("tree")
}

/// Returns whether the files are those of a repository that has a build.
pub fn needs_build(source: &Source) -> Result<bool, Failed> {
    Ok(definition_of(source)?.1.build.is_some())
}

/// Returns the `baton.toml` of a repository; empty for other files, which are never built.
pub fn definition_of(source: &Source) -> Result<(String, ServiceFile), Failed> {
    if !source.is_commit {
        return Ok(Default::default());
    }
    let text = read_service_file(&source.path).map_err(Failed::refused)?.unwrap_or_default();
    let file = service::parse(&text);
    let file = file.map_err(|error| Failed::refused(format!("{SERVICE_FILE}: {error}")))?;
    Ok((text, file))
}

/// Returns the `baton.toml` of a directory with the `output` of its build, and whether it is for files only.
fn with_output(directory: &Path) -> Option<(String, PathBuf, bool)> {
    let text = read_service_file(directory).ok()??;
    let file = service::parse(&text).ok()?;
    let output = file.build?.output()?.as_str().into();
    Some((text, output, file.spec.is_some_and(|it| it.is_files)))
}

/// Refuses the sources of a site in the place of the result of its build. A web server would publish all of them.
pub(crate) fn refuse_unbuilt(directory: &Path) -> Result<(), Failed> {
    if service_file(directory).is_ok_and(|it| it.build.is_some_and(|it| it.root > 0)) {
        return Err(Failed::refused(format!(
            "the paths in the baton.toml of {} begin at its build.root, so only a build can release it: add --build",
            directory.display()
        )));
    }
    match with_output(directory) {
        Some((_, output, true)) if !directory.ends_with(&output) => Err(Failed::refused(format!(
            "the baton.toml of {} releases only {output}, and this command would publish the sources. Add --build, or build it \
             yourself and deploy {output}. If these are the built files, remove [build] from their baton.toml",
            directory.display(),
            output = output.display()
        ))),
        _ => Ok(()),
    }
}

/// Returns the path and the text of the `baton.toml` that names a directory as the `output` of its build.
fn of_project(directory: &Path) -> Option<(PathBuf, String)> {
    directory.ancestors().skip(1).find_map(|project| {
        let (text, output, _) = with_output(project)?;
        (project.join(output) == directory).then(|| (project.join(SERVICE_FILE), text))
    })
}

/// Returns the `baton.toml` of the project whose `output` a directory is, if the directory has none of its own.
pub(crate) fn lacking_from_project(directory: &Path) -> Option<PathBuf> {
    let lacks = directory.join(SERVICE_FILE).symlink_metadata().is_err();
    of_project(directory).filter(|_| lacks).map(|(path, _)| path)
}

/// Returns whether the project in the present directory has a `[build]`.
///
/// # Errors
/// The directory has no `baton.toml`, and may be anything, such as a home directory.
pub fn present_project_builds() -> Result<bool, Failed> {
    let text = read_service_file(Path::new(".")).map_err(Failed::refused)?.ok_or_else(|| {
        Failed::refused("the current directory has no baton.toml. To write one for the project in it: baton new. Or name a directory or a version: baton deploy --help")
    })?;
    Ok(service::parse(&text)
        .map_err(|error| Failed::refused(format!("{SERVICE_FILE}: {error}")))?
        .build
        .is_some())
}

/// Returns the service that the `baton.toml` of a directory names, or that of the project whose output it is.
pub fn service_of(directory: &Path) -> Option<ServiceName> {
    let directory = directory.canonicalize().ok()?;
    let own = read_service_file(&directory).ok()?;
    service::parse(&own.or_else(|| of_project(&directory).map(|(_, text)| text))?).ok()?.service
}

/// Returns whether a deployment would copy the `baton.toml` of its project into a directory, and says so. A plan writes nothing.
pub fn would_take_from_project(caller: &Caller, directory: &Path) -> bool {
    let Some(source) = lacking_from_project(directory) else { return false };
    caller.tell(|| {
        format!(
            "{} has no baton.toml; baton deploy copies {}",
            directory.display(),
            source.display()
        )
    });
    true
}

/// Returns the service that a release of a directory would have. Packing names the errors of its `baton.toml`.
pub fn spec_of(directory: &Path) -> Option<ServiceSpec> {
    let own = read_service_file(directory).ok()?;
    service::parse(&own.or_else(|| of_project(directory).map(|(_, text)| text))?).ok()?.spec
}

/// Returns the service of the release that a group has on this server.
pub fn spec_in_service(data_dir: &Path, group: &GroupName) -> Option<ServiceSpec> {
    spec_of(&current_link(data_dir, group).canonicalize().ok()?)
}

/// Gives the result of a build the `baton.toml` of its project, which names it as `output`.
pub fn take_from_project(caller: &Caller, directory: &Path) -> Result<(), Failed> {
    let Some((source, text)) = of_project(directory) else { return Ok(()) };
    let own = directory.join(SERVICE_FILE);
    if own.symlink_metadata().is_err() {
        caller.tell(|| format!("using {}", source.display()));
        let written =
            Access::Public.new_file(&own).and_then(|mut file| file.write_all(text.as_bytes()));
        return written
            .map_err(|it| Failed::refused(format!("{} cannot be written: {it}", own.display())));
    }
    if read_service_file(directory).ok().flatten() != Some(text) {
        let (own, source) = (own.display(), source.display());
        caller.console.warn(&format!(
            "warning: {own} counts, and differs from {source}. To use that one, delete the first"
        ));
    }
    Ok(())
}

/// Copies `baton.toml` from the present release of the group into a directory that has none, as after an adoption.
/// Returns the version of that release, if the file was copied.
pub async fn complete(
    caller: &Caller,
    group: &GroupName,
    directory: &Path,
) -> Result<Option<String>, Failed> {
    let missing = directory.join(SERVICE_FILE);
    // A link counts as a file. Its target may lie outside the directory, and this command runs as root.
    if missing.symlink_metadata().is_ok() {
        return Ok(None);
    }
    let status = caller.client.status().await?;
    let present = status.group(group);
    let Some((service, version)) =
        present.and_then(|it| Some((it.service.as_ref()?, it.version.as_ref()?)))
    else {
        return Ok(None);
    };
    let releases = caller.client.releases().await?;
    let release = releases
        .iter()
        .find(|it| it.staged_here && it.service == *service && it.version == *version);
    let Some(release) = release else { return Ok(None) };
    let source = files_of(&caller.data_dir, release).join(SERVICE_FILE);
    std::fs::copy(&source, &missing).map_err(|error| {
        Failed::refused(format!("{} cannot be written: {error}", missing.display()))
    })?;
    Ok(Some(version.clone()))
}
