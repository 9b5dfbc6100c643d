//! Option `-g`, which may be left out if there is only one group.

use baton_api::client::Client;
use baton_api::exit::Failed;
use baton_api::view::GroupView;
use baton_protocol::id::GroupName;

/// Group that a command is about.
#[derive(Clone, Debug, clap::Args)]
pub struct GroupOption {
    /// Group of servers [default: the only group of the mesh].
    #[arg(short, long)]
    pub group: Option<GroupName>,
}

impl GroupOption {
    /// Returns the option for the same command on another server, with a space before it.
    pub fn as_option(&self) -> String {
        self.group.as_ref().map(|group| format!(" -g {group}")).unwrap_or_default()
    }

    /// Returns the group that is named, or else the only one of the mesh.
    pub async fn resolve(self, client: &Client) -> Result<GroupName, Failed> {
        match self.group {
            Some(group) => Ok(group),
            None => self.among(&client.groups().await?),
        }
    }

    /// Like [`Self::resolve`], for these groups.
    pub fn among(self, groups: &[GroupView]) -> Result<GroupName, Failed> {
        if let Some(group) = self.group {
            return Ok(group);
        }
        let names = Vec::from_iter(groups.iter().map(|group| group.name.as_str()));
        match names.as_slice() {
            [only] => only.parse().map_err(Failed::error),
            [] => Err(Failed::refused(
                "the mesh has no group yet: baton group create NAME --servers SERVER,… --port PORT, or baton adopt",
            )),
            several => Err(Failed::refused(format!(
                "name one of the groups with -g: {}",
                several.join(", ")
            ))),
        }
    }
}
