//! Generates the page of limits that users can run into. Each value is read from its constant in
//! the source.

use super::{assert_page_current, source, table};
use Unit::{Bytes, Count, Seconds};

#[derive(Clone, Copy)]
enum Unit {
    Count,
    Bytes,
    Seconds,
}

/// File, name and unit of a constant, and what it limits.
type Limit = (&'static str, &'static str, Unit, &'static str);

#[rustfmt::skip]
const LIMITS: &[(&str, &[Limit])] = &[
    ("Releases", &[
        ("protocol/base/src/limits.rs", "SERVICE_FILE_BYTES_MAX", Bytes, "size of `baton.toml`"),
        ("node/files/src/walk.rs", "ENTRIES_MAX", Count, "files and directories in a release"),
        ("protocol/base/src/limits.rs", "RELEASE_BYTES_MAX", Bytes, "size of the files in a release"),
        ("protocol/operations/src/deploy_queue.rs", "TICKETS_MAX", Count, "deployments that wait in the queue of a group"),
        ("protocol/base/src/limits.rs", "PATH_BYTES_MAX", Bytes, "length of a path in a release"),
        ("protocol/base/src/limits.rs", "PATH_COMPONENT_BYTES_MAX", Bytes, "length of a file's name"),
        ("protocol/base/src/limits.rs", "MANIFEST_BYTES_MAX", Bytes, "size of the list of a release's files and chunks"),
        ("protocol/release/src/links.rs", "SYMLINKS_MAX", Count, "links on the way to one file"),
        ("protocol/base/src/limits.rs", "TASKS_MAX", Count, "tasks of a release"),
        ("protocol/base/src/limits.rs", "JOBS_MAX", Count, "scheduled jobs of a release"),
        ("protocol/base/src/limits.rs", "SCHEDULE_BYTES_MAX", Bytes, "schedule of a job"),
        ("protocol/base/src/limits.rs", "JOB_HISTORY", Count, "results that are kept of each job"),
        ("protocol/base/src/limits.rs", "WORKERS_MAX", Count, "workers of a release"),
        ("protocol/base/src/limits.rs", "WRITABLE_MAX", Count, "paths in `writable`"),
        ("protocol/spec/src/site.rs", "CLOSED_MAX", Count, "entries of `closed` under `[files]`"),
        ("protocol/spec/src/site.rs", "PATH_BYTES_MAX", Bytes, "length of a path under `[files]`"),
        ("protocol/spec/src/parser/mod.rs", "DURATION_MAX", Seconds, "any duration in `baton.toml`"),
        ("protocol/spec/src/runtime.rs", "PACKAGES_MAX", Count, "packages in one list of `baton.toml`"),
        ("node/deploy/src/build/cache_limit.rs", "BYTES_MAX", Bytes, "build caches of a group"),
        ("node/host/src/hash_cache.rs", "FILES_MAX", Count, "stored files whose hashes a daemon remembers"),
        ("node/source/src/dockerfile.rs", "FILE_BYTES_MAX", Bytes, "size of a Dockerfile"),
        ("node/files/src/image/mod.rs", "LAYERS_MAX", Count, "layers of an image"),
        ("node/source/src/archive.rs", "UNPACKED_BYTES_MAX", Bytes, "size of the files in an archive"),
        ("node/files/src/walk.rs", "ENTRIES_MAX", Count, "entries of an archive"),
        ("protocol/release/src/trust/release.rs", "SIGNATURES_MAX", Count, "signatures of a release"),
    ]),
    ("The visit", &[
        ("protocol/base/src/limits.rs", "PAGES_MAX", Count, "pages in `[ready] pages`"),
        ("protocol/spec/src/intended.rs", "INTENDED_MAX", Count, "entries of `[ready] intended`"),
        ("protocol/base/src/limits.rs", "PAGE_BYTES_MAX", Bytes, "length of a page's path"),
        ("protocol/traffic/src/visit/mod.rs", "NEW_RESPONSE_TIMEOUT", Seconds, "wait for a page of the new release"),
        ("node/service/src/visit/mod.rs", "BODY_BYTES_MAX", Bytes, "part of a page that is read"),
        ("node/service/src/visit/mod.rs", "REDIRECTS_MAX", Count, "redirects that are followed from one address"),
        ("node/service/src/visit/mod.rs", "STYLES_AND_SCRIPTS_MAX", Count, "style sheets and scripts that are asked for"),
        ("node/service/src/visit/mod.rs", "IMAGES_MAX", Count, "images that are asked for"),
    ]),
    ("Preparing servers", &[
        ("protocol/traffic/src/site/snippets.rs", "SNIPPET_FILES_MAX", Count, "files of `--lines`"),
        ("protocol/traffic/src/site/snippets.rs", "SNIPPETS_BYTES_MAX", Bytes, "size of these files together"),
        ("node/provision/src/provisioning/lock.rs", "LOCK_TIMEOUT", Seconds, "wait for a busy apt, or for an earlier command"),
    ]),
    ("What baton keeps", &[
        ("protocol/guard/src/routes/counts.rs", "ROUTES_MAX", Count, "routes of a group whose past is known"),
        ("protocol/document/src/policy/mod.rs", "KEEP_MAX", Count, "releases that a group keeps with `--keep`, while the disk has room"),
        ("protocol/rollout/src/release/prefetch.rs", "SEEDED_AHEAD_MAX", Count, "plain releases that a group keeps because they were seeded for it"),
        ("protocol/release/src/portion.rs", "QUOTA_BYTES", Bytes, "chunks that a server takes before their release is announced"),
        ("protocol/src/node/portions.rs", "PORTION_TTL", Seconds, "time for which these chunks wait for their release"),
        ("protocol/agent/src/retention.rs", "PREFETCH_MAX", Count, "other new releases of a service that a server keeps for a later rollout"),
        ("protocol/base/src/limits.rs", "RELEASES_PER_SERVICE", Count, "releases of a service that the mesh remembers"),
        ("protocol/base/src/limits.rs", "ROLLOUT_HISTORY", Count, "past rollouts of a group"),
        ("protocol/base/src/limits.rs", "AUDIT_ENTRIES", Count, "entries of the audit log"),
        ("node/src/monitor/events/mod.rs", "EVENTS_MAX", Count, "events on each server"),
        ("node/service/src/container/rescue/copies.rs", "COPY_BYTES_MAX", Bytes, "copy of the data that a container has outside its volumes"),
        ("protocol/rollout/src/settings/removed_variables.rs", "REMOVED_VARIABLES_MAX", Count, "removed groups whose variables are kept"),
        ("node/service/src/container/rescue/copies.rs", "COPIES_KEPT", Count, "newest such copies of a group, and as many of the containers that ran longest"),
    ]),
    ("Mesh", &[
        ("protocol/base/src/limits.rs", "NODES_MAX", Count, "servers"),
        ("protocol/base/src/limits.rs", "GROUPS_MAX", Count, "groups"),
        ("protocol/base/src/limits.rs", "VARIABLES_MAX", Count, "variables of a group, and its `vars`"),
        ("protocol/base/src/limits.rs", "VARIABLE_NAME_BYTES_MAX", Bytes, "name of a variable"),
        ("protocol/base/src/limits.rs", "VARIABLE_BYTES_MAX", Bytes, "value of a variable"),
        ("protocol/base/src/limits.rs", "SETTINGS_BYTES_MAX", Bytes, "all variables and `vars` of a group, with up to 112 bytes more for each variable"),
        ("protocol/base/src/limits.rs", "PERSIST_MAX", Count, "paths of `--persist`"),
        ("protocol/base/src/limits.rs", "NAME_BYTES_MAX", Bytes, "length of the name of a mesh, server, group, service or version"),
        ("protocol/base/src/limits.rs", "REASON_BYTES_MAX", Bytes, "length of a reason, or of the last lines that a report quotes"),
        ("protocol/rollout/src/member/state.rs", "ADDRESSES_MAX", Count, "addresses of a server"),
        ("protocol/rollout/src/member/join_token.rs", "TOKENS_MAX", Count, "join tokens"),
        ("protocol/mesh/src/trust/credential.rs", "CREDENTIALS_MAX", Count, "signing keys"),
        ("protocol/rollout/src/group/apply.rs", "STAGES_MAX", Count, "stages of a group"),
        ("protocol/rollout/src/group/apply.rs", "GATES_MAX", Count, "gates of a group"),
        ("protocol/base/src/limits.rs", "GATE_TIMEOUT_MAX", Seconds, "timeout of a gate"),
        ("protocol/rollout/src/group/apply.rs", "FREEZE_WINDOWS_MAX", Count, "freeze windows of a group"),
        ("protocol/base/src/limits.rs", "WATCHERS_MAX", Count, "servers that read a balancer of one group"),
        ("protocol/base/src/limits.rs", "DOMAINS_MAX", Count, "domains of one group"),
        ("protocol/document/src/text.rs", "DOCUMENT_BYTES_MAX", Bytes, "size of the file of a group"),
        ("protocol/document/src/activation.rs", "ACTIVATION_VALUE_BYTES_MAX", Bytes, "length of a group's directory, activation command, check or owner"),
        ("protocol/document/src/site.rs", "CDN_NETWORKS_MAX", Count, "networks of a CDN"),
        ("protocol/traffic/src/site/domain.rs", "DOMAIN_BYTES_MAX", Bytes, "length of a domain"),
        ("node/balancer/src/domains/certificate.rs", "FILE_BYTES_MAX", Bytes, "size of a file of `--certificate`"),
        ("protocol/traffic/src/site/certificate.rs", "ATTEMPTS_PER_HOUR_MAX", Count, "attempts of a balancer to get one certificate, in an hour"),
        ("protocol/base/src/limits.rs", "BALANCER_SERVERS_MAX", Count, "servers in a backend that baton reads"),
        ("node/balancer/src/haproxy.rs", "RESPONSE_BYTES_MAX", Bytes, "statistics of one HAProxy. Beyond that, it counts as unreadable"),
        ("protocol/base/src/limits.rs", "CONTROL_FRAME_BYTES_MAX", Bytes, "report of a server. Beyond that, the largest groups of its balancer lose their routes, and then count as unreadable"),
        ("protocol/mesh/src/consensus/config.rs", "SNAPSHOT_BYTES_MAX", Bytes, "state of the mesh that a server fetches"),
        ("protocol/src/node/storage.rs", "WRITE_TIMEOUT", Seconds, "wait for a write of the state, until a server steps aside"),
        ("protocol/rollout/src/group/leader.rs", "WRITE_FAULT_WAIT_MAX", Seconds, "wait of a group without a balancer for a server that cannot write"),
    ]),
    ("One server", &[
        ("node/host/src/config/file.rs", "FILE_BYTES_MAX", Bytes, "size of `node.toml`"),
        ("node/service/src/home.rs", "ENTRIES_MAX", Count, "files in a service's home that are searched for data. The rest counts as data"),
        ("node/service/src/container/layer.rs", "ENTRIES_MAX", Count, "files that a container has written, and that are searched for databases"),
        ("node/service/src/env_files/mod.rs", "FILE_BYTES_MAX", Bytes, "size of an `env_file` whose lines baton checks"),
        ("node/files/src/file.rs", "SECRET_BYTES_MAX", Bytes, "size of a file with a token, a key or a password"),
        ("node/provision/src/provisioning/server_template.rs", "FILE_BYTES_MAX", Bytes, "size of a file that `server add --like` copies"),
        ("cli/src/provision/setup/inventory/source.rs", "INVENTORY_BYTES_MAX", Bytes, "size of an inventory"),
        ("node/balancer/src/haproxy_config/installation.rs", "FILE_BYTES_MAX", Bytes, "size of a file of HAProxy's configuration"),
        ("node/host/src/config/mod.rs", "SOCKET_PATH_BYTES_MAX", Bytes, "length of the path of the API's socket"),
        ("node/service/src/secrets/mod.rs", "FILE_BYTES_MAX", Bytes, "part of a file with secrets whose values are hidden in reports"),
        ("protocol/agent/src/service.rs", "RESTARTS_MAX", Count, "restarts in a row of a service under the shim that does not get ready"),
        ("node/service/src/output/mod.rs", "LINES_MAX", Count, "past lines of one server in `baton logs`"),
        ("node/service/src/output/mod.rs", "LINE_BYTES_MAX", Bytes, "length of a line that `baton logs` sends through the mesh"),
        ("node/src/monitor/service_logs.rs", "CONCURRENT_READS_MAX", Count, "requests of `baton logs` that a server answers at once"),
        ("node/upload/src/cache.rs", "CACHE_BYTES_MAX", Bytes, "chunks of uploads from laptops that stay for more than an hour"),
        ("node/api/src/request_stream.rs", "PROGRESS_TIMEOUT", Seconds, "wait for the next 64 KiB of an upload"),
        ("node/src/http.rs", "CONNECTIONS_MAX", Count, "connections to the web page, and to the metrics"),
        ("node/src/server/web_auth.rs", "SECRETS_MAX", Count, "people who are signed in to the web page"),
        ("node/host/src/nginx/workers.rs", "RELOAD_TIMEOUT", Seconds, "wait for a reload of nginx"),
        ("protocol/traffic/src/balancer/upstream_selection.rs", "FILES_LINGER_DURATION", Seconds, "time for which the last instance of a release still serves the files of its pages"),
        ("node/balancer/src/nginx/access_log.rs", "LOG_BYTES_MAX", Bytes, "size from which a running daemon empties the log that nginx writes for it"),
        ("protocol/agent/src/log_wait.rs", "LOG_WAIT_TIMEOUT", Seconds, "wait of a service at boot for a current log"),
        ("protocol/agent/src/server_list.rs", "DEBOUNCE_DELAY_MAX", Seconds, "wait of a change of a balancer's list for further ones"),
        ("node/src/driver/address_watch.rs", "FORMER_ADDRESS_RETENTION", Seconds, "search of a daemon for its original at a former address"),
        ("node/service/src/agent_check.rs", "CONNECTIONS_MAX", Count, "connections of balancers to the agent"),
        ("node/src/server/remote/listener.rs", "AUTHORIZED_CONNECTIONS_MAX", Count, "connections of keys from outside the mesh"),
        ("node/src/server/remote/key_locks.rs", "LOCKED_KEYS_MAX", Count, "keys from outside the mesh that upload at once"),
        ("node/deploy/src/follow/webhook.rs", "CONNECTIONS_MAX", Count, "webhooks that `baton follow` answers at once"),
        ("node/deploy/src/follow/report.rs", "QUEUE_CAPACITY", Count, "reports of `baton follow` that wait for GitHub"),
        ("node/source/src/git/command.rs", "QUERY_TIMEOUT", Seconds, "wait of git for the latest commit of a branch"),
        ("node/source/src/git/command.rs", "FETCH_TIMEOUT", Seconds, "each step in which git fetches files"),
    ]),
];

/// Returns the value of a constant that is a product of numbers.
fn value(file: &str, name: &str) -> u64 {
    let code = source(file);
    let (_, rest) = code
        .split_once(&format!("const {name}:"))
        .unwrap_or_else(|| panic!("{file} has no {name}"));
    let product = rest
        .split(['=', ';'])
        .nth(1)
        .unwrap()
        .trim()
        .trim_start_matches("Duration::from_secs(")
        .trim_end_matches(')');
    product
        .split('*')
        .map(|factor| {
            let number = |text: &str| text.trim().replace('_', "").parse::<u64>().unwrap();
            let (base, shift) = factor.split_once("<<").unwrap_or((factor, "0"));
            number(base) << number(shift)
        })
        .product()
}

fn format_value(value: u64, unit: Unit) -> String {
    let steps: &[(u64, &str)] = match unit {
        Count => &[(1, "")],
        Bytes => &[
            (1 << 40, " TiB"),
            (1 << 30, " GiB"),
            (1 << 20, " MiB"),
            (1 << 10, " KiB"),
            (1, " bytes"),
        ],
        Seconds => &[(86_400, " days"), (60, " minutes"), (1, " s")],
    };
    let (step, name) = steps
        .iter()
        .find(|(step, name)| value.is_multiple_of(*step) && (value > *step || *name != " minutes"))
        .unwrap();
    let digits = (value / step).to_string().into_bytes();
    let groups: Vec<_> = digits.rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",") + name
}

#[test]
fn the_page_of_limits_is_current() {
    let rows = LIMITS.iter().flat_map(|(subject, limits)| {
        limits.iter().map(|(file, name, unit, what)| {
            [subject.to_lowercase(), (*what).to_owned(), format_value(value(file, name), *unit)]
        })
    });
    let head = "These limits are fixed. [The measurements](../measurements.md) say which sizes were tried.";
    assert_page_current(
        "limits.md",
        "Limits",
        &format!("{head}\n\n{}", table(["subject", "limit", "at most"], rows)),
    );
}
