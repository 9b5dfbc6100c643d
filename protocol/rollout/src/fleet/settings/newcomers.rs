//! A new server starts no release before it has the group's lines and its files (rule Parity of `docs/safety.md`).

use serde::{Deserialize, Serialize};

use crate::fleet::Fleet;
use crate::fleet::event::{Event, Refusal};
use crate::fleet::group::{Group, Standing};
use baton_base::codec::Variant;
use baton_base::id::{GroupName, KeyId, NodeId};
use baton_base::level::Level;
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::text::shorten;

/// Comparison of a new server with its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parity {
    /// The server has everything.
    Equal,
    /// A person lets it serve as it is.
    Waived,
    /// The server must wait.
    Lacks(Lack),
    /// The leader knows of no other server that serves. This one starts without the group's files, unless it can reach that service itself.
    Needed(#[serde(with = "Variant::<7>")] ()),
}

/// Reason why a new server waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Lack {
    /// The server has not been compared yet.
    Comparison,
    /// The server's files differ from the group's own lines.
    Lines,
    /// The other servers share the storage at this place.
    Storage(String),
    /// The only server in service has data at this place, and does not share it.
    Files(
        #[serde(with = "Variant::<7>")]
        #[cfg_attr(feature = "schemas", schemars(with = "String"))]
        String,
    ),
}

/// Statement about a new server: its own, the leader's, or a person's waiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParityReport {
    /// Group of the server.
    pub group: GroupName,
    /// Server that is meant.
    pub node: NodeId,
    /// Key of the lines that it was compared with.
    pub lines: Option<KeyId>,
    /// Result.
    pub parity: Parity,
    /// Person who waives; otherwise empty.
    pub person: String,
}

impl Lack {
    /// Returns the words that follow "the server is".
    pub fn in_words(&self) -> String {
        match self {
            Self::Comparison => "being compared with the other servers".to_owned(),
            Self::Lines => "without the group's own lines for nginx or PHP".to_owned(),
            Self::Storage(place) => {
                format!("without the storage that the other servers share at {place}")
            }
            Self::Files(place) => {
                format!("without the files that the group's only server has at {place}")
            }
        }
    }
}

impl Group {
    /// Returns whether the leader has found that only this new server could serve.
    pub fn needs(&self, node: NodeId) -> bool {
        self.settings.parity.get(&node) == Some(&Parity::Needed(()))
    }

    /// Returns whether servers in service may share directories that a new one must have, too.
    pub fn may_share_storage(&self) -> bool {
        let layout = self.settings.definition.as_ref().map(|definition| &definition.layout);
        layout
            .is_some_and(|layout| !layout.persist.is_empty() && layout.separate_files != Some(true))
            && self.stable.is_some()
    }
}

impl Fleet {
    /// Returns why `node` may not install the group's release yet. A server that has been in service lacks nothing.
    pub fn lack(&self, group: &Group, node: NodeId) -> Option<Lack> {
        let is_new = group.members.get(&node)?.standing == Standing::New;
        let is_compared = || group.may_share_storage() || !group.line_parts(node).is_empty();
        if !is_new
            || self.level < Level::SIXTH
            || !is_compared()
            || mutant::active(Mutant::UnequalServerStarts)
        {
            return None;
        }
        match group.settings.parity.get(&node) {
            None | Some(Parity::Needed(())) => Some(Lack::Comparison),
            // Without a server in service, waiting would only keep the site down.
            Some(Parity::Lacks(Lack::Files(_)))
                if group.counted().next().is_none() || !group.may_share_storage() =>
            {
                None
            }
            Some(Parity::Lacks(lack)) => Some(lack.clone()),
            Some(Parity::Equal | Parity::Waived) => None,
        }
    }

    pub(super) fn set_parity(&mut self, report: &ParityReport) -> Result<Vec<Event>, Refusal> {
        let ParityReport { group: name, node, lines, parity, .. } = report;
        let called = self.called(*node);
        let group = self.group_mut(name)?;
        if !group.members.contains_key(node) {
            return Err(Refusal::Unknown(format!("server {called} in {name}")));
        }
        let settings = &mut group.settings;
        let is_late = settings.lines.as_ref().map(|lines| lines.key) != *lines
            || settings.parity.get(node) == Some(&Parity::Waived);
        let awaits_files = matches!(settings.parity.get(node), Some(Parity::Lacks(Lack::Files(_))));
        let parity = match parity {
            Parity::Equal | Parity::Lacks(_) if is_late => return Ok(Vec::new()),
            Parity::Needed(()) if !awaits_files => return Ok(Vec::new()),
            Parity::Lacks(Lack::Files(place)) => {
                Parity::Lacks(Lack::Files(shorten(place, REASON_BYTES_MAX)))
            }
            Parity::Lacks(Lack::Storage(place)) => {
                Parity::Lacks(Lack::Storage(shorten(place, REASON_BYTES_MAX)))
            }
            other => other.clone(),
        };
        settings.parity.insert(*node, parity);
        Ok(vec![Event::GroupChanged(name.clone())])
    }
}
