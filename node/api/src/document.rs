//! Request and answer about the document of a group.

use baton_protocol::fleet::document::Document;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::settings::SettingsView;

/// Present document of a group.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DocumentView {
    /// Whether the group exists. Otherwise the document has the defaults.
    pub exists: bool,
    /// Number by which a request names this document.
    pub generation: u64,
    /// Settings of the group.
    pub document: Document,
}

/// Request to replace the document of a group. It prepares no server, and restarts none.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DocumentRequest {
    /// New settings.
    pub document: Document,
    /// Generation that they replace. Another one is a conflict.
    pub replaces: u64,
    /// Whether the answer only names the effect.
    #[serde(default)]
    pub dry_run: bool,
    /// Person who acts.
    pub person: String,
}

impl SettingsView {
    /// Returns the settings for which a server is prepared.
    pub fn for_preparation(document: &Document) -> Self {
        Self {
            port: document.port,
            kind: document.kind,
            domains: document.served_domains(),
            behind: document.outer_balancer(),
            site: Some(document.site.clone()),
            ..Self::default()
        }
    }
}
