//! Decides whether a source becomes a plain release: a file or a directory without a `baton.toml`.

use std::os::unix::fs::MetadataExt as _;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::RolloutPlan;
use baton_base::id::{GroupName, ServiceName};
use baton_host::store::ReleaseFile;
use baton_source::ReleaseSource;

/// Returns whether nothing in a source says how to run it.
pub fn is_candidate(source: &ReleaseSource) -> bool {
    source.is_directory_without_definition()
        || (source.path.is_file() && !ReleaseFile::has_magic(&source.path))
}

/// Returns whether a group takes a plain release.
pub async fn is_taken_by(context: &ClientContext, group: &GroupName) -> Result<bool, CommandError> {
    Ok(crate::plan::fetch(&context.client, group, None).await?.plain_service.is_some())
}

/// Makes a plain release of a source if the planned group takes one. It then sets `service`, unless
/// the user has named one. Any other source is returned as it is.
///
/// # Errors
/// The source is a single file, and the group takes no plain release.
pub fn select(
    context: &ClientContext,
    source: ReleaseSource,
    plan: &RolloutPlan,
    service: &mut Option<ServiceName>,
) -> Result<ReleaseSource, CommandError> {
    match &plan.plain_service {
        _ if !is_candidate(&source) => Ok(source),
        Some(group_service) => {
            service.get_or_insert_with(|| group_service.clone());
            if source.path.metadata().is_ok_and(|it| it.is_file() && it.mode() & 0o004 == 0) {
                context.console.warn(&format!(
                    "the file keeps its mode, so only root and the group's --owner can read it on the servers. For all users: chmod a+r {}",
                    source.path.file_name().unwrap_or_default().display()
                ));
            }
            context.run_step("reading the file", || source.into_plain())
        }
        None if source.source_kind.is_plain() => {
            Err(refusal("a directory with links to files outside of it", plan))
        }
        None if source.path.is_dir() => Ok(source),
        None => Err(refusal(
            &format!(
                "{} is neither a directory nor a release file. A single file",
                source.path.file_name().unwrap_or_default().display()
            ),
            plan,
        )),
    }
}

/// Refuses a URL before its download, unless an admin names it for a group that takes a plain release.
pub fn check_url(context: &ClientContext, plan: &RolloutPlan) -> Result<(), CommandError> {
    if context.client.remote().is_some() {
        // The server would request any address, also one inside its own network.
        return Err(CommandError::refused(
            "only an admin may let a server download a URL. With --remote, download the file first, and deploy that",
        ));
    }
    let subject = "for a repository, write git+URL. A file from a URL";
    plan.plain_service.as_ref().map(drop).ok_or_else(|| refusal(subject, plan))
}

fn refusal(subject: &str, plan: &RolloutPlan) -> CommandError {
    let create = Fix::create_group("NAME")
        .option("--servers", "SERVER,…")
        .option("--directory", "/srv/NAME");
    CommandError::refused(format!(
        "{subject} needs a group with a directory, no --kind, and no earlier release with a baton.toml, and {} is none. To make one: {}",
        plan.group,
        suggest(create)
    ))
}
