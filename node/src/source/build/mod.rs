//! Builds of releases. If the `baton.toml` of a repository, or of a directory with `--build`, has a `[build]`, its command runs before the files become a release.
//!
//! The files are then those of a stranger. Root reads them next, and must not follow a link out of them.
//!
//! * `unit`: runs the command, as a user of its own

mod unit;

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use baton_protocol::artifact::origin::Origin;
use baton_protocol::artifact::path::SafePath;
use baton_protocol::artifact::service::{self, ServiceFile};
use baton_protocol::id::{GroupName, ServiceName, Version};

use super::Source;
use super::definition::files_of;
use crate::api::view::ReleaseView;
use crate::caller::Caller;
use crate::exit::{Exit, Failed};
use crate::store::{SERVICE_FILE, read_service_file};
pub(crate) use unit::is_under_way;

/// Files that are ready to be released.
pub enum Built {
    /// Directory with the files.
    Directory(PathBuf),
    /// Id of a release that the mesh has already.
    Release(String),
}

/// Release that a build is to make.
pub struct Wanted<'a> {
    /// Group that is to run the release.
    pub group: &'a GroupName,
    /// Service, instead of the one in `baton.toml`.
    pub service: Option<&'a ServiceName>,
    /// Version, instead of the one that the commit suggests.
    pub version: Option<&'a Version>,
}

/// Runs the build of a repository, if it has one. Other files are released as they are.
///
/// # Errors
/// The build has failed, or cannot run on this server.
pub async fn run(
    caller: &Caller,
    source: &Source,
    Wanted { group, service, version }: Wanted<'_>,
) -> Result<Built, Failed> {
    let (text, file) = definition_of(source)?;
    let service = service.or(file.service.as_ref());
    // Without a service and its definition, the daemon refuses the files, and says why.
    let (Some(build), Some(service), true) = (file.build, service, file.spec.is_some()) else {
        return Ok(Built::Directory(source.path.clone()));
    };
    let version = version.or(source.version.as_ref());
    if let (Some(version), Some(origin)) = (version, &source.origin)
        && let Some(release) = earlier(caller, service, version).await?
    {
        return reuse(caller, &release, origin);
    }
    let directory = caller.client.build_directory(&group).await?;
    caller.tell(|| format!("building {service} in {}", directory.display()));
    let variables = caller.client.build_variables(&group).await?;
    let begun = Instant::now();
    let built =
        unit::run(caller, group, (&directory, &source.path), variables.as_deref(), &build).await;
    // The file is in memory, and the next build replaces one that stays.
    let _ = variables.map(std::fs::remove_file);
    if let Err(failed) = built {
        return Err(with_withheld(caller, group, failed).await);
    }
    caller.tell(|| format!("built in {} s", begun.elapsed().as_secs()));
    let output = output(&source.path, build.output.as_ref(), &text)?;
    Ok(Built::Directory(output))
}

/// Adds advice to a failure that names a variable which the group has, and which builds do not get.
async fn with_withheld(caller: &Caller, group: &GroupName, mut failed: Failed) -> Failed {
    let is_named = |name: &str| {
        failed.message.split(|it: char| !it.is_alphanumeric() && it != '_').any(|word| word == name)
    };
    let variables = caller.client.variables(&group).await.unwrap_or_default();
    if let Some(name) =
        variables.into_iter().filter(|it| !it.build).map(|it| it.name).find(|it| is_named(it))
    {
        failed.message += &format!(
            "\nBuilds do not get the variable {name}. Give it a dummy value in build.command, or the real one: baton env set {name} -g {group} --build"
        );
    }
    failed
}

/// Returns the release that has this version already.
async fn earlier(
    caller: &Caller,
    service: &ServiceName,
    version: &Version,
) -> Result<Option<ReleaseView>, Failed> {
    let releases = caller.client.releases().await?;
    let is_same =
        |it: &ReleaseView| it.service == service.as_str() && it.version == version.as_str();
    Ok(releases.into_iter().find(is_same))
}

