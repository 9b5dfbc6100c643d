//! Limits that a node enforces on its peers and on itself. Whatever exceeds a limit is rejected and
//! reported; nothing grows without a limit.

use core::time::Duration;

/// Maximum size of a frame that is decoded, in bytes. Larger manifests and snapshots of the cluster
/// state are sent in pieces.
pub const DECODE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Maximum size of a control frame from a peer, in bytes. Control frames carry no bulk data.
pub const CONTROL_FRAME_BYTES_MAX: usize = 1024 * 1024;

/// Maximum size of a chunk, in bytes: FastCDC's upper bound at the largest average used.
pub const CHUNK_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum size of a manifest, in bytes: about a million small files. It is assembled in memory.
pub const MANIFEST_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Size of the files in a release. The chunks of much more would not fit into a manifest.
pub const RELEASE_BYTES_MAX: u64 = 8 << 40;

/// Maximum size of one piece of a manifest, in bytes: FastCDC's upper bound at the smallest average
/// used.
pub const MANIFEST_PIECE_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of manifest pieces in one header: 1.5 times what the largest manifest needs in
/// pieces of average size. Keeps a header under a quarter of a control frame.
pub const MANIFEST_PIECES_MAX: usize = 3072;

/// Maximum length of a path in a release, in bytes. The store prepends its directory, and the
/// kernel takes 4096.
pub const PATH_BYTES_MAX: usize = 2048;

/// Maximum length of one path component, in bytes, as on Linux file systems.
pub const PATH_COMPONENT_BYTES_MAX: usize = 255;

/// Maximum size of `baton.toml`, in bytes.
pub const SERVICE_FILE_BYTES_MAX: usize = 256 * 1024;

/// Size of one piece of a cluster state snapshot on the wire, in bytes.
pub const SNAPSHOT_PIECE_BYTES: usize = 256 * 1024;

/// Number of committed entries kept in memory for followers, and of entries between two snapshots.
pub const LOG_TAIL_ENTRIES: usize = 4096;

/// Maximum total size of the committed entries kept in memory, in bytes. With commands of the usual
/// size, `LOG_TAIL_ENTRIES` is reached first.
pub const LOG_TAIL_BYTES: usize = 16 * 1024 * 1024;

/// Maximum number of entries in one response to a follower.
pub const ENTRIES_PER_FRAME: usize = 256;

/// Maximum size of one command in the log, in bytes.
pub const COMMAND_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of nodes in one mesh.
pub const NODES_MAX: usize = 20_000;

/// Maximum number of groups in one mesh.
pub const GROUPS_MAX: usize = 1_000;

/// Number of releases that the log remembers for each service. The oldest unused one is dropped.
pub const RELEASES_PER_SERVICE: usize = 64;

/// Number of ended rollouts that the log remembers for each group.
pub const ROLLOUT_HISTORY: usize = 16;

/// Number of audit log entries kept in memory and in a snapshot.
pub const AUDIT_ENTRIES: usize = 1_000;

/// Maximum length of a name of a node, group, service, zone or version, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// Maximum length of a reason or error text that a node sends to the mesh, in bytes.
pub const REASON_BYTES_MAX: usize = 2_000;

/// Maximum bytes of a service's own output in a reason, which also contains other text.
pub const SERVICE_OUTPUT_BYTES_MAX: usize = REASON_BYTES_MAX - 500;

/// Maximum number of tasks in one release.
pub const TASKS_MAX: usize = 16;

/// Maximum number of watchers (nodes that observe a balancer) for one group.
pub const WATCHERS_MAX: usize = 16;

/// Maximum number of domains of one group.
pub const DOMAINS_MAX: usize = 20;

/// Maximum number of servers that are read from a balancer for one group, so that they fit into a
/// report.
pub const BALANCER_SERVERS_MAX: usize = 4_096;

/// Maximum length of the name that a balancer gives to a server's state, in bytes.
pub const BALANCER_STATE_BYTES_MAX: usize = 64;

/// Maximum timeout for one measurement of a gate.
pub const GATE_TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Maximum age of the health reports on which a permit (the permission to disrupt a server) is
/// granted or begun.
pub const HEALTH_REPORT_AGE_MAX: Duration = Duration::from_secs(3);

/// Maximum number of workers in one release. Each has a unit, whose state is read at every probe.
pub const WORKERS_MAX: usize = 16;

/// Maximum number of `writable` directories in one release.
pub const WRITABLE_MAX: usize = 16;

/// Maximum number of paths in `[ready] pages`.
pub const PAGES_MAX: usize = 16;

/// Maximum length of one path in `[ready] pages`, in bytes.
pub const PAGE_BYTES_MAX: usize = 256;

/// Maximum number of scheduled jobs in one release. Each is in the release's header.
pub const JOBS_MAX: usize = 64;

/// Maximum length of the schedule of a job, in bytes.
pub const SCHEDULE_BYTES_MAX: usize = 256;

/// Number of results that the log remembers for each job of a group.
pub const JOB_HISTORY: usize = 10;

/// Time that a job gets to exit after it has timed out, before it is killed.
pub const JOB_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of variables of a group, and of its `vars`.
pub const VARIABLES_MAX: usize = 256;

/// Maximum length of the name of a variable, in bytes.
pub const VARIABLE_NAME_BYTES_MAX: usize = 128;

/// Maximum length of the value of a variable, in bytes. A chain of certificates fits.
pub const VARIABLE_BYTES_MAX: usize = 32 * 1024;

/// Maximum size of all variables and `vars` of a group, with their names and their encryption, in
/// bytes.
pub const SETTINGS_BYTES_MAX: usize = 128 * 1024;

/// Maximum number of paths in the `persist` of a group that the mesh defines.
pub const PERSIST_MAX: usize = 64;
