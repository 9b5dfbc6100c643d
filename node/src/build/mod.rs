//! Builds of releases. If the `baton.toml` of a repository, or of a directory with `--build`, has a `[build]`, its command runs before the files become a release.
//!
//! The files are then those of a stranger. Root reads them next, and must not follow a link out of them.
//!
//! * `sources`: the hash of the files before the build; `unit`: runs the command, as a user of its own; `guard`: cleans up after it

mod guard;
mod journal;
mod sources;
mod unit;

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use baton_protocol::artifact::build::{BuildRecord, Choice, EarlierBuild, Wish};
use baton_protocol::artifact::path::SafePath;
use baton_protocol::id::{GroupName, ServiceName, Version};

use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_api::wall_clock::date_version;
use baton_files::access::Access;
use baton_files::runnable::SERVICE_FILE;
use baton_source::Source;
use baton_source::definition::{definition_of, files_of};
use guard::Guard;
pub(crate) use guard::is_under_way;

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
    /// Process that deletes the files of the build once this value is gone, also if this command is killed.
    _guard: Option<Guard>,
}

impl Built {
    fn as_it_is(path: PathBuf, version: Option<Version>) -> Self {
        Self::Files(Box::new(Files { path, version, record: None, _guard: None }))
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
    let version = version.or(source.version.as_ref());
    // Without a service and its definition, the daemon refuses the files, and says why.
    let (Some(build), Some(service), true) = (file.build, service, file.spec.is_some()) else {
        return Ok(Built::as_it_is(source.path.clone(), version.cloned()));
    };
    let (sources, builds) = (sources::hash(&source.path)?, caller.client.builds(&group).await?);
    let wish = Wish { service, version, origin: source.origin.as_ref(), sources };
    let version = match wish.choose(&builds.releases) {
        Choice::Reuse(earlier) => return reuse(caller, earlier).await,
        Choice::First => version.cloned().unwrap_or_else(date_version),
        Choice::Again(version, earlier) => {
            caller.tell(|| {
                format!("{}, so this build gets the version {version}", difference(earlier))
            });
            version
        }
        Choice::Taken(earlier) => {
            return Err(Failed::refused(format!(
                "{}; choose another --version",
                difference(earlier)
            )));
        }
    };
    let directory = caller.client.build_directory(&group).await?;
    caller.tell(|| format!("building {service} in {}", directory.display()));
    let mut guard = Guard::start(group, &source.path)?;
    let variables = take_variables(caller, group).await?;
    if caller.client.builds(&group).await?.variables != builds.variables {
        let message =
            format!("the variables of {group} have just changed; run the same command again");
        return Err(Failed { message, exit: Exit::Conflict });
    }
    let (begun, commit) = (Instant::now(), source.origin.as_ref().map(|it| it.commit.as_str()));
    let job = unit::Job {
        group,
        directory: &directory,
        checkout: &source.path,
        version: &version,
        commit,
        variables,
        build: &build,
    };
    let built = unit::run(caller, job).await;
    guard.stop_build().await;
    if let Err(failed) = built {
        return Err(with_withheld(caller, group, failed).await);
    }
    caller.tell(|| format!("built in {} s", begun.elapsed().as_secs()));
    let path = output(&source.path, build.output.as_ref(), &text)?;
    let record = Some(BuildRecord { sources, group: group.clone(), variables: builds.variables });
    Ok(Built::Files(Box::new(Files { path, version: Some(version), record, _guard: Some(guard) })))
}

/// Returns the file with the variables of a build, if there are any. It has no name any more, so it vanishes with this process.
async fn take_variables(caller: &Caller, group: &GroupName) -> Result<Option<File>, Failed> {
    let Some(path) = caller.client.build_variables(&group).await? else { return Ok(None) };
    let file = File::open(&path).and_then(|file| std::fs::remove_file(&path).map(|()| Some(file)));
    file.map_err(|error| Failed::error(format!("{}: {error}", path.display())))
}

/// Says why an earlier release of a version is not reused.
fn difference(
    EarlierBuild { service, version, sources, other_values, .. }: &EarlierBuild,
) -> String {
    let names = Vec::from_iter(other_values.iter().map(String::as_str)).join(", ");
    match sources {
        _ if names.is_empty() => format!("release {service} {version} was made from other files"),
        Some(_) => format!("release {service} {version} was built with other values for {names}"),
        None => format!("release {service} {version} does not record its values for {names}"),
    }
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
            "release {service} {version} was built before; to build it again, choose another --version"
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
            "the baton.toml of this repository has a [build]. Only `baton deploy` and `baton follow` on a server run it. Or \
             build the files first, and name their directory",
        )),
    }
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
    match Access::Public.new_file(output.join(SERVICE_FILE)) {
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