/// Uses a release instead of a build. Hardly any build makes the same files twice, and the files of a version never change.
fn reuse(caller: &Caller, release: &ReleaseView, origin: &Origin) -> Result<Built, Failed> {
    let ReleaseView { service, version, .. } = release;
    let is_of_commit =
        |it: &Origin| !it.is_modified && !origin.is_modified && it.commit == origin.commit;
    if !release.origin.as_ref().is_some_and(is_of_commit) {
        return Err(Failed::refused(format!(
            "release {service} {version} was made from other files; choose another --version"
        )));
    }
    caller.tell(|| {
        format!(
            "release {service} {version} was built before; to build it again, choose another --version"
        )
    });
    match (release.registered, release.staged_here) {
        (true, _) => Ok(Built::Release(release.id.clone())),
        // An earlier attempt has ended before the mesh knew the release.
        (false, true) => Ok(Built::Directory(files_of(&caller.data_dir, release))),
        (false, false) => Err(Failed {
            message: "another server has built this release, and the mesh does not know it yet; run the same command again"
                .to_owned(),
            exit: Exit::NoQuorum,
        }),
    }
}

/// Returns whether the files are those of a repository that has a build.
pub fn is_needed(source: &Source) -> Result<bool, Failed> {
    Ok(definition_of(source)?.1.build.is_some())
}

/// Refuses a repository that needs a build, for commands that do not build.
pub fn refuse(source: &Source) -> Result<(), Failed> {
    match definition_of(source)?.1.build {
        None => Ok(()),
        Some(_) => Err(Failed::refused(
            "the baton.toml of this repository has a [build]. Only `baton deploy` and `baton follow` on a server run it. Or \
             build the files first, and name their directory",
        )),
    }
}

/// Returns the `baton.toml` of a repository; empty for other files, which are never built.
fn definition_of(source: &Source) -> Result<(String, ServiceFile), Failed> {
    if !source.is_commit {
        return Ok(Default::default());
    }
    let text = read_service_file(&source.path).map_err(Failed::refused)?.unwrap_or_default();
    let file = service::parse(&text);
    let file = file.map_err(|error| Failed::refused(format!("{SERVICE_FILE}: {error}")))?;
    Ok((text, file))
}

/// Returns the directory to release, with a `baton.toml` in it. `definition` is the text of that in the repository.
fn output(checkout: &Path, inside: Option<&SafePath>, definition: &str) -> Result<PathBuf, Failed> {
    let Some(inside) = inside else { return Ok(checkout.to_owned()) };
    let checkout = checkout.canonicalize().map_err(Failed::error)?;
    let output = checkout.join(inside);
    // The path changes if any part of it is a link.
    if !output.is_dir() || output.canonicalize().ok().as_ref() != Some(&output) {
        return Err(Failed::refused(format!(
            "the build has made no directory {inside}, which build.output in its baton.toml names"
        )));
    }
    // This fails if there is a link of that name.
    match File::create_new(output.join(SERVICE_FILE)) {
        Ok(mut file) => file.write_all(definition.as_bytes()).map_err(Failed::error)?,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(Failed::error(format!("{}: {error}", output.display()))),
    }
    Ok(output)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_link_of_a_build_leads_out_of_its_files() {
        let (checkout, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let checkout = checkout.path().canonicalize().unwrap();
        let output = |inside: &str| output(&checkout, Some(&inside.parse().unwrap()), "text");
        assert!(output("dist").unwrap_err().message.contains("no directory dist"));
        std::fs::create_dir(checkout.join("dist")).unwrap();
        assert_eq!(output("dist").unwrap(), checkout.join("dist"));
        assert_eq!(std::fs::read_to_string(checkout.join("dist/baton.toml")).unwrap(), "text");

        std::fs::create_dir(other.path().join("web")).unwrap();
        symlink(other.path(), checkout.join("link")).unwrap();
        assert!(output("link").is_err());
        assert!(output("link/web").is_err());
        std::fs::create_dir(checkout.join("out")).unwrap();
        symlink(other.path().join("new"), checkout.join("out/baton.toml")).unwrap();
        output("out").unwrap();
        assert!(!other.path().join("new").exists());
    }
}
