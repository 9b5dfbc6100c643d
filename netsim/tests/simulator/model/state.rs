//! Types of the model: voters, holders, messages and actions.

use std::collections::BTreeSet;

pub(crate) const VOTERS: usize = 3;
pub(crate) const HOLDERS: usize = 2;

/// Deliberate mistake that the model must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A holder acts as soon as it sees its permit, without asking to begin.
    ActsOnGrant,
    /// A holder that said "never began" asks to begin afterwards.
    ForgetsHandBack,
    /// A holder gives its permit back, and still acts on the `Begin` that it named.
    GivesBackAndActs,
    /// A leader counts entries as committed that only its own log has.
    AgreesAlone,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) terms: u8,
    pub(crate) entries: usize,
    pub(crate) grants: usize,
    pub(crate) nonces: u8,
    pub(crate) crashes: u8,
    pub(crate) overrides: u8,
}

/// Index in the log, from 0, after the entries that founded the mesh.
pub(crate) type EntryIndex = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ModelEntry {
    /// First entry of a leader's term (section 5.4.2 of the paper).
    Nothing,
    Grant {
        to: usize,
    },
    Begin {
        by: usize,
        permit: EntryIndex,
        incarnation: u8,
        nonce: u8,
    },
    Ready {
        by: usize,
        permit: EntryIndex,
        incarnation: u8,
    },
    NeverBegan {
        by: usize,
        permit: EntryIndex,
        incarnation: u8,
    },
    /// The holder gives back a permit that an earlier incarnation began with the nonce `begun`,
    /// because its service still serves.
    Serves {
        by: usize,
        permit: EntryIndex,
        incarnation: u8,
        begun: u8,
    },
    Live {
        by: usize,
        incarnation: u8,
    },
    /// An operator overrides a permit in this phase, without stating that its holder is fenced.
    Override {
        permit: EntryIndex,
        begun: Option<(u8, u8)>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Voter {
    pub(crate) term: u8,
    pub(crate) leads: bool,
    pub(crate) log: Vec<(u8, ModelEntry)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Holder {
    /// Number of entries that the holder has applied.
    pub(crate) applied: usize,
    pub(crate) incarnation: u8,
    pub(crate) nonces: u8,
    /// Permit and nonce of its pending request to begin, in this incarnation.
    pub(crate) request: Option<(EntryIndex, u8)>,
    pub(crate) handed_back: Option<EntryIndex>,
    /// Permit that its journal has as begun. It survives a crash.
    pub(crate) begun: Option<EntryIndex>,
    /// Whether its journal has a move that it is about to make.
    pub(crate) acts: bool,
    pub(crate) down: bool,
    /// Whether the new release has been in service.
    pub(crate) renewed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// Voters in any order, as they are all alike.
    pub(crate) voters: Vec<Voter>,
    /// Entries that a majority of the voters once had, in the term of their leader.
    pub(crate) committed: Vec<ModelEntry>,
    /// Whether a leader committed other entries than were committed before.
    pub(crate) diverged: bool,
    pub(crate) holders: Vec<Holder>,
    /// All messages ever sent to a leader. Each may arrive at any time.
    pub(crate) messages: BTreeSet<ModelEntry>,
    pub(crate) crashes: u8,
    pub(crate) overrides: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The first becomes leader by its own vote and the second's.
    Elect(usize, usize),
    /// The first, a leader, copies its log to the second.
    Replicate(usize, usize),
    /// A leader appends a grant or a received message.
    Append(usize, ModelEntry),
    /// A holder applies entries until its own permit changes.
    Learn(usize, usize),
    Ask(usize, EntryIndex),
    /// A holder's request has expired.
    GiveUp(usize),
    HandBack(usize, EntryIndex),
    /// A holder gives back a permit that an earlier incarnation began, because that incarnation
    /// left the service running.
    GiveBack(usize, EntryIndex),
    /// A holder records in its journal that it moves.
    Record(usize, EntryIndex),
    Act(usize),
    /// The new release is in service.
    Serve(usize),
    ReportReady(usize, EntryIndex),
    /// A holder's daemon crashes and restarts. Its service stays as it is.
    Crash(usize),
    Override(EntryIndex, Option<(u8, u8)>),
}

/// Open permit of a holder in some log: its index, and the incarnation and nonce that began it.
pub(crate) type OpenPermit = Option<(EntryIndex, Option<(u8, u8)>)>;
