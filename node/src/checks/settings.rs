//! Whether a release runs with the settings of its own group.

use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::text::{list_paths, override_warning};
use baton_document::GroupDocument;
use baton_document::kind::GroupKind;
use baton_service::settings_support::{LocalGroupSettings, RequestedSettings};
use baton_spec::site::SiteRules;

use crate::facts::Facts;

/// A build often writes its variables into its files, so those of staging would reach production.
pub(super) fn build_values(facts: &Facts) -> Vec<Problem> {
    let (group, version) =
        (&facts.group, facts.release.version.as_deref().unwrap_or("the release"));
    let Some((built_for, names)) = facts.release.build_values.as_ref() else { return Vec::new() };
    let names = Vec::from_iter(names.iter().map(String::as_str));
    let values = match built_for == group {
        true => "earlier values".to_owned(),
        false => format!("the values that {built_for} has"),
    };
    let text = format!(
        "{version} was built with {values} for {}, and its files may contain them",
        names.join(", ")
    );
    let rebuild = Fix::deploy_project(group).hint(format!(
        "for a build with the values of {group}, deploy the sources instead of the version"
    ));
    let problem =
        ProblemKind::BuildValues.blocker(text).with_topic(names.join(",")).with_fix(rebuild);
    let problem = problem.unless_intended(facts.intentions(), "if only the build itself uses them");
    problem.into_iter().filter(|_| !names.is_empty()).collect()
}

pub(super) fn overridden_variables(facts: &Facts) -> Vec<Problem> {
    let names = facts.settings.overriding_variables(facts.release.requirements.features.as_ref());
    let text = override_warning(facts.group.as_str(), &names);
    text.into_iter().map(|text| ProblemKind::Setting.with_message(text)).collect()
}

pub(crate) fn without_effect(facts: &Facts) -> Vec<Problem> {
    let problems = facts.local_settings().flat_map(|(name, server)| {
        without_effect_on(facts, server).into_iter().map(move |problem| problem.on_server(name))
    });
    problems.collect()
}

/// A value of `node.toml` wins by design, and a setting that nothing needs does no harm. So only the
/// settings whose absence changes what users get are blockers.
fn without_effect_on(facts: &Facts, server: &LocalGroupSettings) -> Vec<Problem> {
    let RequestedSettings { document, vars, variables } = &facts.settings;
    let GroupDocument { kind, port, second_port, .. } = &document.keys;
    let activation = document.activation();
    let (group, release) = (&facts.group, facts.release.requirements.features.as_ref());
    let is_files = release.map_or(server.shows_files, |it| it.is_files) || server.is_site();
    let warning = |text: &str| ProblemKind::Setting.with_message(text);
    let blocker = |text: &str| ProblemKind::Setting.blocker(text);
    let provision = || {
        let kind = kind.or(server.kind).map_or("", GroupKind::name);
        Fix::create_group(group).option("--kind", kind).hint("to prepare it")
    };
    let mut problems = Vec::new();
    if activation.directory.is_some()
        && server.activation_hash.is_some()
        && !server.activates_with(activation.command.as_deref())
    {
        let hint = format!("change activate under [groups.{group}] there, and run there");
        let text =
            "node.toml has another activation command than the group, and the server runs that one";
        problems.push(warning(text).with_fix(Fix::reload_config().hint(hint)));
    }
    if kind.is_some_and(|kind| server.kind != Some(kind)) {
        let text = "--kind has no effect, because the server is not prepared for it";
        problems.push(warning(text).with_fix(provision()));
    }
    if port.is_some() && server.overridden.contains("port") {
        let local_port = server.keys.get("port").map_or("another one", String::as_str);
        problems
            .push(warning(&format!("--port has no effect, because node.toml has {local_port}")));
    } else if port.is_some() && server.is_site() && !server.site_listens_on_port {
        let text = "--port has no effect, because baton's site for nginx does not have it";
        problems.push(warning(text).with_fix(provision()));
    }
    if let Some(rules) = release.map(|it| &it.site).filter(|_| !server.is_site()) {
        let text = "root, closed, open and fallback under [files] have no effect, because baton has not set up the web server. Write these rules into your own site";
        if !rules.closed.is_empty() {
            let problem = ProblemKind::PublicFiles.blocker(text).with_topic("own-site");
            problems.extend(
                problem.unless_intended(facts.intentions(), "once your site closes these paths"),
            );
        } else if *rules != SiteRules::default() {
            problems.push(warning(text));
        }
    }
    if second_port.is_some() && is_files {
        problems.push(warning("--second-port has no effect, because files switch in one step"));
    } else if second_port.is_some() && server.overridden.contains("second_port") {
        problems.push(warning(
            "--second-port has no effect, because node.toml has another one, or a unit or container that cannot run twice",
        ));
    }
    if let Some(names) = join_names(vars.intersection(&server.vars)) {
        let hint = format!("remove it from [groups.{group}] there, and run there");
        let text =
            format!("--var has no effect for {names}, because node.toml has a value of its own");
        problems.push(warning(&text).with_fix(Fix::reload_config().hint(hint)));
    }
    if let Some(names) = release.and_then(|it| join_names(vars.difference(&it.placeholders))) {
        let text =
            format!("--var has no effect for {names}, because baton.toml has no such placeholder");
        problems.push(
            warning(&text)
                .with_fix(Fix::set_variable("NAME").hint("for the service's environment")),
        );
    }
    match (join_names(variables.iter()), join_names(variables.intersection(&server.variables))) {
        (Some(names), _) if !server.takes_variables => {
            let text = format!(
                "the service does not get {names}, because a variable can run code with the rights of its unit"
            );
            let consent = Fix::config_set(format!("groups.{group}.group_env"), true);
            problems.push(blocker(&text).with_fix(consent.hint("to consent, on each of these servers")));
        }
        (Some(names), _) if is_files && server.activation_hash.is_some() => problems.push(warning(&format!(
            "the activation command does not get {names}, because it runs as root; tasks, jobs and workers do"
        ))),
        (Some(names), _) if is_files && server.kind != Some(GroupKind::Php) => {
            let text = format!(
                "the pages do not get {names}, because baton does not run the program that serves these files; tasks, jobs and workers do"
            );
            problems.push(warning(&text).with_fixes([
                Fix::create_group(group).option("--kind", "php").hint("for PHP"),
                Fix::set_variable("NAME").flag("--build=only").hint("for the build alone"),
            ]));
        }
        (_, Some(names)) => problems.push(warning(&format!(
            "the group's value has no effect for {names}, because env_file or env_command in node.toml sets another one"
        ))),
        _ => {}
    }
    problems
}

fn join_names<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names = Vec::from_iter(names.map(Into::into));
    (!names.is_empty()).then(|| list_paths(&names))
}
