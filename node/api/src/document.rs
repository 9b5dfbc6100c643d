//! Request and response types for a group's document: all of the group's settings as one value,
//! which is read and replaced as a whole.

use baton_base::id::ServiceName;
use baton_document::GroupDocument;
use serde::{Deserialize, Serialize};

use crate::settings::SettingsView;

/// Present document of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DocumentView {
    /// Whether the group exists. Otherwise the document has the defaults.
    pub exists: bool,
    /// Number by which a request names this document.
    pub generation: u64,
    /// Settings of the group.
    pub document: GroupDocument,
}

/// Request to replace the document of a group. It prepares no server, and restarts none.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DocumentRequest {
    /// New settings.
    pub document: GroupDocument,
    /// Generation that they replace. Another one is a conflict.
    pub replaces: u64,
    /// Whether the answer only names the effect.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether a dry run disregards this server's key, because another server will give the order.
    #[serde(default)]
    pub without_key: bool,
    /// Whether servers may join although they lack what an adopted service has on the others.
    #[serde(default)]
    pub as_is: bool,
    /// Whether each balancer checks its certificates again.
    #[serde(default)]
    pub checks_certificates: bool,
    /// Service whose releases the group takes from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceName>,
    /// Person who acts.
    pub person: String,
}

impl DocumentRequest {
    /// Returns a dry-run request on behalf of the user who runs this command.
    pub fn preview(document: GroupDocument, replaces: u64) -> Self {
        Self {
            document,
            replaces,
            dry_run: true,
            without_key: false,
            as_is: false,
            checks_certificates: false,
            service: None,
            person: crate::context::user_name(),
        }
    }
}

impl SettingsView {
    /// Returns the settings that provisioning a server needs.
    pub fn for_provisioning(document: &GroupDocument) -> Self {
        Self {
            port: document.port,
            kind: document.kind,
            directory: document.directory.clone(),
            activate: document.activate.clone(),
            check: document.check.clone(),
            owner: document.owner.clone(),
            domains: document.served_domains(),
            behind: document.external_balancer(),
            site: Some(document.site.clone()),
            ..Self::default()
        }
    }
}
