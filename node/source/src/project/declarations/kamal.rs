//! Reads Kamal's `config/deploy.yml`, following the "Configuration" reference of Kamal 1 and 2.

use super::{
    Declarations, DeclaredBuild, command_args, entries, items, join_paths, parse, scalar_text,
    take_at, variables,
};
use crate::project::files::Project;
use baton_base::collect::CollectTree as _;

const FILE: &str = "config/deploy.yml";

/// Keys that concern only Kamal's servers, registry and commands.
const IGNORED_KEYS: [&str; 10] = [
    "service",
    "image",
    "registry",
    "ssh",
    "aliases",
    "traefik",
    "builder.arch",
    "builder.remote",
    "builder.cache",
    "builder.multiarch",
];

pub(super) fn read(project: &Project) -> Option<Declarations> {
    project.find(FILE).first()?;
    let (mut declarations, mut file) = match parse(project, FILE) {
        Ok(file) => (Declarations::new(FILE), file),
        Err(error_report) => return Some(*error_report),
    };
    // Other tools use the same file name, so require Kamal's key `service`.
    file.get("service")?;
    let mut take_key = |path| take_at(&mut file, path);
    let mut take_path = |name| scalar_text(&take_key(name)).and_then(|it| join_paths("", &it));
    declarations.build = Some(DeclaredBuild {
        dockerfile: take_path("/builder/dockerfile").unwrap_or_else(|| "Dockerfile".to_owned()),
        context: Some(take_path("/builder/context").unwrap_or_default()),
        target: scalar_text(&take_key("/builder/target")),
        args: variables(take_key("/builder/args")),
    });
    let mut take_first =
        |paths: [_; 2]| paths.map(|it| scalar_text(&take_key(it))).into_iter().flatten().next();
    declarations.ports.extend(
        take_first(["/proxy/app_port", "/healthcheck/port"]).and_then(|it| it.parse::<u16>().ok()),
    );
    declarations.probe =
        take_first(["/proxy/healthcheck/path", "/healthcheck/path"]).or(Some("/up".to_owned()));
    // `env` has the lists `clear` and `secret`, or the variables themselves.
    declarations.env = ["/env/clear", "/env/secret", "/env"]
        .into_iter()
        .flat_map(|it| variables(take_key(it)))
        .collect_map();
    declarations.env.retain(|name, _| !matches!(name.as_str(), "clear" | "secret" | "tags"));
    let volumes = items(take_key("/volumes"));
    volumes.iter().filter_map(scalar_text).for_each(|it| declarations.add_mount(project, "", &it));
    for (name, mut role) in entries(take_key("/servers")) {
        command_args(&take_at(&mut role, "/cmd"))
            .into_iter()
            .for_each(|it| declarations.add_process(&name, it));
        declarations.report_unused_keys(
            &role,
            &["hosts", "labels", "proxy"],
            &format!("of the role {name} in {FILE}"),
        );
    }
    for (name, accessory) in entries(take_key("/accessories")) {
        declarations.report_unused_service("accessory", &name, &accessory);
    }
    declarations.report_unused_keys(&file, &IGNORED_KEYS, &format!("of {FILE}"));
    let hooks = project.find(".kamal/hooks/*").into_iter().filter(|it| !it.ends_with(".sample"));
    declarations.unused.extend(hooks.map(|it| format!("the hook {it}")));
    Some(declarations)
}
