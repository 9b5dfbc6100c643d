//! Finds and reads the service definition (`baton.toml`) for a directory that is to be deployed.
//!
//! If the directory has none, the file comes from the project whose build `output` the directory
//! is, or from the group's current release.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_base::id::{GroupName, ServiceName};
use baton_spec::service::{self, ServiceFile, ServiceSpec};

use super::ReleaseSource;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::view::ReleaseView;
use baton_files::access::FileAccess;
use baton_files::paths::current_link;
use baton_files::runnable::{SERVICE_FILE, load_service_file, read_service_file};

/// Returns the directory with the files of a release that is staged on this node.
pub fn release_tree_path(data_dir: &Path, release: &ReleaseView) -> PathBuf {
    data_dir.join("releases").join(&release.service).join(&release.id).join("tree")
}

/// Returns whether the source is a commit whose `baton.toml` has a `[build]`.
pub fn needs_build(source: &ReleaseSource) -> Result<bool, CommandError> {
    Ok(read_definition(source)?.1.build.is_some())
}

/// Returns the text and the parsed form of a commit's `baton.toml`. Both are empty for other
/// sources, which are never built.
pub fn read_definition(source: &ReleaseSource) -> Result<(String, ServiceFile), CommandError> {
    if !source.is_commit {
        return Ok(Default::default());
    }
    let text = read_service_file(&source.path).map_err(CommandError::refused)?.unwrap_or_default();
    let file = service::parse(&text);
    let file = file.map_err(|error| CommandError::refused(format!("{SERVICE_FILE}: {error}")))?;
    Ok((text, file))
}

/// Returns the text of the directory's `baton.toml`, the `output` of its build, and whether the
/// service only serves files.
fn read_build_output(directory: &Path) -> Option<(String, PathBuf, bool)> {
    let text = read_service_file(directory).ok()??;
    let file = service::parse(&text).ok()?;
    let output = file.build?.output()?.as_str().into();
    Some((text, output, file.spec.is_some_and(|it| it.is_files_only)))
}

