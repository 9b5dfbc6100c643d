//! Fixtures of a simulated mesh: keys, tokens, node configurations and releases.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_agent::releases::ManifestContents;
use baton_base::collect::CollectTree as _;
use baton_base::id::{
    BootId, ChunkHash, GateName, GroupName, LogIndex, MeshId, MeshName, NodeId, Sequence, Version,
};
use baton_base::rng::Rng;
use baton_base::time::UnixTime;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::membership::NodeAddress;
use baton_mesh::swarm::Bandwidth;
use baton_mesh::trust::certificate::{MemberRole, ServerRights};
use baton_mesh::trust::credential::{Permission, Rights, Scope, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{
    JoinToken, KnownVoters, MeshContacts, TokenTerms, founder_certificate,
};
use baton_protocol::node::NodeConfig;
use baton_release::header::{Header, SignHeader as _, SourceKind};
use baton_release::origin::Origin;
use baton_spec::job::JobSummary;
use baton_spec::service::{
    DrainSpec, OnTimeout, ProcessSpec, Readiness, ReadinessProbe, ServiceSpec,
};
use baton_spec::task::TaskSummary;
use baton_traffic::balancer::ports::Ports;

use crate::engine::event::Host;
use crate::host::store::{ReleaseBehavior, SimulatedRelease};
use crate::network::link::ZONES;
use crate::run::shape::MeshShape;

/// Unix time at the start of a run.
pub(crate) const EPOCH: u64 = 1_800_000_000;

/// Seconds from the start of a run until tokens and releases expire. No run lasts that long, but a
/// wall clock that is set a day ahead sees them as expired.
const TTL_SECONDS: u64 = 43_200;

/// Time that a balancer takes to send to a service again, if no node polls the balancer.
pub(crate) const BALANCER_DELAY: Duration = Duration::from_secs(1);

/// Time that open connections get in a drain.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of hosts whose addresses every node knows in addition to the voters' addresses: enough
/// that one is always up.
const BOOTSTRAP_HOSTS: Host = 4;

/// Number of hosts that have a token of their own.
const INDIVIDUAL_TOKENS_MAX: Host = 500;

/// Voters that a new token names.
#[derive(Default)]
pub(crate) struct TokenVoters {
    pub(crate) as_of: LogIndex,
    pub(crate) hosts: BTreeMap<NodeId, Host>,
}

impl TokenVoters {
    pub(crate) fn to_known_voters(&self) -> KnownVoters {
        KnownVoters { as_of: self.as_of, nodes: self.hosts.keys().copied().collect() }
    }

    pub(crate) fn bootstrap_addresses(&self) -> Vec<NodeAddress> {
        self.hosts.values().copied().chain(0..BOOTSTRAP_HOSTS).map(address).collect()
    }
}

pub(crate) struct MeshFixture {
    root_key: SecretKey,
    pub(crate) signer: Signer,
    /// Whether releases have static files.
    pub(crate) has_assets: bool,
    /// Reaction of the releases to connections that outlast a drain.
    pub(crate) on_timeout: OnTimeout,
    /// Timeout of the job that releases have, which is due each minute; `None` if they have none.
    pub(crate) job_timeout: Option<Duration>,
    /// Whether releases have a worker with `once`.
    pub(crate) has_once: bool,
}

/// Parses a name that is known to be valid.
#[allow(clippy::expect_used)]
pub(crate) fn name<T: core::str::FromStr>(text: &str) -> T {
    text.parse().ok().expect("Invariant: the simulator's own names are names")
}

pub(crate) fn random_secret(rng: &mut Rng) -> [u8; 32] {
    let mut bytes = [0; 32];
    for part in bytes.chunks_mut(8) {
        part.copy_from_slice(&rng.next_u64().to_le_bytes());
    }
    bytes
}

pub(crate) fn address(host: Host) -> NodeAddress {
    let number = host + 1;
    name(&format!("10.{}.{}.{}:7400", number >> 16, (number >> 8) & 0xff, number & 0xff))
}

impl MeshFixture {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let root = SecretKey::from_seed(random_secret(rng));
        let signer = SecretKey::from_seed(random_secret(rng));
        let signer = Signer::issue(&root, signer, name("ann"), Rights::all(), None);
        Self {
            root_key: root,
            signer,
            has_assets: false,
            job_timeout: None,
            has_once: false,
            on_timeout: OnTimeout::Stop,
        }
    }

    pub(crate) fn root_key(&self) -> &SecretKey {
        &self.root_key
    }

    pub(crate) fn operator_without_releases(&self) -> Signer {
        Signer::issue(
            &self.root_key,
            SecretKey::from_seed([2; 32]),
            name("bob"),
            Rights::for_commands(Scope::All),
            None,
        )
    }

    pub(crate) fn ci_key(&self) -> Signer {
        let permissions = [Permission::Rollback, Permission::Promote].into();
        let rights = Rights { permissions, ..Rights::deployer(Scope::All, Scope::All) };
        Signer::issue(&self.root_key, SecretKey::from_seed([3; 32]), name("ci"), rights, None)
    }

    /// Returns a new token for each host, because removing a node revokes its token. The token
    /// names no voters: `config` adds them. In a very large mesh, the remaining hosts share one
    /// token, because the number of tokens is limited.
    fn token(&self, host: Host, rng: &mut Rng) -> JoinToken {
        let (secret, uses) = if host < INDIVIDUAL_TOKENS_MAX {
            (random_secret(rng), 1)
        } else {
            ([1; 32], u32::MAX)
        };
        let (expires, role) = (UnixTime(EPOCH + TTL_SECONDS), MemberRole::Member);
        let terms = TokenTerms { expires, uses_max: uses, role, rights: ServerRights::all() };
        JoinToken::issue(&self.root_key, mesh_name(), secret, terms, MeshContacts::default())
    }

    /// Returns the configuration of the node on `host`. Without `voters` it founds the mesh, else
    /// it joins with a token that names them.
    #[allow(clippy::expect_used)]
    pub(crate) fn config(
        &self,
        host: Host,
        voters: &TokenVoters,
        shape: &MeshShape,
        rng: &mut Rng,
    ) -> NodeConfig {
        let role = if shape.is_witness(host) { MemberRole::Witness } else { MemberRole::Member };
        let key = SecretKey::from_seed(random_secret(rng));
        let node = NodeId(key.public());
        let certificate = match voters.hosts.is_empty() {
            true => founder_certificate(&self.root_key, random_secret(rng), node),
            false => {
                self.token(host, rng).certify(node, role).expect("Invariant: the token is whole")
            }
        };
        let mut bootstrap = voters.bootstrap_addresses();
        bootstrap.extend(shape.churn.map(|_| address(shape.hosts - 1)));
        NodeConfig {
            node,
            key,
            operator: Some(self.signer.clone()),
            recovery_key: None,
            mesh: MeshId(self.root_key.public()),
            certificate,
            boot: BootId(1),
            level: shape.level,
            upgraded_at: UnixTime(EPOCH),
            name: name(&format!("web-{:02}", host + 1)),
            zone: Some(name(["a", "b", "c"][host % ZONES])),
            addresses: vec![address(host)],
            token_voters: voters.to_known_voters(),
            bootstrap_addresses: bootstrap,
            groups: if role == MemberRole::Witness {
                BTreeMap::new()
            } else {
                [(
                    group(),
                    Ports {
                        side_by_side: shape.side_by_side.get(host).copied().flatten(),
                        ..Ports::default()
                    },
                )]
                .into_iter()
                .chain(shape.has_site.then(|| (site(), Ports::default())))
                .collect_map()
            },
            watched_groups: if shape.runs_balancer(host) { vec![group()] } else { Vec::new() },
            gates: [gate()].into(),
            groups_with_hooks: shape.has_hooks.then(group).into_iter().collect_set(),
            groups_with_check: Default::default(),
            groups_with_activation: shape.has_activation.then(site).into_iter().collect_set(),
            persist_paths: BTreeMap::new(),
            fixed_ports: BTreeMap::new(),
            seed: rng.next_u64(),
            log_tail: shape.log_tail,
            announce_timing: shape.announce_timing,
            bandwidth: Bandwidth::default(),
        }
    }

    /// Creates a signed release, which shares eight chunks with every other one.
    pub(crate) fn release(
        &self,
        sequence: u64,
        behavior: ReleaseBehavior,
        tasks: Vec<TaskSummary>,
        rng: &mut Rng,
    ) -> SimulatedRelease {
        self.release_from(sequence, None, behavior, tasks, rng)
    }

    /// Creates a signed release of a commit. `number` makes its chunks differ from those of other
    /// builds, which may have the same `sequence`.
    pub(crate) fn build(
        &self,
        number: u64,
        commit: &str,
        (version, sequence): (Version, Sequence),
        behavior: ReleaseBehavior,
        rng: &mut Rng,
    ) -> SimulatedRelease {
        let (commit, author) = (commit.to_owned(), "ann".to_owned());
        let origin =
            Origin { repository: None, commit, author, is_modified: false, subject: String::new() };
        self.release_from(number, Some((origin, version, sequence)), behavior, Vec::new(), rng)
    }

    fn release_from(
        &self,
        sequence: u64,
        origin: Option<FollowerBuild>,
        behavior: ReleaseBehavior,
        tasks: Vec<TaskSummary>,
        rng: &mut Rng,
    ) -> SimulatedRelease {
        let shared_chunks = (0..8).map(|index| chunk(format!("shared {index}"), 65_536));
        let unique_count = 8 + rng.below(24);
        let unique_chunks =
            (0..unique_count).map(|index| chunk(format!("chunk {sequence}.{index}"), 65_536));
        let chunks: Vec<_> = shared_chunks.chain(unique_chunks).collect();
        let expires = rng.chance(1, 2).then_some(UnixTime(EPOCH + TTL_SECONDS));
        self.signed_release(sequence, behavior, chunks, (expires, tasks, origin), BALANCER_DELAY)
    }

    /// Creates a signed release of `count` chunks of `len` bytes, which no other release shares.
    /// Its service has no balancer delay.
    pub(crate) fn plain_release(&self, sequence: u64, count: usize, len: u32) -> SimulatedRelease {
        let unique_chunks = (0..count).map(|index| chunk(format!("chunk {sequence}.{index}"), len));
        let no_extras = (None, Vec::new(), None);
        self.signed_release(
            sequence,
            ReleaseBehavior::Good,
            unique_chunks.collect(),
            no_extras,
            Duration::ZERO,
        )
    }

    /// Creates a signed release of the site.
    pub(crate) fn site_release(
        &self,
        sequence: u64,
        behavior: ReleaseBehavior,
        tasks: Vec<TaskSummary>,
    ) -> SimulatedRelease {
        let [manifest, chunks] =
            ["manifest", "page"].map(|part| vec![chunk(format!("site's {part} {sequence}"), 4096)]);
        let header = Header {
            service: name("www"),
            version: name(&format!("s{sequence}")),
            sequence: Sequence(sequence),
            expires: None,
            manifest_pieces: manifest.clone(),
            size_bytes: 4096,
            file_count: 1,
            ready_path: None,
            is_grpc: false,
            has_once_worker: false,
            source_kind: SourceKind::Project,
            blocked_paths: Vec::new(),
            intended_responses: Default::default(),
            build: None,
            has_assets: false,
            tasks,
            origin: None,
            jobs: Vec::new(),
        };
        let mut service = ServiceSpec {
            run: ProcessSpec::for_custom_unit(),
            is_files_only: true,
            ..service_spec(Duration::ZERO, OnTimeout::Stop)
        };
        (service.drain.listen, service.ready.deadline) = (None, Duration::from_secs(10));
        let contents = ManifestContents { chunks: chunks.into(), service: Some(service) };
        SimulatedRelease {
            signed: self.signer.sign(&header),
            manifest: manifest.into(),
            contents,
            behavior,
        }
    }

    fn signed_release(
        &self,
        sequence: u64,
        behavior: ReleaseBehavior,
        chunks: Vec<ChunkRef>,
        (expires, tasks, origin): (Option<UnixTime>, Vec<TaskSummary>, Option<FollowerBuild>),
        balancer_delay: Duration,
    ) -> SimulatedRelease {
        let manifest = vec![chunk(format!("manifest {sequence}"), 4096)];
        let (origin, version, sequence) = match origin {
            Some((origin, version, sequence)) => (Some(origin), version, sequence),
            None => (None, name(&format!("v{sequence}")), Sequence(sequence)),
        };
        let header = Header {
            service: name("web"),
            version,
            sequence,
            expires,
            manifest_pieces: manifest.clone(),
            size_bytes: chunks.iter().map(|chunk| u64::from(chunk.len)).sum(),
            file_count: 3,
            ready_path: None,
            is_grpc: false,
            has_once_worker: self.has_once,
            source_kind: SourceKind::Project,
            blocked_paths: Vec::new(),
            intended_responses: Default::default(),
            build: None,
            has_assets: self.has_assets,
            tasks,
            origin,
            jobs: self.job_timeout.map(job).into_iter().collect(),
        };
        let signed = self.signer.sign(&header);
        let contents = ManifestContents {
            chunks: chunks.into(),
            service: Some(service_spec(balancer_delay, self.on_timeout)),
        };
        SimulatedRelease { signed, manifest: manifest.into(), contents, behavior }
    }
}

