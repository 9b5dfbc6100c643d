//! Fuzzes the code that parses HAProxy's configuration and edits it for a group with canaries and
//! second slots.

#![no_main]
#![allow(dead_code, unused_imports)]

#[path = "../../../node/api/src/balancer_kind.rs"]
mod balancer_kind;
#[path = "../../../node/api/src/view/balancer_types.rs"]
mod balancer_types;
#[path = "../../../node/balancer/src/cookie.rs"]
mod cookie;
#[path = "../../../node/balancer/src/haproxy_config"]
mod haproxy_config {
    pub mod additions;
    pub mod backend;
    pub mod cookie;
    pub mod custom_backend;
    pub mod edit;
    pub mod files;
    pub mod health_check;
    pub mod markers;
    pub mod references;
    pub mod server_lines;
    pub mod settings;
    pub mod syntax;
}
#[path = "../../../node/api/src/shell.rs"]
mod shell;

// The included files import from these crates, and need only a few of their files.
extern crate self as baton_api;
use baton_problem::fix;
extern crate self as baton_host;

// Stand-ins for what does not depend on the input, and would need I/O or further libraries.
mod binary {
    pub fn is_haproxy_at_least(_: [u32; 2]) -> bool {
        true
    }
}
mod haproxy_cookie {
    pub fn unbound_list_id(_: &str) -> u32 {
        1 << 30
    }
}
mod nginx {
    pub const ASSET_EXTENSIONS: &str = "css|js";
}

use balancer_types as view;

use balancer_types::{BalancerServer, BalancerView};
use baton_base::slot::Slot;
use baton_document::policy::RolloutStrategy;
use baton_files::text_file;
use haproxy_config::{edit, files, settings};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let choice = |bit: usize| data.len() >> bit & 1 == 1;
    let server = |(name, host, slot): (&str, u8, Slot)| BalancerServer {
        name: name.to_owned(),
        slot,
        host: Some(format!("10.0.0.{host}")),
        port: Some(slot.pick([80, 81])),
        agent_port: Some(7401),
        state: None,
    };
    let servers = [("web1", 1, Slot::First), ("web2", 2, Slot::First), ("web1:2", 1, Slot::Second)];
    let view = BalancerView {
        group: "web".to_owned(),
        servers: servers.into_iter().take(if choice(0) { 3 } else { 2 }).map(server).collect(),
        strategy: if choice(1) { RolloutStrategy::Canary } else { RolloutStrategy::Rolling },
        has_process: Some(true),
        read_here: choice(3),
        ..BalancerView::default()
    };
    let (group, backend) = ("web".parse().unwrap(), choice(2).then(|| "shop".to_owned()));
    let request = edit::HaProxyRequest {
        group,
        backend,
        httpchk: None,
        http2: false,
        no_cookie: false,
        reload: None,
    };
    // A form feed divides the input into files.
    let text = text_file::decode(data);
    let (main, later) = text.split_once('\x0c').unwrap_or((&text, ""));
    let files = files::SurroundingFiles {
        later: vec![("later.cfg".into(), later.to_owned())],
        ..Default::default()
    };
    let lookup = &|host: &str| Vec::from_iter(host.parse().ok());
    let edit = edit::BackendEdit {
        request: &request,
        files: &files,
        view: &view,
        groups: &["blog".to_owned()],
        lookup,
    };
    if let Ok(edited) = edit.apply_to(main) {
        let after = files::restore_line_endings(main, &edited.text);
        assert_eq!(
            files::normalize_line_endings(&after),
            files::normalize_line_endings(&edited.text)
        );
        assert_eq!(files::diff(main, &after).is_empty(), main == after);
        let _ = settings::check_duration(&edited.text, &edited.backend);
    }
});
