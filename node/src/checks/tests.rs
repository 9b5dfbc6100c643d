//! Tests of the checks, on made-up facts.

use baton_api::problem::{Problem, ProblemKind, describe};
use baton_base::id::NodeId;
use baton_operations::shared_storage::PathSharing;
use baton_release::header::SourceKind;
use baton_service::preflight::PreflightFacts;
use baton_service::settings_support::LocalGroupSettings;
use serde_json::json;

use super::run;
use crate::facts::{ChangeKind, Facts};

fn two_servers() -> Facts {
    let mut facts = Facts::new("web".parse().unwrap());
    for (number, name) in [(1, "web1"), (2, "web2")] {
        let settings = LocalGroupSettings { takes_variables: true, ..Default::default() };
        let server = PreflightFacts { local_settings: Some(settings), ..Default::default() };
        facts.members.push((NodeId([number; 32]), name.to_owned()));
        facts.starting.insert(name.to_owned());
        facts.servers.insert(name.to_owned(), server);
    }
    facts
}

fn stops(facts: &Facts) -> Vec<ProblemKind> {
    run(facts).into_iter().filter(Problem::stops_command).map(|problem| problem.kind).collect()
}

fn with_upload_in_container() -> Facts {
    let mut facts = two_servers();
    let file = json!([{"path": "/app/uploads/1/cat.jpg", "kind": "File", "data_path": "/app/uploads",
        "is_in_persist": false, "is_of_service": true, "directory": "uploads"}]);
    facts.containers.insert("web2".to_owned(), Ok(serde_json::from_value(file).unwrap()));
    facts
}

#[test]
fn server_without_facts_is_listed_and_stops_nothing() {
    let mut facts = two_servers();
    assert_eq!(run(&facts), []);
    facts.servers.remove("web2");
    let [problem] = run(&facts).try_into().unwrap();
    assert_eq!((problem.kind, problem.blocks), (ProblemKind::Unchecked, false));
    assert_eq!(problem.servers, ["web2"]);
}

#[test]
fn unshared_uploads_stop_a_deployment_but_unshared_logs_do_not() {
    let mut facts = two_servers();
    let separate = || (PathSharing::Separate(Vec::new()), None);
    facts.sharing.insert("log".into(), separate());
    assert_eq!(stops(&facts), []);
    facts.sharing.insert("uploads".into(), separate());
    assert_eq!(stops(&facts), [ProblemKind::SplitData]);
    facts.release.change = ChangeKind::Restart;
    assert_eq!(stops(&facts), []);
}

#[test]
fn data_in_a_container_stops_all_but_a_rollback() {
    let mut facts = with_upload_in_container();
    let text = describe(&run(&facts)[0]);
    assert!(
        text.contains("--persist uploads\n") && text.ends_with("--disposable /app/uploads"),
        "{text}"
    );
    for (change, count) in [(ChangeKind::Restart, 1), (ChangeKind::Rollback, 0)] {
        facts.release.change = change;
        assert_eq!(stops(&facts).len(), count, "{change:?}");
    }
    facts.release.change = ChangeKind::Deployment;
    facts.release.requirements.volumes.push("/app/uploads".into());
    assert_eq!(run(&facts), []);
}

#[test]
fn small_file_among_others_may_become_empty() {
    let mut facts = two_servers();
    facts.release.source_kind = SourceKind::Plain;
    facts.release.emptied_files.insert("blocklist".to_owned(), 80);
    assert_eq!(stops(&facts), []);
    facts.release.is_empty = true;
    assert_eq!(stops(&facts), [ProblemKind::EmptyFile]);
}

#[test]
fn empty_files_without_a_version_are_offered_no_fact() {
    let mut facts = two_servers();
    (facts.release.source_kind, facts.release.is_empty) = (SourceKind::Plain, true);
    let fix = |facts: &Facts| run(facts).remove(0).fixes.remove(0);
    assert!(fix(&facts).hint.unwrap().ends_with("add --version"));
    facts.release.version = Some("v1".to_owned());
    assert!(fix(&facts).to_string().ends_with("--intended empty-file:v1"));
}

#[test]
fn printed_fact_lifts_each_stop_that_offers_one() {
    let mut facts = two_servers();
    facts.release.emptied_files.insert("model.bin".to_owned(), 1 << 20);
    facts.release.build_values = Some(("staging".parse().unwrap(), ["API".to_owned()].into()));
    facts.containers.insert("web1".to_owned(), Err("no answer".to_owned().into()));
    let kinds =
        [ProblemKind::EmptyFile, ProblemKind::BuildValues, ProblemKind::UninspectedContainer];
    assert_eq!(stops(&facts), kinds);
    for problem in run(&facts) {
        let command = problem.fixes.last().unwrap().to_string();
        let fact = command.strip_prefix("baton group set web --intended ").unwrap();
        facts.settings.document.intended.insert(fact.to_owned());
    }
    assert_eq!(run(&facts), []);
}

#[test]
fn server_without_the_activation_command_is_refused() {
    let mut facts = two_servers();
    facts.settings.document.directory = Some("/srv/model".to_owned());
    facts.settings.document.activate = Some("reload".to_owned());
    let mut text_with = |has_plain_directory, command_hash: Option<&str>| {
        let activation_hash = command_hash.map(str::to_owned);
        let settings =
            LocalGroupSettings { has_plain_directory, activation_hash, ..Default::default() };
        facts.servers.values_mut().for_each(|it| it.local_settings = Some(settings.clone()));
        let [problem] = run(&facts).try_into().unwrap();
        (problem.blocks, describe(&problem))
    };
    let expect = |(blocks, text): (bool, String), is_stop: bool, start: &str| {
        assert!(
            blocks == is_stop && text.starts_with(&format!("on web1, web2: {start}")),
            "{text}"
        );
    };
    expect(text_with(false, None), true, "node.toml lacks directory ");
    expect(text_with(true, None), true, "node.toml lacks activate ");
    expect(text_with(true, Some("other")), false, "node.toml has another activation command");
}
