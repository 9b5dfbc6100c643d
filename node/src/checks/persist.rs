//! Whether the data that an admin expects to outlast a release does so.

use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::text::list_paths;
use baton_service::container::volumes;
use baton_service::preflight::PreflightFacts;

use crate::facts::Facts;

pub(crate) fn unkept_paths(facts: &Facts) -> Vec<Problem> {
    let servers = facts.servers.iter();
    servers.filter_map(|(name, server)| Some(unkept_on(facts, server)?.on_server(name))).collect()
}

fn unkept_on(facts: &Facts, server: &PreflightFacts) -> Option<Problem> {
    let (group, requirements, kind) =
        (&facts.group, &facts.release.requirements, ProblemKind::Persist);
    let kept_in_containers = &server.container_persist_paths;
    if !server.ignored_persist_paths.is_empty() {
        let text = format!(
            "persist has no effect for {}, because node.toml there has a `directory` of its own",
            list_paths(&server.ignored_persist_paths)
        );
        let hint = format!(
            "to consent, add these paths to `persist` under [groups.{group}] in that file, and run there"
        );
        return Some(kind.blocker(text).with_fix(Fix::reload_config().hint(hint)));
    }
    if requirements.is_image == Some(false) && !kept_in_containers.is_empty() {
        return Some(kind.blocker(format!(
            "persist keeps {} only for images, because node.toml there has [groups.{group}.container], and this release is no image. \
             Deploy an image, or give the release a group of its own",
            list_paths(kept_in_containers)
        )));
    }
    // Only the image shows whether such a path is a directory.
    let files = kept_in_containers.iter().filter(|path| volumes::looks_like_file(path));
    let files = Vec::from_iter(files.cloned());
    (requirements.is_image.is_none() && !files.is_empty()).then(|| {
        kind.with_message(format!(
            "a container keeps only directories, and {} counts as a file unless the image has such a directory. Each start would \
             lose it, so move that data into a path of persist without an ending",
            list_paths(&files)
        ))
    })
}

/// Finds a variable that names a SQLite file in the release, which is read-only.
pub(super) fn unkept_database(facts: &Facts) -> Vec<Problem> {
    let mut files = facts.servers.values().filter_map(|server| server.database_file.as_ref());
    let problem = files.find(|file| file.is_unkept).map(|file| {
        let text = format!(
            "{} names a SQLite file, and it is not in persist, so each write fails",
            file.variable
        );
        let fix = Fix::set_group(&facts.group).option("--persist", "PATH");
        let problem = ProblemKind::Persist.blocker(text).with_topic(&file.variable);
        problem.with_fix(fix.hint("use a database server, or"))
    });
    problem.into_iter().collect()
}
