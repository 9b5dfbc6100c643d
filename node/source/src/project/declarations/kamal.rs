//! Reads Kamal's `config/deploy.yml`, following the "Configuration" reference of Kamal 1 and 2.

use super::{
    Declarations, DeclaredBuild, command_args, entries, items, join_paths, parse, take, text,
    variables,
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
    let (mut declared, mut file) = match parse(project, FILE) {
        Ok(file) => (Declarations::new(FILE), file),
        Err(unread) => return Some(*unread),
    };
    // Other tools use the same file name, so require Kamal's key `service`.
    file.get("service")?;
    let mut key = |path| take(&mut file, path);
    let mut path = |name| text(&key(name)).and_then(|it| join_paths("", &it));
    declared.build = Some(DeclaredBuild {
        dockerfile: path("/builder/dockerfile").unwrap_or_else(|| "Dockerfile".to_owned()),
        context: Some(path("/builder/context").unwrap_or_default()),
        target: text(&key("/builder/target")),
        args: variables(key("/builder/args")),
    });
    let mut either = |paths: [_; 2]| paths.map(|it| text(&key(it))).into_iter().flatten().next();
    declared.ports.extend(
        either(["/proxy/app_port", "/healthcheck/port"]).and_then(|it| it.parse::<u16>().ok()),
    );
    declared.probe =
        either(["/proxy/healthcheck/path", "/healthcheck/path"]).or(Some("/up".to_owned()));
    // `env` has the lists `clear` and `secret`, or the variables themselves.
    declared.env = ["/env/clear", "/env/secret", "/env"]
        .into_iter()
        .flat_map(|it| variables(key(it)))
        .collect_map();
    declared.env.retain(|name, _| !matches!(name.as_str(), "clear" | "secret" | "tags"));
    let volumes = items(key("/volumes"));
    volumes.iter().filter_map(text).for_each(|it| declared.add_mount(project, "", &it));
    for (name, mut role) in entries(key("/servers")) {
        command_args(&take(&mut role, "/cmd"))
            .into_iter()
            .for_each(|it| declared.add_process(&name, it));
        declared.report_unused_keys(
            &role,
            &["hosts", "labels", "proxy"],
            &format!("of the role {name} in {FILE}"),
        );
    }
    for (name, accessory) in entries(key("/accessories")) {
        declared.report_unused_service("accessory", &name, &accessory);
    }
    declared.report_unused_keys(&file, &IGNORED_KEYS, &format!("of {FILE}"));
    let hooks = project.find(".kamal/hooks/*").into_iter().filter(|it| !it.ends_with(".sample"));
    declared.unused.extend(hooks.map(|it| format!("the hook {it}")));
    Some(declared)
}
