//! Events of the simulation.

use baton_agent::controller::TrafficHook;
use baton_agent::shutdown::Input;
use baton_base::id::{PermitId, ReleaseId};
use baton_base::slot::Slot;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::membership::NodeAddress;
use baton_mesh::swarm::ObjectId;
use baton_protocol::node::{Operation, OperationError, OperationResponse};
use baton_rollout::job::state::RunId;

use crate::engine::daemon_events::DaemonEvent;
use crate::faults::fault::Fault;
use crate::faults::timed_effects::TimedEffect;
use crate::host::disk::Disk;
use crate::host::gates::MeasurementInProgress;
use crate::network::link::ConnId;

/// Index of a host. Host 0 founds the mesh.
pub(crate) type Host = usize;

#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A seed server that reads slowly has finished reading a release.
    ReleaseRead {
        host: Host,
        release: ReleaseId,
    },
    Daemon(Host, DaemonEvent),
    /// A dial succeeds or fails.
    DialFinished {
        host: Host,
        daemon_run: u64,
        address: NodeAddress,
    },
    /// A connection breaks for both peers.
    Cut {
        conn: ConnId,
    },
    /// A keep-alive expires, which closes the connection if it is still blocked.
    KeepAlive {
        conn: ConnId,
    },
    /// A chunk transfer may have finished. Ignored unless `version` is the current bandwidth
    /// allocation.
    AdvanceTransfers {
        version: u64,
    },
    /// A corrupt chunk reaches its receiver.
    CorruptChunkArrives {
        conn: ConnId,
        from: Host,
        to: Host,
        object: ObjectId,
        chunks: ChunkSet,
    },
    /// The process of a service changes its state. The process outlives its daemon.
    Service {
        host: Host,
        process: u64,
        step: ProcessStep,
    },
    /// A traffic hook finishes.
    HookEnded {
        host: Host,
        slot: Slot,
        daemon_run: u64,
        hook: TrafficHook,
    },
    /// A step of the drain ends on a host that shuts down.
    ShutdownStep {
        host: Host,
        slot: Slot,
        daemon_run: u64,
        input: Input,
    },
    /// A follower gets the response to its request. The end of a pause or a build arrives as a
    /// successful response.
    Follower {
        host: Host,
        follower_run: u64,
        response: Box<Result<OperationResponse, OperationError>>,
    },
    /// A task ends, unless its machine went down.
    TaskEnds {
        host: Host,
        permit: PermitId,
    },
    /// The runtime has looked up the state of a task for a daemon that has restarted.
    TaskFound {
        host: Host,
        permit: PermitId,
    },
    /// A run of the job ends, unless its machine went down.
    JobEnds {
        host: Host,
        id: RunId,
    },
    /// The runtime has looked up the state of a job run for a daemon that has restarted.
    JobFound {
        host: Host,
        id: RunId,
    },
    /// A measurement of a gate ends.
    Measured(Box<MeasurementInProgress>),
    /// The runtime probes the service.
    Probe {
        host: Host,
        daemon_run: u64,
    },
    Fault(Box<Fault>),
    /// A host starts its daemon.
    Restart {
        host: Host,
    },
    /// A host whose disk was lost returns as a new node.
    RejoinAsNewNode {
        host: Host,
    },
    /// The disk of a daemon is replaced by this older copy.
    Restore {
        host: Host,
        disk: Box<Disk>,
    },
    CorrectClock {
        host: Host,
        by_seconds: i64,
    },
    /// A timed effect ends, unless it was extended meanwhile.
    EffectEnds {
        host: Host,
        effect: TimedEffect,
    },
    /// A flapping service crashes again, `crashes_left` times in all.
    Flap {
        host: Host,
        crashes_left: u32,
    },
    /// A lying member sends its next burst of frames, unless the lie with this number has ended.
    Flood {
        host: Host,
        lie_number: u64,
    },
    /// A fault no longer blocks these directions. Other faults may still block them.
    Unblock {
        directions: Vec<(Host, Host)>,
    },
    /// One direction between two hosts becomes blocked.
    Block {
        direction: (Host, Host),
    },
    /// An operator sends a request to a daemon, and retries until there is a response.
    OperatorRequest {
        host: Host,
        operation: Box<Operation>,
        tries: u32,
    },
    BalancerTick,
    /// The driver of the run checks its progress.
    DriverPoll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessStep {
    Started,
    /// The probe succeeds from now on.
    Ready,
    /// The probe fails from now on.
    Unready,
    /// The process ends by itself, as with a bad release.
    Dies,
    /// The process has ended as requested.
    Ended,
    /// The last connection has ended.
    Drained,
}
