//! Submits operator commands that start or control a rollout.
//!
//! On a server, the daemon signs the command. Outside the mesh, a server drafts the command, and
//! the local key signs the draft after checking it.

use baton_base::codec;
use baton_base::id::{GroupName, MeshId, ServiceName};
use baton_mesh::trust::credential::KnownCredentials;
use baton_release::header::Header;
use baton_release::trust::release::{self, TrustedRelease};
use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::log::signed_command::{CommandEnvelope, ExternallySignedCommand};

use baton_api::client::ApiClient;
use baton_api::context::user_name;
use baton_api::exit::CommandError;
use baton_api::remote_request::{CommandDraft, DraftRequest};
use baton_api::request::{Accepted, DeployRequest, RolloutCommandRequest};
use baton_api::view::ReleaseTraits;

#[derive(Clone)]
pub(crate) struct SelectedRelease {
    /// Id of the release, or its version if only that is known.
    pub(crate) id: String,
    version: String,
    service: Option<ServiceName>,
    /// Facts about the release for its plan, which a server without the files would not know.
    pub(crate) traits: Option<ReleaseTraits>,
}

impl SelectedRelease {
    /// Takes the version and service from the `header` that this machine has signed. The server's
    /// response provides only the `id`.
    pub(crate) fn from_header(header: &Header, id: String) -> Self {
        let (version, service) = (header.version.to_string(), Some(header.service.clone()));
        Self { id, version, service, traits: None }
    }

    /// Selects a release by its version or id.
    pub(crate) fn named(name: &str) -> Self {
        Self { id: name.to_owned(), version: name.to_owned(), service: None, traits: None }
    }
}

/// Starts the rollout of a release.
pub(crate) async fn deploy(
    client: &ApiClient,
    request: DeployRequest,
    selected_release: &SelectedRelease,
) -> Result<Accepted, CommandError> {
    let Some(server) = client.remote() else { return client.deploy(&request).await };
    let DeployRequest { group, release, no_error_guard, canary, person, .. } = request;
    let draft_request = DraftRequest { group, release, no_error_guard, canary, person };
    let draft = client.draft(&draft_request).await?;
    check_draft(
        &draft,
        server.signer().credential().mesh,
        (&draft_request.group, no_error_guard, canary),
        selected_release,
    )?;
    client
        .order_from_outside(&ExternallySignedCommand::sign(server.signer(), draft.statement))
        .await
}

/// Submits an operation on the group's running rollout, such as a pause.
pub async fn control_rollout(
    client: &ApiClient,
    group: &GroupName,
    operation: RolloutOperation,
) -> Result<Accepted, CommandError> {
    let request = RolloutCommandRequest { order: operation, person: user_name() };
    let Some(server) = client.remote() else { return client.steer(group, &request).await };
    let draft = client.draft_steering(group, &request).await?;
    match codec::decode::<CommandEnvelope>(&draft).map_err(CommandError::error)?.command {
        ClusterCommand::Steer { group: drafted_group, operation: drafted_operation, .. }
            if drafted_group == *group && drafted_operation == operation =>
        {
            client.order_from_outside(&ExternallySignedCommand::sign(server.signer(), draft)).await
        }
        _ => Err(CommandError::error(
            "the server asks for a signature of another order; nothing was signed",
        )),
    }
}

