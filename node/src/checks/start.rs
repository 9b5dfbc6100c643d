//! Whether a release can start on each server.

use std::collections::{BTreeMap, BTreeSet};

use baton_api::fix::Fix;
use baton_api::health::VariablesSeverity;
use baton_api::problem::{Problem, ProblemKind};
use baton_base::collect::CollectTree as _;
use baton_host::site::{self, SiteEdition};
use baton_service::preflight::PreflightFacts;
use baton_service::requirements::missing::RequirementsReport;
use baton_service::settings_support::LocalGroupSettings;
use baton_service::site_rules::persist_conflict;
use baton_spec::site::SiteRules;

use crate::facts::Facts;

pub(super) fn server_fits(facts: &Facts) -> Vec<Problem> {
    let problems = facts.servers.iter().filter_map(|(name, server)| {
        let settings = server.local_settings.as_ref();
        let reason = unfit_reason(facts, server).or_else(|| unfit_site_reason(facts, settings?));
        let problem = reason.map(|reason| ProblemKind::Requirements.blocker(reason));
        Some(problem.or_else(|| missing_activation(facts, settings?))?.on_server(name))
    });
    problems.collect()
}

fn unfit_reason(facts: &Facts, server: &PreflightFacts) -> Option<String> {
    let requirements = &facts.release.requirements;
    if let Some((image, native)) =
        requirements.architecture.as_ref().zip(server.architectures.first())
        && !server.architectures.contains(image)
    {
        return Some(format!(
            "the image is for {image}, and the CPU is {native}. Build it with --platform linux/{native}"
        ));
    }
    let has_process = requirements.features.as_ref().is_some_and(|features| !features.is_files);
    let settings = server.local_settings.as_ref().filter(|_| has_process);
    if settings.is_some_and(LocalGroupSettings::is_site) {
        return Some(
            "nginx has the group's port, to serve releases with [files], and this one has a process. Give it a group of its own".to_owned(),
        );
    }
    if settings.is_some_and(|settings| {
        settings.activation_hash.is_some() || settings.keys.contains_key("check")
    }) {
        return Some(
            "a server with an activation command or a check refuses this release, because it has a process. Give it a group of its own".to_owned(),
        );
    }
    if let Some(name) = requirements.invalid_variable.as_ref().filter(|_| server.has_generated_unit)
    {
        return Some(format!(
            "systemd would drop the variable {} of baton.toml. Use a name of letters, digits and _, with no digit first. Spring, for \
             example, reads SERVER_PORT as server.port, and .NET reads A__B as A:B",
            name.escape_debug()
        ));
    }
    server.engine_blocker.clone()
}

/// Returns why the server's nginx site cannot apply the rules of the release.
fn unfit_site_reason(facts: &Facts, server: &LocalGroupSettings) -> Option<String> {
    let rules = &facts.release.requirements.features.as_ref()?.site;
    let kind = server.kind.filter(|kind| kind.is_site() && *rules != SiteRules::default())?;
    match server.edition {
        SiteEdition::First => Some(site::outdated_site_message(facts.group.as_str(), kind.name())),
        SiteEdition::Second => persist_conflict(rules, &server.persist),
    }
}

/// Finds a server that would switch files elsewhere than the group says, or without its activation
/// command, check or owner.
fn missing_activation(facts: &Facts, server: &LocalGroupSettings) -> Option<Problem> {
    let (group, activation) = (&facts.group, facts.settings.document.activation());
    let directory = activation.directory.as_ref()?;
    let missing_key = match (server.has_plain_directory, &server.activation_hash) {
        (false, _) => "directory",
        (true, None) if activation.command.is_some() => "activate",
        (true, _) if activation.check.is_some() && !server.keys.contains_key("check") => "check",
        (true, _) if activation.owner.is_some() && !server.keys.contains_key("owner") => "owner",
        (true, _) => return None,
    };
    let fix = Fix::set_group(group).option("--directory", directory);
    let text = format!("node.toml lacks {missing_key} under [groups.{group}]");
    let hint = "add it there and reload, or let baton write it over ssh";
    Some(ProblemKind::Requirements.blocker(text).with_fix(fix.hint(hint)))
}

pub(super) fn env_files(facts: &Facts) -> Vec<Problem> {
    let problems = facts.servers.iter().flat_map(|(name, server)| {
        server.variable_problems.iter().map(move |line| Problem {
            blocks: line.gravity == VariablesSeverity::Fatal,
            ..ProblemKind::Variables.with_message(&line.text).on_server(name)
        })
    });
    problems.collect()
}

/// Finds the programs and libraries that the servers in `names` lack, and runtimes whose versions
/// differ among all servers.
pub(crate) fn requirements(
    reports: &BTreeMap<String, RequirementsReport>,
    names: &BTreeSet<String>,
) -> Vec<Problem> {
    let (kind, mut problems) = (ProblemKind::Requirements, Vec::new());
    for (name, report) in reports.iter().filter(|(name, _)| names.contains(*name)) {
        let missing = report.missing_message.iter().map(|text| kind.blocker(text));
        let doubts = report.warnings.iter().map(|text| kind.with_message(text));
        problems.extend(missing.chain(doubts).map(|problem| problem.on_server(name)));
    }
    for binary in reports.values().flat_map(|report| report.versions.keys()).collect_set() {
        let versions = super::list_by_server(
            reports.iter().filter_map(|(name, report)| Some((name, report.versions.get(binary)?))),
        );
        let text =
            format!("the servers have different versions of {binary} ({})", versions.join("; "));
        problems.extend((versions.len() > 1).then(|| kind.with_message(text).with_topic(binary)));
    }
    problems
}
