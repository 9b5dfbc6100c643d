//! Whether a rollout would discard data with the containers that it replaces.

use std::collections::BTreeSet;
use std::path::PathBuf;

use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::text::list_paths;
use baton_base::collect::CollectTree as _;
use baton_service::container::rescue;
use baton_service::container::stray::{DataKind, InspectionError, StrayFile};

use crate::facts::Facts;

/// Limit on the paths in a suggested command.
const SUGGESTED_PATHS_MAX: usize = 10;

pub(super) fn stray_data(facts: &Facts) -> Vec<Problem> {
    let is_lost = |file: &&StrayFile| {
        let mut volumes = facts.release.requirements.volumes.iter();
        let is_in_volume =
            file.is_in_service_container && volumes.any(|volume| file.path.starts_with(volume));
        !(file.is_in_persist || is_in_volume)
    };
    let (mut problems, mut lost_files, mut servers) = (Vec::new(), Vec::new(), Vec::new());
    for (server, report) in &facts.containers {
        match report {
            Ok(files) => {
                servers.extend(files.iter().find(is_lost).map(|_| server.clone()));
                lost_files.extend(files.iter().filter(is_lost));
            }
            Err(error) => problems.extend(uninspected(facts, server, error)),
        }
    }
    if !servers.is_empty() {
        problems.push(Problem { servers, ..lost_data(facts, &lost_files) });
    }
    problems
}

fn uninspected(facts: &Facts, server: &str, error: &InspectionError) -> Option<Problem> {
    let mut text =
        format!("baton cannot look for data outside the container's volumes: {}", error.reason);
    if let Some(name) = &error.unsaved_container {
        text += &format!(
            ". The stopped container {name} stays there for its data, so the present one cannot stay, too. Take the files that you need out of {name}, and remove it"
        );
    }
    let problem =
        ProblemKind::UninspectedContainer.blocker(text).on_server(server).with_topic(server);
    problem.unless_intended(facts.intentions(), "if the container has no data outside its volumes")
}

fn lost_data(facts: &Facts, files: &[&StrayFile]) -> Problem {
    let (group, kind) = (&facts.group, facts.settings.document.kind);
    let paths_where = |condition: &dyn Fn(&StrayFile) -> bool| {
        let paths = files.iter().filter(|file| condition(file)).map(|file| file.path.clone());
        let paths = Vec::from_iter(paths.collect_set());
        (!paths.is_empty()).then(|| list_paths(&paths))
    };
    let findings = [
        paths_where(&|file| file.kind == DataKind::Database)
            .map(|it| format!("the SQLite database {it}")),
        paths_where(&|file| file.kind == DataKind::File).map(|it| format!("files such as {it}")),
    ];
    let text = format!(
        "a container has {} outside its volumes, so the next container does not get that data. When a container stops, baton keeps \
         a copy in {}, if that has at most 1 GiB and the disk has room",
        Vec::from_iter(findings.into_iter().flatten()).join(" and "),
        rescue::directory(group).display()
    );
    let directories =
        files.iter().filter_map(|file| file.persist_argument(kind).map(PathBuf::from));
    let keep = join_paths(directories.collect_set())
        .map(|paths| Fix::set_group(group).option("--persist", paths).hint("to keep the data"));
    let relocate = paths_where(&|file| file.persist_argument(kind).is_none()).map(|paths| {
        Fix::manual(format!(
            "to keep {paths}, move it to a directory that has no files of the image, and make that a VOLUME. The steps are in baton's docs/reference/containers.md"
        ))
    });
    let disposable = files.iter().map(|file| {
        file.data_path.clone().filter(|_| file.kind == DataKind::File).unwrap_or(file.path.clone())
    });
    let discard = join_paths(disposable.collect_set()).map(|paths| {
        Fix::set_group(group)
            .option("--disposable", paths)
            .hint("if the service can do without the data")
    });
    ProblemKind::ContainerData
        .blocker(text)
        .with_fixes([keep, relocate, discard].into_iter().flatten())
}

/// A container chooses these names, and an admin pastes the command.
fn join_paths(paths: BTreeSet<PathBuf>) -> Option<String> {
    let names = paths.iter().take(SUGGESTED_PATHS_MAX).map(|path| path.display().to_string());
    names.reduce(|all, next| format!("{all},{next}")).map(|all| all.replace(char::is_control, "?"))
}