/// Rejects a site's source directory where its build output is expected, because the web server
/// would publish all the sources.
pub(crate) fn reject_unbuilt(directory: &Path) -> Result<(), CommandError> {
    // `root` is the number of directories between `baton.toml` and the root of the build.
    if load_service_file(directory)
        .is_ok_and(|file| file.build.is_some_and(|it| it.levels_to_root > 0))
    {
        return Err(CommandError::refused(format!(
            "the paths in the baton.toml of {} begin at its build.root, so only a build can release it: add --build",
            directory.display()
        )));
    }
    match read_build_output(directory) {
        Some((_, output, true)) if !directory.ends_with(&output) => {
            Err(CommandError::refused(format!(
                "the baton.toml of {} releases only {output}, and this command would publish the sources. Add --build, or build it \
             yourself and deploy {output}. If these are the built files, remove [build] from their baton.toml",
                directory.display(),
                output = output.display()
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the path and the text of the `baton.toml` that names a directory as the `output` of its
/// build.
fn project_definition(directory: &Path) -> Option<(PathBuf, String)> {
    directory.ancestors().skip(1).find_map(|project| {
        let (text, output, _) = read_build_output(project)?;
        (project.join(output) == directory).then(|| (project.join(SERVICE_FILE), text))
    })
}

/// If `directory` is the `output` of a project and has no `baton.toml`, returns the path of the
/// project's file.
pub fn inherited_definition_path(directory: &Path) -> Option<PathBuf> {
    let is_missing = directory.join(SERVICE_FILE).symlink_metadata().is_err();
    project_definition(directory).filter(|_| is_missing).map(|(path, _)| path)
}

/// Returns whether the project in the current directory has a `[build]`.
///
/// # Errors
/// The directory has no `baton.toml`. It could then be anything, such as a home directory.
pub fn current_project_has_build() -> Result<bool, CommandError> {
    let text = read_service_file(Path::new(".")).map_err(CommandError::refused)?.ok_or_else(|| {
        let here = std::env::current_dir().unwrap_or_default();
        let advice = match here.ancestors().find(|parent| parent.join(SERVICE_FILE).is_file()) {
            Some(project) => format!("Run the command in {}, which has one", project.display()),
            None => "To write one for the project in it: baton new".to_owned(),
        };
        CommandError::refused(format!("the current directory has no baton.toml. {advice}. Or name a directory or a version: baton deploy --help"))
    })?;
    Ok(service::parse(&text)
        .map_err(|error| CommandError::refused(format!("{SERVICE_FILE}: {error}")))?
        .build
        .is_some())
}

/// Returns the service name from the directory's `baton.toml`, or else from the project whose
/// `output` the directory is.
pub fn service_of(directory: &Path) -> Option<ServiceName> {
    let directory = directory.canonicalize().ok()?;
    let own_text = read_service_file(&directory).ok()?;
    service::parse(&own_text.or_else(|| project_definition(&directory).map(|(_, text)| text))?)
        .ok()?
        .service
}

/// Dry run of [`copy_from_project`], for plans: returns whether the file would be copied, and
/// prints that.
pub fn would_copy_from_project(context: &ClientContext, directory: &Path) -> bool {
    let Some(source) = inherited_definition_path(directory) else { return false };
    context.print_progress(|| {
        format!(
            "{} has no baton.toml; baton deploy copies {}",
            directory.display(),
            source.display()
        )
    });
    true
}

/// Returns the service spec that a release of the directory would have. Ignores errors in
/// `baton.toml`, because packing reports them.
pub fn spec_of(directory: &Path) -> Option<ServiceSpec> {
    let own_text = read_service_file(directory).ok()?;
    service::parse(&own_text.or_else(|| project_definition(directory).map(|(_, text)| text))?)
        .ok()?
        .spec
}

/// Returns the service spec of the group's current release on this server.
pub fn current_spec(data_dir: &Path, group: &GroupName) -> Option<ServiceSpec> {
    spec_of(&current_link(data_dir, group).canonicalize().ok()?)
}

/// Copies a project's `baton.toml` into the `output` directory of its build. Refuses a different
/// file there that is older, because that is most likely an earlier copy.
pub fn copy_from_project(context: &ClientContext, directory: &Path) -> Result<(), CommandError> {
    let Some((source, text)) = project_definition(directory) else { return Ok(()) };
    let target_path = directory.join(SERVICE_FILE);
    if target_path.symlink_metadata().is_err() {
        context.print_progress(|| format!("using {}", source.display()));
        let result = FileAccess::Public
            .create_new_file(&target_path)
            .and_then(|mut file| file.write_all(text.as_bytes()));
        return result.map_err(|error| {
            CommandError::refused(format!("{} cannot be written: {error}", target_path.display()))
        });
    }
    let modified_at = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    if read_service_file(directory).ok().flatten() != Some(text)
        && modified_at(&target_path) < modified_at(&source)
    {
        let (target_path, source) = (target_path.display(), source.display());
        return Err(CommandError::refused(format!(
            "{target_path} counts, and {source} was changed later. To use that one, delete the first. To use the first, touch it"
        )));
    }
    Ok(())
}

/// Copies `baton.toml` from the group's current release into a directory that has none, as after an
/// adoption. Returns the version of that release if the file was copied.
pub async fn copy_from_current_release(
    context: &ClientContext,
    group: &GroupName,
    directory: &Path,
) -> Result<Option<String>, CommandError> {
    let target_path = directory.join(SERVICE_FILE);
    // A link counts as a file. Its target may lie outside the directory, and this command runs as
    // root.
    if target_path.symlink_metadata().is_ok() {
        return Ok(None);
    }
    let status = context.client.status().await?;
    let group_status = status.group(group);
    let Some((service, version)) =
        group_status.and_then(|view| Some((view.service.as_ref()?, view.version.as_ref()?)))
    else {
        return Ok(None);
    };
    let releases = context.client.releases().await?;
    let release = releases.iter().find(|release| {
        release.staged_here && release.service == *service && release.version == *version
    });
    let Some(release) = release else { return Ok(None) };
    let source = release_tree_path(&context.data_dir, release).join(SERVICE_FILE);
    std::fs::copy(&source, &target_path).map_err(|error| {
        CommandError::refused(format!("{} cannot be written: {error}", target_path.display()))
    })?;
    Ok(Some(version.clone()))
}
