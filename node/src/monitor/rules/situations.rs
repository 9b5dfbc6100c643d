//! Situations that an admin meets at night, each as the servers report it, with the problem and the fix
//! that `baton doctor` must print. The causes of alarms have their table in `baton_rollout`.

use baton_api::health::UnreachableMember;
use baton_mesh::diagnosis::ConnectionFailure;
use serde_json::{Value, json};

use super::tests::{text, three_servers};
use super::*;

fn merge(target: &mut Value, changes: &Value) {
    for (key, value) in changes.as_object().into_iter().flatten() {
        target[key] = value.clone();
    }
}

/// Returns three servers with the group `web`, after changes of the group and of web2's self-check.
fn observe(group_changes: &Value, health_changes: &Value) -> Observations {
    let mut observations = three_servers();
    let mut group = serde_json::to_value(&groups::tests::status(json!({})).groups[0]).unwrap();
    merge(&mut group, group_changes);
    observations.status.groups = vec![baton_sparse::from_value(group)];
    let mut health = serde_json::to_value(&observations.health.nodes[2]).unwrap();
    merge(&mut health, health_changes);
    observations.health.nodes[2] = baton_sparse::from_value(health);
    observations
}

fn report(observations: &Observations) -> String {
    Vec::from_iter(observations.find_problems(|_| true).iter().map(text)).join("\n")
}

#[test]
fn each_situation_has_its_problem_and_its_fix() {
    let database_alarm = json!({
        "alarms": {"many-errors": ""},
        "alarm_details": {"many-errors": {"text": "29 of 45 requests have failed", "cause": "all-releases", "fixes": [Fix::logs("web")]}},
    });
    let certificate = json!({"domain": "shop.example", "balancer": "lb1", "is_current": true, "problem": "the certificate has expired"});
    let mut front =
        serde_json::to_value(observe(&json!({}), &json!({})).status.groups[0].front.clone())
            .unwrap();
    merge(&mut front, &json!({"certificates": [certificate]}));
    let frozen =
        json!({"group": "web", "reason": "no answer in 2s", "was_ready": true, "hangs": true});
    let full_disk = json!({"path": "/", "has_data": true, "bytes": 1_u64 << 36, "free_bytes": 1_u64 << 35, "inodes": 100_000, "free_inodes": 0});
    let rows = [
        (json!({"front": front}), json!({}), vec!["the certificate has expired"]),
        (
            json!({"job_problems": ["the job mail has failed"]}),
            json!({}),
            vec!["the job mail has failed"],
        ),
        (json!({}), json!({"disks": [full_disk]}), vec!["du --inodes"]),
        (
            json!({"worker_failures": {"web2": "the worker mail is stopped"}}),
            json!({}),
            vec!["on web2, the worker mail is stopped"],
        ),
        (json!({}), json!({"clock_ahead_ms": 7_200_000}), vec!["7200 s ahead", "timedatectl"]),
        (
            json!({}),
            json!({"drift": {"web": ["/etc/nginx/conf.d/web.conf"]}}),
            vec!["web.conf", "baton server prepare -g web"],
        ),
        (
            database_alarm,
            json!({"frequent_errors": {"web": {"text": "Error: connect ECONNREFUSED :5432", "count": 9}}}),
            vec![
                "Its most frequent error: \"Error: connect ECONNREFUSED :5432\"\n    baton logs -g web",
            ],
        ),
        (
            json!({"states": {"web2": "down"}, "unavailable": {"web2": "not ready: no answer in 2s"}}),
            json!({"services": [frozen]}),
            vec!["no answer in 2s\n    baton restart -g web --server web2"],
        ),
        (
            json!({}),
            json!({"differing_files": [{"path": "/opt/web/app.js", "group": "web"}]}),
            vec!["app.js differs from its release", "baton restart -g web"],
        ),
        (
            json!({}),
            json!({"disabled_units": ["baton", "nginx"]}),
            vec!["on web2: systemctl enable baton", "on web2: systemctl enable nginx"],
        ),
    ];
    // A frozen worker looks like an idle one.
    assert_eq!(report(&observe(&json!({}), &json!({}))), "");
    for (group_changes, health_changes, expected) in rows {
        let report = report(&observe(&group_changes, &health_changes));
        assert!(
            expected.iter().all(|it| report.contains(it)) && !report.contains("rollback"),
            "{expected:?}: {report}"
        );
    }
}

#[test]
fn frozen_daemon_gets_a_restart() {
    let mut observations = observe(&json!({}), &json!({}));
    observations.health.silent = vec![observations.health.nodes.remove(2).node];
    let failed = UnreachableMember::new(
        "web2".into(),
        "10.0.0.2:7400".into(),
        ConnectionFailure::HandshakeTimeout,
    );
    observations.health.nodes[0].unreachable.push(failed);
    assert!(report(&observations).contains("\n    on web2: systemctl restart baton"));
}

#[test]
fn page_that_is_broken_since_a_deployment_gets_the_rollback() {
    let report_with = |last_good_version: &str| {
        let mut observations = observe(&json!({"version": "v2"}), &json!({}));
        let view = json!({"balancer": "lb1", "address": "http://lb1/", "problem": "http://lb1/ answers 500", "milliseconds": 1, "files": 0, "missing": []});
        let record = json!({"views": [view], "version": "v2", "last_good_version": last_good_version, "is_off": false});
        observations.status.sites.insert("web".into(), baton_sparse::from_value(record));
        report(&observations)
    };
    assert!(report_with("v1").contains("baton rollback -g web --to v1"));
    assert!(!report_with("v2").contains("rollback"));
}

#[test]
fn stopped_nginx_comes_before_its_symptoms() {
    let group = json!({"counted": 1, "states": {"web2": "down"}, "unavailable": {"web2": "not ready: connection refused"}});
    let report = report(&observe(&group, &json!({"stopped_sites": ["web"]})));
    insta::assert_snapshot!(report, @"
    web2: nginx does not run, so nothing serves the files of web
        on web2: systemctl start nginx
    web: web2 is out of service: not ready: connection refused
    ");
}
