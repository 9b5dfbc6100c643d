//! Reads `fly.toml`, following Fly.io's "App configuration".

use super::{
    Declarations, DeclaredBuild, command_args, entries, items, join_paths, parse, take, text,
    variables,
};
use crate::project::files::Project;

const FILE: &str = "fly.toml";

/// Keys that concern only Fly.io's machines.
const IGNORED_KEYS: [&str; 9] = [
    "app",
    "primary_region",
    "vm",
    "swap_size_mb",
    "experimental",
    "metrics",
    "restart",
    "console_command",
    "deploy.strategy",
];

pub(super) fn read(project: &Project) -> Option<Declarations> {
    project.find(FILE).first()?;
    let (mut declared, mut file) = match parse(project, FILE) {
        Ok(file) => (Declarations::new(FILE), file),
        Err(unread) => return Some(*unread),
    };
    let mut key = |path| take(&mut file, path);
    let dockerfile = text(&key("/build/dockerfile")).and_then(|it| join_paths("", &it));
    declared.build = Some(DeclaredBuild {
        dockerfile: dockerfile.unwrap_or_else(|| "Dockerfile".to_owned()),
        context: Some(String::new()),
        target: text(&key("/build/build-target")),
        args: variables(key("/build/args")),
    });
    declared.env = variables(key("/env"));
    declared
        .tasks
        .extend(command_args(&key("/deploy/release_command")).map(|it| ("release".to_owned(), it)));
    declared.volumes =
        items(key("/mounts")).iter().filter_map(|it| text(it.get("destination")?)).collect();
    let mut services = items(key("/http_service")).into_iter().chain(items(key("/services")));
    let mut main = services.next().unwrap_or_default();
    declared
        .ports
        .extend(text(&take(&mut main, "/internal_port")).and_then(|it| it.parse::<u16>().ok()));
    let checks = ["/checks", "/http_checks"].map(|it| items(take(&mut main, it))).concat();
    let checks = checks.into_iter().chain(entries(key("/checks")).into_iter().map(|(_, it)| it));
    declared.probe = checks.filter_map(|it| text(it.get("path")?)).next();
    for port in services.filter_map(|it| text(it.get("internal_port")?)) {
        declared.unused.push(format!("the further service at port {port} of {FILE}"));
    }
    let web = items(take(&mut main, "/processes")).first().and_then(text);
    for (name, command) in entries(key("/processes")) {
        let name = if web.as_ref() == Some(&name) { "web" } else { &name };
        command_args(&command).into_iter().for_each(|it| declared.add_process(name, it));
    }
    declared.report_unused_keys(&file, &IGNORED_KEYS, &format!("of {FILE}"));
    Some(declared)
}
