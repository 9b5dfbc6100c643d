//! Tests of what the pages show.

use serde_json::{Value, json};

use super::Page;
use baton_api::view::Overview;

const APPROVAL_REASON: &str =
    "stage 1 awaits your approval. To go on: baton rollout promote -g web";

/// Returns a mesh in which v2 is being rolled out. `changes` replaces fields of the rollout.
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
    let status = baton_sparse::from_value(status);
    Overview { status, servers: Vec::new(), history: Vec::new(), audit: Vec::new() }
}

fn render(path: &str, overview: &Overview) -> String {
    Page::from_path(path).sections(overview).into_iter().map(|it| it.html().into_string()).collect()
}

#[track_caller]
fn assert_contains(html: &str, parts: &[&str]) {
    for part in parts {
        assert!(html.contains(part), "{part} is not in {html}");
    }
}

#[test]
fn each_version_has_its_numbers_and_a_labelled_chart() {
    let html = render("/", &canary(json!({})));
    assert_contains(&html, &["<dd>5 %</dd>", "<dd>40</dd>", "10 (25.0 %)", "1 (under 0.1 %)"]);
    assert_contains(
        &html,
        &["<dt>Restarts</dt><dd>2</dd>", "not clearly worse", "10 of 40 with v2"],
    );
    assert_contains(&html, &["requests per 8 s", ">4001<", ">40 s<", ">1 min 20 s<"]);
    assert_contains(&html, &["failures between 8 s and 16 s"]);
    // Half of v2's requests in the second step have failed. The single failure of v1 is visible,
    // too.
    assert_contains(&html, &["M56 104V104.0H86.0V64.0H116.0V104Z", "M56 104V102.0H86.0V104Z"]);
    assert!(!html.contains("style"), "the Content-Security-Policy forbids inline styles");
}

#[test]
fn charts_stay_on_the_group_page_after_a_rollout() {
    let overview = canary(json!({"phase": "done", "over": true}));
    let front = render("/", &overview);
    assert_contains(&front, &["Requests of the last minute", "not counted"]);
    assert!(!front.contains("<svg"));
    assert_eq!(render("/groups/web", &overview).matches("<svg").count(), 2);
}

#[test]
fn pending_approval_is_shown_once_and_not_as_an_outage() {
    let mut overview =
        canary(json!({"phase": "paused", "awaits_approval": true, "reason": APPROVAL_REASON}));
    let past = json!({
        "id": "r2", "group": "web", "version": "v2", "phase": "paused", "reason": APPROVAL_REASON, "over": false, "person": "ann",
        "created_at": 0, "awaits_approval": true,
    });
    overview.history.push(baton_sparse::from_value(past));
    let html = render("/groups/web", &overview);
    assert_eq!(html.matches("awaits your approval").count(), 1, "{html}");
    let first = html.split("<button").nth(1).unwrap();
    assert_contains(first, &["primary", ">Approve<", r#"data-order="promote""#]);
    assert_eq!(html.matches("primary").count(), 1);
    assert_contains(&render("/", &overview), &["verdict due"]);
}

#[test]
fn promote_button_is_labeled_end_the_watch_during_the_watch() {
    let html = render("/", &canary(json!({"arrived": 3, "watch_left_seconds": 30})));
    assert_contains(&html, &[">End the watch<", "End the watch of the rollout of v2 on web?"]);
    assert!(!html.contains("primary"));
}

#[test]
fn banner_is_green_only_if_the_mesh_is_observed_to_be_healthy() {
    let mut overview = canary(json!({}));
    overview.status.groups[0].version = Some("v1".to_owned());
    assert_contains(&render("/", &overview), &["verdict partly"]);
    let answer = baton_api::view::SiteView { status: Some(200), ..Default::default() };
    overview.status.sites.entry("web".to_owned()).or_default().views.push(answer);
    assert_contains(&render("/", &overview), &["verdict good", ">All is well<"]);
    overview.status.groups[0].blind_spot = Some("no node reads its balancer".to_owned());
    assert_contains(&render("/", &overview), &["verdict partly", "as far as baton can see"]);
    assert!(
        overview
            .status
            .blind_spot_caveat()
            .unwrap()
            .contains("baton is not connected to its balancer")
    );
    let back = canary(json!({"goes_back": true, "left_behind": ["web3"]}));
    assert_contains(&render("/", &back), &["verdict back", "rollback under way", "Left out web3"]);
}
