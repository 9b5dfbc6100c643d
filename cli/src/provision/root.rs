//! The [root calls](crate::options::root_calls) that set up servers, keys and groups.

use std::collections::BTreeSet;
use std::net::IpAddr;

use baton_api::exit::CommandError;
use baton_backup::import;
use baton_balancer::domains::certificate::CertificateBundle;
use baton_base::id::{GroupName, KeyId, KeyName};
use baton_host::keys;
use baton_mesh::trust::credential::Rights;
use baton_provision::admission::{credential, token};
use baton_provision::conversion::{ConversionProposal, ConversionTarget, ServiceConverter};
use baton_provision::provisioning::server_template::ServerTemplate;
use baton_provision::provisioning::undo::GroupLeftovers;
use baton_provision::provisioning::{self, PlanSummary, ProvisionRequest, frontend};
use baton_traffic::site::snippets::ConfigSnippets;
use tokio::task::block_in_place;

use crate::options::global::GlobalOptions;
use crate::options::root_calls::root_calls;
use crate::provision::{conversion, removal, setup};
use baton_base::time::UnixTime;

root_calls! {
    /// Returns whether the server can admit new members.
    fn can_admit(globals) -> bool {
        Ok(token::can_issue(&globals.client_context()))
    }

    /// Returns the id of the mesh from which this one was imported, if any.
    fn predecessor(globals) -> Option<String> {
        Ok(import::predecessor(&globals.data_dir).map(|it| it.to_string()))
    }

    /// Stores the address that NAT gives the server. Returns whether it is newly announced.
    fn keep_address(globals, ip: IpAddr) -> bool {
        setup::addresses::keep_local(globals, ip).await
    }

    fn issue_token(globals, options: token::JoinTokenOptions) -> String {
        Ok(token::issue(&globals.client_context(), options).await?.to_string())
    }

    /// Creates a signing key, and returns its secret text.
    fn issue_key(globals, name: KeyName, rights: Rights, expires: Option<UnixTime>) -> String {
        let key = credential::issue(&globals.client_context(), name, rights, expires).await?;
        Ok(key.to_secret_text())
    }

    /// Returns the id and the rights of the server's signing key, if it has one.
    fn own_key(globals) -> Option<(KeyId, Rights)> {
        let signer = keys::local_signer(&globals.client_context())?;
        Ok(signer.map(|it| (it.credential().key, it.credential().rights.clone())))
    }

    /// Allows a key to deploy to a group. Returns whether that is a change.
    fn grant_deploy(globals, key: KeyId, group: GroupName) -> bool {
        credential::grant_deploy(&globals.client_context(), key, &group).await
    }

    fn listening_ports(globals) -> BTreeSet<u16> {
        let sockets = baton_host::tcp_table::listening().map_err(CommandError::error)?;
        Ok(sockets.iter().map(|socket| socket.local.port()).collect())
    }

    /// Returns what a group needs on the server, as a model for other servers.
    fn describe(globals, group: GroupName) -> ServerTemplate {
        block_in_place(|| ServerTemplate::from_this_server(&group)).map_err(CommandError::refused)
    }

    /// Returns the group's custom certificate, if the server has one.
    fn certificate(globals, group: GroupName) -> Option<CertificateBundle> {
        Ok(frontend::local_certificate(&group))
    }

    /// Returns the config snippets that the mesh stores for a group, if the daemon can read them.
    fn stored_snippets(globals, group: GroupName) -> Option<ConfigSnippets> {
        // The daemon hands the snippets over in a file that only root can read and delete.
        if !rustix::process::geteuid().is_root() {
            return Ok(None);
        }
        let Some(file) = globals.client().lines_file(&group).await? else { return Ok(None) };
        std::fs::read(&file)
            .and_then(|bytes| std::fs::remove_file(&file).map(|()| bytes))
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))
    }

    /// Returns a group's config snippets from the server's disk.
    fn local_snippets(globals, group: GroupName) -> ConfigSnippets {
        Ok(baton_host::snippet_files::read_local(&group))
    }

    /// Returns the changes that a provisioning request would make.
    fn plan(globals, request: ProvisionRequest) -> PlanSummary {
        block_in_place(|| provisioning::plan(&request)).map_err(CommandError::refused)
    }

    /// Provisions the server, if the changes are still those in `shown`.
    fn prepare(globals, request: ProvisionRequest, shown: PlanSummary, reloads: bool) -> () {
        let result = block_in_place(|| provisioning::apply(&request, &shown, reloads));
        result.map(drop).map_err(CommandError::error)
    }

    /// Undoes the provisioning for roles that the server has lost. Returns what remains.
    fn undo(globals, group: GroupName) -> GroupLeftovers {
        removal::undo_local(globals, &group, Default::default()).await
    }

    /// Describes how the server's units would be converted.
    fn propose_conversion(globals, group: GroupName, to: ConversionTarget) -> ConversionProposal {
        Ok(ServiceConverter::inspect(&group, to).await.map_err(CommandError::refused)?.proposal(to))
    }

    /// Converts the server's units as proposed, under a permit.
    fn convert(globals, group: GroupName, to: ConversionTarget, shown: ConversionProposal) -> () {
        conversion::convert_local(globals, &group, to, &shown).await
    }

    /// Takes the port of a converted service out of `node.toml`. Returns whether it was there.
    fn hand_port_over(globals, group: GroupName) -> bool {
        conversion::hand_port_over(globals, &group).await
    }
}
