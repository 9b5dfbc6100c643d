//! Whether all servers of a group see the same uploads and databases. Otherwise a user finds a file
//! on one request, and misses it on the next.

use std::path::PathBuf;

use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::text::list_paths;
use baton_base::collect::CollectTree as _;
use baton_files::paths::{is_database, is_transient};
use baton_operations::shared_storage::PathSharing;
use baton_service::home;

use crate::facts::Facts;

pub(crate) fn unshared_paths(facts: &Facts) -> Vec<Problem> {
    let [(_, first_server), _, ..] = facts.members.as_slice() else { return Vec::new() };
    // A plain release has no users who write.
    if facts.has_separate_files() || facts.release.source_kind.is_plain() {
        return Vec::new();
    }
    let with_data = facts.servers.iter().find(|(_, server)| server.has_persisted_data);
    let one_server = Fix::set_group(&facts.group)
        .option("--servers", with_data.map_or(first_server, |(name, _)| name));
    let findings = [unshared_directories(facts), unshared_database(facts), unshared_home(facts)];
    let problems = findings.into_iter().flatten().map(|(topic, text)| {
        ProblemKind::SplitData.blocker(text).with_topic(topic).with_fixes([
            one_server.clone().hint("for one server (a process then needs --second-port)"),
            Fix::separate_files(&facts.group).hint("if separate files are intended"),
        ])
    });
    problems.collect()
}

fn unshared_directories(facts: &Facts) -> Option<(&'static str, String)> {
    let kept = facts.sharing.iter().filter(|(path, _)| !is_transient(path));
    let separate =
        Vec::from_iter(kept.filter_map(|(path, (sharing, mount_point))| match sharing {
            PathSharing::Shared => None,
            PathSharing::Separate(servers) => Some((path, servers, mount_point)),
        }));
    let paths = list_paths(&Vec::from_iter(separate.iter().map(|(path, ..)| (*path).clone())));
    let (_, servers, mount_point) = separate.first()?;
    let finding =
        match !servers.is_empty() && separate.iter().all(|(_, others, _)| others == servers) {
            true => format!("{paths} is not shared with {}", servers.join(", ")),
            false => format!("each server has its own {paths}"),
        };
    let advice = match mount_point {
        Some(path) => format!(
            "Mount shared storage at {} on each server",
            list_paths(std::slice::from_ref(path))
        ),
        None => format!(
            "Name shared storage in `volumes` of [groups.{}.container] on each server",
            facts.group
        ),
    };
    let text = format!(
        "{finding}, so users will miss files that were written on another server. {advice}, or keep the files in an object store"
    );
    Some(("persist", text))
}

fn unshared_database(facts: &Facts) -> Option<(&'static str, String)> {
    let variable = facts.servers.values().find_map(|server| server.database_file.as_ref());
    let finding = match variable {
        Some(file) => format!("{} names a SQLite file", file.variable),
        None => format!("{} is a SQLite file", list_paths(&[persisted_database(facts)?.clone()])),
    };
    let count = facts.members.len();
    Some((
        "database",
        format!(
            "{finding}, and each of the {count} servers would have its own. Use a database server"
        ),
    ))
}

fn unshared_home(facts: &Facts) -> Option<(&'static str, String)> {
    let paths = facts.servers.values().flat_map(|server| &server.data_outside_persist);
    let paths = Vec::from_iter(paths.filter(|path| home::is_managed(path)).cloned().collect_set());
    let text = format!(
        "the service keeps data in its HOME, which baton copies to no other server ({}). Let it use a database or shared storage",
        list_paths(&paths)
    );
    (!paths.is_empty()).then_some(("home", text))
}

fn persisted_database(facts: &Facts) -> Option<&PathBuf> {
    facts.local_settings().flat_map(|(_, server)| &server.persist).find(|path| is_database(path))
}

/// Finds a task that would migrate only one of the servers' databases.
pub(super) fn single_task(facts: &Facts) -> Vec<Problem> {
    let tasks = &facts.release.tasks;
    let runs_once = facts.members.len() > 1 && tasks.iter().all(|task| !task.each_server);
    let finding = tasks.first().filter(|_| runs_once).zip(persisted_database(facts));
    let problem = finding.and_then(|(task, database)| {
        let text = format!(
            "each server has its own SQLite database {}, and the task {} runs on only one of them. If it changes the database, give it \
             each_server = true in baton.toml",
            list_paths(std::slice::from_ref(database)),
            task.name
        );
        let problem = ProblemKind::SingleTask.blocker(text).with_topic(&task.name);
        problem.unless_intended(facts.intentions(), "if it does not")
    });
    problem.into_iter().collect()
}
