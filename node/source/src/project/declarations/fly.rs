//! Reads `fly.toml`, following Fly.io's "App configuration".

use super::{
    Declarations, DeclaredBuild, command_args, entries, items, join_paths, parse, scalar_text,
    take_at, variables,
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
    let (mut declarations, mut file) = match parse(project, FILE) {
        Ok(file) => (Declarations::new(FILE), file),
        Err(error_report) => return Some(*error_report),
    };
    let mut take_key = |path| take_at(&mut file, path);
    let dockerfile = scalar_text(&take_key("/build/dockerfile")).and_then(|it| join_paths("", &it));
    declarations.build = Some(DeclaredBuild {
        dockerfile: dockerfile.unwrap_or_else(|| "Dockerfile".to_owned()),
        context: Some(String::new()),
        target: scalar_text(&take_key("/build/build-target")),
        args: variables(take_key("/build/args")),
    });
    declarations.env = variables(take_key("/env"));
    declarations.tasks.extend(
        command_args(&take_key("/deploy/release_command")).map(|it| ("release".to_owned(), it)),
    );
    declarations.volumes = items(take_key("/mounts"))
        .iter()
        .filter_map(|it| scalar_text(it.get("destination")?))
        .collect();
    let mut services =
        items(take_key("/http_service")).into_iter().chain(items(take_key("/services")));
    let mut main_service = services.next().unwrap_or_default();
    declarations.ports.extend(
        scalar_text(&take_at(&mut main_service, "/internal_port"))
            .and_then(|it| it.parse::<u16>().ok()),
    );
    let checks =
        ["/checks", "/http_checks"].map(|it| items(take_at(&mut main_service, it))).concat();
    let checks =
        checks.into_iter().chain(entries(take_key("/checks")).into_iter().map(|(_, it)| it));
    declarations.probe = checks.filter_map(|it| scalar_text(it.get("path")?)).next();
    for port in services.filter_map(|it| scalar_text(it.get("internal_port")?)) {
        declarations.unused.push(format!("the further service at port {port} of {FILE}"));
    }
    let web_process = items(take_at(&mut main_service, "/processes")).first().and_then(scalar_text);
    for (name, command) in entries(take_key("/processes")) {
        let name = if web_process.as_ref() == Some(&name) { "web" } else { &name };
        command_args(&command).into_iter().for_each(|it| declarations.add_process(name, it));
    }
    declarations.report_unused_keys(&file, &IGNORED_KEYS, &format!("of {FILE}"));
    Some(declarations)
}