/// Origin of a release that a follower has built, with the version and the number that it has
/// chosen.
type FollowerBuild = (Origin, Version, Sequence);

fn job(timeout: Duration) -> JobSummary {
    JobSummary { name: name("mail"), schedule: name("* * * * *"), timeout }
}

fn chunk(text: String, len: u32) -> ChunkRef {
    ChunkRef { hash: ChunkHash(*blake3::hash(text.as_bytes()).as_bytes()), len }
}

pub(crate) fn mesh_name() -> MeshName {
    name("sim")
}

/// Returns the name of the group of files that some meshes have on the same hosts.
pub(crate) fn site() -> GroupName {
    thread_local!(static NAME: GroupName = name("www"));
    NAME.with(Clone::clone)
}

/// Returns the name of the service's group.
pub(crate) fn group() -> GroupName {
    thread_local!(static NAME: GroupName = name("web"));
    NAME.with(Clone::clone)
}

/// Returns the name of the only gate.
pub(crate) fn gate() -> GateName {
    name("errors")
}

fn service_spec(balancer_delay: Duration, on_timeout: OnTimeout) -> ServiceSpec {
    ServiceSpec {
        run: ProcessSpec {
            command: vec!["./web".to_owned()],
            env: BTreeMap::new(),
            stop_signal: Some(15),
            stop_timeout: Duration::from_secs(10),
        },
        ready: Readiness {
            probe: ReadinessProbe::Http("http://127.0.0.1:80/ready".to_owned()),
            interval: Duration::from_millis(500),
            timeout: Duration::from_secs(1),
            deadline: Duration::from_secs(20),
            http_options: Default::default(),
            pages: None,
            intended: Default::default(),
        },
        drain: DrainSpec {
            listen: Some("127.0.0.1:80".to_owned()),
            timeout: DRAIN_TIMEOUT,
            balancer_delay,
            return_delay: None,
            on_timeout,
        },
        tasks: Vec::new(),
        assets: Vec::new(),
        workers: [].into(),
        container: None,
        is_files_only: false,
        jobs: Vec::new(),
        writable: Vec::new(),
        has_workers_beside_files: false,
        has_runtime: false,
        once_workers: Vec::new(),
        site: Default::default(),
    }
}