/// Checks that the server's draft deploys this version to this group, before the key signs it. The
/// version is enough, because in a mesh each version of a service belongs to one release.
fn check_draft(
    draft: &CommandDraft,
    mesh: MeshId,
    (group, skips_guard, canary): (&GroupName, bool, Option<u8>),
    expected_release: &SelectedRelease,
) -> Result<(), CommandError> {
    let verified_release = release::verify(&draft.release, mesh, &KnownCredentials::default());
    let id = draft.release.id();
    let is_expected = verified_release.is_ok_and(|TrustedRelease { header, .. }| {
        let service_matches =
            expected_release.service.as_ref().is_none_or(|service| *service == header.service);
        let version_matches = header.version.is_named_by(&expected_release.version)
            || id.to_string() == expected_release.version;
        service_matches && version_matches
    });
    let statement: CommandEnvelope =
        codec::decode(&draft.statement).map_err(CommandError::error)?;
    match statement.command {
        ClusterCommand::CreateRollout(new_rollout)
            if is_expected
                && new_rollout.group == *group
                && new_rollout.release == id
                && new_rollout.skips_error_guard == skips_guard
                && new_rollout.canary == canary
                && !new_rollout.allow_downtime =>
        {
            Ok(())
        }
        _ => Err(CommandError::error(
            "the server asks for a signature of another deployment; nothing was signed",
        )),
    }
}

#[cfg(test)]
mod tests {
    use baton_base::id::{Generation, LogIndex, NodeId, Sequence};
    use baton_host::store::{PackRequest, Store};
    use baton_mesh::trust::credential::{Rights, Signer};
    use baton_mesh::trust::key::SecretKey;
    use baton_release::header::{SignHeader as _, SourceKind};
    use baton_rollout::log::command::NewRollout;
    use baton_rollout::rollout::state::RolloutDirection;
    use baton_spec::service::MINIMAL_FILE;

    use super::*;

    /// A compromised server must not obtain a signature for another command.
    #[test]
    fn only_the_expected_command_is_signed() {
        let (data, source) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(source.path().join("baton.toml"), MINIMAL_FILE).unwrap();
        let request = PackRequest {
            source: source.path().to_owned(),
            service: None,
            version: "v1".parse().unwrap(),
            sequence: Sequence(1),
            expires: None,
            origin: None,
            build: None,
            excluded_paths: Vec::new(),
            source_kind: SourceKind::Project,
            known_releases: Vec::new(),
        };
        let packed = Store::open(data.path()).unwrap().pack(&request, &|_| {}).unwrap();
        let root = SecretKey::from_seed([1; 32]);
        let (mesh, name) = (MeshId(root.public()), "ann".parse().unwrap());
        let signer = Signer::issue(&root, root.clone(), name, Rights::all(), None);
        let release = signer.sign(&packed.header);
        let draft = |command| {
            let by = NodeId([2; 32]);
            let statement = CommandEnvelope {
                mesh,
                by,
                request_number: 1,
                applied_index: LogIndex(1),
                command,
            };
            CommandDraft { statement: codec::encode(&statement), release: release.clone() }
        };
        let (web, db): (GroupName, GroupName) = ("web".parse().unwrap(), "db".parse().unwrap());
        let new = NewRollout {
            group: web.clone(),
            release: release.id(),
            expected_generation: Generation(1),
            direction: RolloutDirection::Forward,
            person: String::new(),
            skips_error_guard: false,
            allow_downtime: false,
            canary: None,
        };
        let deploy = draft(ClusterCommand::CreateRollout(new));
        let v1 = SelectedRelease::from_header(&packed.header, String::new());
        assert!(check_draft(&deploy, mesh, (&web, false, None), &v1).is_ok());
        assert!(check_draft(&deploy, mesh, (&db, false, None), &v1).is_err());
        assert!(check_draft(&deploy, mesh, (&web, true, None), &v1).is_err());
        assert!(check_draft(&deploy, mesh, (&web, false, Some(5)), &v1).is_err());
        assert!(check_draft(&deploy, MeshId([3; 32]), (&web, false, None), &v1).is_err());
        let v2 = SelectedRelease { version: "v2".to_owned(), ..v1.clone() };
        assert!(check_draft(&deploy, mesh, (&web, false, None), &v2).is_err());
        let other = SelectedRelease { service: Some("other".parse().unwrap()), ..v1.clone() };
        assert!(check_draft(&deploy, mesh, (&web, false, None), &other).is_err());
        let remove = ClusterCommand::Remove { node: NodeId([2; 32]), person: String::new() };
        assert!(check_draft(&draft(remove), mesh, (&web, false, None), &v1).is_err());
    }
}
