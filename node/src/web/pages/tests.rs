//! Tests of what the pages show.

use serde_json::{Value, json};

use super::Page;
use baton_api::view::Overview;

const ASKS: &str = "stage 1 awaits your approval. To go on: baton rollout promote -g web";

/// Returns a mesh in which v2 is on its way. `changes` replaces fields of the rollout.
fn canary(changes: Value) -> Overview {
    let count = |served: u64, failed: u64| json!({"served": served, "failed": failed});
    let action = |order: &str| json!({"order": order, "effect": "", "state": ""});
    let versions = json!([
        {"version": "v1", "weight_percent": 95, "requests": count(4000, 1), "restarts": 0, "steps": [count(4000, 1)]},
        {"version": "v2", "weight_percent": 5, "requests": count(30, 10), "restarts": 2, "steps": [count(20, 0), count(10, 10)]},
    ]);
    let mut rollout = json!({
        "id": "r2", "group": "web", "version": "v2", "previous": "v1", "phase": "forward", "back": false, "over": false,
        "stage": 1, "stages": 2, "total": 3, "arrived": 1, "permits": 0, "nodes": [],
        "actions": [action("rollback"), action("promote")],
        "error_guard": {"result": "passed", "text": "failed requests: 10 of 40 with v2"},
        "traffic": {"step_seconds": 8, "versions": versions},
    });
    rollout.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let recent = json!({"version": "v1", "restarts": 0, "steps": []});
    let group = json!({
        "name": "web", "counted": 3, "members": 3, "max_unavailable": "1", "permits": 0, "watchers": [],
        "last_rollout": rollout, "traffic": [recent],
    });
    let status = json!({
        "id": "x", "members": 3, "connected": 3, "voters": [], "voters_to_spare": 1, "applied": 9, "groups": [group],
    });
    let status = serde_json::from_value(status).unwrap();
    Overview { status, servers: Vec::new(), history: Vec::new(), audit: Vec::new() }
}

fn shown(path: &str, overview: &Overview) -> String {
    Page::at(path).sections(overview).into_iter().map(|it| it.html().into_string()).collect()
}

#[track_caller]
fn assert_has(html: &str, parts: &[&str]) {
    for part in parts {
        assert!(html.contains(part), "{part} is not in {html}");
    }
}

#[test]
fn each_version_has_its_numbers_and_a_labelled_chart() {
    let html = shown("/", &canary(json!({})));
    assert_has(&html, &["<dd>5 %</dd>", "<dd>40</dd>", "10 (25.0 %)", "1 (under 0.1 %)"]);
    assert_has(&html, &["<dt>Restarts</dt><dd>2</dd>", "not clearly worse", "10 of 40 with v2"]);
    assert_has(&html, &["requests per 8 s", ">4001<", ">40 s<", ">1 min 20 s<"]);
    assert_has(&html, &["failures between 8 s and 16 s"]);
    // Half of the second step has failed with v2. The one failure with v1 is seen, too.
    assert_has(&html, &["M56 104V104.0H86.0V64.0H116.0V104Z", "M56 104V102.0H86.0V104Z"]);
    assert!(!html.contains("style"), "the Content-Security-Policy forbids inline styles");
}

#[test]
fn after_a_rollout_its_charts_stay_on_the_page_of_the_group() {
    let overview = canary(json!({"phase": "done", "over": true}));
    let front = shown("/", &overview);
    assert_has(&front, &["Requests of the last minute", "not counted"]);
    assert!(!front.contains("<svg"));
    assert_eq!(shown("/groups/web", &overview).matches("<svg").count(), 2);
}

#[test]
fn an_approval_is_asked_for_once_and_looks_like_no_outage() {
    let mut overview = canary(json!({"phase": "paused", "awaits_approval": true, "reason": ASKS}));
    let past = json!({
        "id": "r2", "group": "web", "version": "v2", "phase": "paused", "reason": ASKS, "over": false, "person": "ann",
        "created_at": 0, "awaits_approval": true,
    });
    overview.history.push(serde_json::from_value(past).unwrap());
    let html = shown("/groups/web", &overview);
    assert_eq!(html.matches("awaits your approval").count(), 1, "{html}");
    let first = html.split("<button").nth(1).unwrap();
    assert_has(first, &["primary", ">Approve<", r#"data-order="promote""#]);
    assert_eq!(html.matches("primary").count(), 1);
    assert_has(&shown("/", &overview), &["verdict due"]);
}

#[test]
fn a_promotion_during_the_watch_is_named_so() {
    let html = shown("/", &canary(json!({"arrived": 3, "watch_left_seconds": 30})));
    assert_has(&html, &[">End the watch<", "End the watch of the rollout of v2 on web?"]);
    assert!(!html.contains("primary"));
}

#[test]
fn only_a_mesh_that_is_seen_to_be_well_is_green() {
    let mut overview = canary(json!({}));
    overview.status.groups[0].version = Some("v1".to_owned());
    assert_has(&shown("/", &overview), &["verdict partly"]);
    let answer = baton_api::view::SiteView { status: Some(200), ..Default::default() };
    overview.status.sites.entry("web".to_owned()).or_default().views.push(answer);
    assert_has(&shown("/", &overview), &["verdict good", ">All is well<"]);
    overview.status.groups[0].blind_spot = Some("no node reads its balancer".to_owned());
    assert_has(&shown("/", &overview), &["verdict partly", "as far as baton can see"]);
    assert!(overview.status.unseen().unwrap().contains("baton is not connected to its balancer"));
    let back = canary(json!({"goes_back": true, "left_behind": ["web3"]}));
    assert_has(&shown("/", &back), &["verdict back", "rollback under way", "No answer from web3"]);
}
