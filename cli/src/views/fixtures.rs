//! Sample states of a mesh, shared by the tests of several commands.

use baton_api::view::{MeshStatus, Overview};
use baton_node::monitor::rules::WithNotices as _;
use serde_json::{Value, json};

/// Returns an overview with the hints that follow from this status.
pub fn overview(status: Value, servers: Value) -> Overview {
    let status = baton_sparse::from_value::<MeshStatus>(status).with_notices();
    Overview {
        status,
        servers: baton_sparse::from_value(servers),
        history: Vec::new(),
        audit: Vec::new(),
    }
}

/// Returns a mesh of two servers and no witness. One server is down.
pub fn two_servers() -> Overview {
    let status = json!({
        "mesh": "acme", "id": "x", "node": "web1", "members": 2, "connected": 2, "leader": "web1",
        "voters": ["web1"], "voters_to_spare": 0, "applied": 9, "silent": [],
        "followers": [{"group": "web", "source": "main of shop", "waits": "commit 1 waits until api runs it"}],
        "groups": [{
            "name": "web", "version": "v1", "counted": 2, "serving": 1, "members": 2, "max_unavailable": "1", "limit": 1,
            "policy": {"error_guard": true, "jobs": true, "absent_after_ms": 600_000},
            "permits": 0, "watchers": ["web1"], "unavailable": {"web2": "refused\u{1b}[2J"}, "states": {"web2": "down"},
        }],
    });
    let server = |name, state| json!({"name": name, "role": "member", "services": [{"group": "web", "version": "v1", "state": state}]});
    overview(status, json!([server("web1", "serving"), server("web2", "down")]))
}
