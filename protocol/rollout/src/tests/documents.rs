//! Test fixture: a group that has a document.

use crate::log::event::CommandRejection;
use crate::settings::command::ReplaceDocument;
use crate::tests::TestCluster;
use baton_document::GroupDocument;

pub const SHOP: &str =
    "name = 'web'\nservers = 'n1,n2,n3'\nport = 8000\nbalancers = 'n1'\ndomains = 'shop.example'\n";

pub fn read(text: &str) -> GroupDocument {
    GroupDocument::from_toml(text).unwrap()
}

impl TestCluster {
    pub fn idle() -> Self {
        let mut mesh = Self::new(3, "1");
        mesh.skip_entry();
        mesh.complete();
        mesh
    }

    pub fn with_shop() -> Self {
        let mut mesh = Self::idle();
        mesh.apply(&read(SHOP)).unwrap();
        mesh
    }

    pub fn replacement_for(
        &self,
        document: &GroupDocument,
    ) -> Result<ReplaceDocument, CommandRejection> {
        self.cluster.replace_command(
            (document, self.cluster.document_generation(&document.name)),
            |_| Err("unknown".to_owned()),
            "ann".to_owned(),
        )
    }

    pub fn submit_replacement(
        &mut self,
        replacement: &ReplaceDocument,
    ) -> Result<(), CommandRejection> {
        self.submit(1, replacement.clone().into()).outcome.map(drop)
    }

    pub fn apply(&mut self, document: &GroupDocument) -> Result<(), CommandRejection> {
        self.submit_replacement(&self.replacement_for(document)?)
    }
}
