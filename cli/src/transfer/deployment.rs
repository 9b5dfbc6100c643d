//! Brings the input of a deployment from a laptop to the server that makes its release.

use baton_api::exit::CommandError;
use baton_api::view::{DeployPhase, MeshStatus};
use baton_base::id::{ChunkHash, GroupName, Version};
use baton_deploy::input::{FileInput, Input};
use baton_deploy::plan::server_architecture;
use baton_mesh::trust::credential::{Rights, Scope};
use baton_source::asset::AssetOptions;
use baton_source::monorepo::may_build;
use serde::{Deserialize, Serialize};

use super::upload;
use crate::laptop::Laptop;
use crate::options::global::GlobalOptions;
use crate::provision::root;
use crate::ssh::{SshSession, block_on};

/// An [`Input`] that names nothing on the laptop.
#[derive(Serialize, Deserialize)]
pub enum ServerInput {
    Release(String),
    Upload(ChunkHash),
    Download { url: String, sha256: Option<String> },
}

impl TryFrom<ServerInput> for Input {
    type Error = CommandError;

    fn try_from(input: ServerInput) -> Result<Self, CommandError> {
        match input {
            ServerInput::Release(name) => Ok(Self::Release(name)),
            ServerInput::Upload(upload) => Ok(Self::Upload(upload)),
            ServerInput::Download { url, sha256 } => {
                let sha256 =
                    sha256.map(|it| it.parse()).transpose().map_err(CommandError::refused)?;
                let asset = AssetOptions { sha256, ..AssetOptions::default() };
                FileInput::parse(&url, asset, Default::default(), false).map(Self::Files)
            }
        }
    }
}

/// What the files of a deployment are for.
pub struct Destination<'a> {
    pub status: &'a MeshStatus,
    /// Only some inputs need a group.
    pub group: Result<GroupName, CommandError>,
    pub version: Option<&'a Version>,
    /// Whether a `[build]` would run.
    pub builds: bool,
}

impl Laptop {
    /// Uploads the files of `input`, if it has any. Returns the options for work on the server that
    /// has them.
    pub async fn send(
        &self,
        globals: &GlobalOptions,
        input: &Input,
        Destination { status, group, version, builds }: Destination<'_>,
    ) -> Result<(GlobalOptions, ServerInput), CommandError> {
        let (mut server, context) =
            (self.connect(crate::ssh::Purpose::Api)?, globals.client_context());
        let input = match input {
            Input::Release(name) => ServerInput::Release(name.clone()),
            Input::Upload(upload) => ServerInput::Upload(*upload),
            Input::Files(files) if let Some(url) = files.url() => ServerInput::Download {
                url: url.expose().to_owned(),
                sha256: files.asset.sha256.map(|it| it.to_string()),
            },
            Input::Files(files) => {
                context.console.enter_phase(DeployPhase::Upload);
                // The server makes the whole check.
                let takes_plain = async {
                    Ok(status
                        .group(&group.clone()?)
                        .is_some_and(|it| it.is_plain || it.version.is_none()))
                };
                let architecture =
                    async { server_architecture(&context.client, &group.clone()?).await };
                let source = files.for_upload(&context, version, takes_plain, architecture).await?;
                if builds && may_build(&source) {
                    let builder = connect_to_builder(globals, self, status, &group?);
                    server = builder.filter(|it| !it.is_daemon_stopped).unwrap_or(server);
                }
                let other_servers = self.other_publishers(globals, &server);
                ServerInput::Upload(upload(globals, &mut server, other_servers, source).await?)
            }
        };
        Ok((globals.on(&server), input))
    }

    /// Returns the servers besides `server` that can make a release. It connects to each only when
    /// the iterator reaches it.
    fn other_publishers<'a>(
        &'a self,
        globals: &'a GlobalOptions,
        server: &SshSession,
    ) -> impl Iterator<Item = SshSession> + Send + use<'a> {
        let host = server.host.clone();
        let logins = self.entry_logins().iter().filter(move |login| login.host != host);
        let servers = logins.filter_map(|login| SshSession::open(login.clone()).ok());
        servers.filter(|server| !server.is_daemon_stopped && can_sign_releases(globals, server))
    }
}

fn can_sign_releases(globals: &GlobalOptions, server: &SshSession) -> bool {
    let key = block_on(root::own_key(&globals.on(server)));
    key.is_ok_and(|key| key.is_some_and(|(_, rights)| rights != Rights::for_commands(Scope::All)))
}

/// Connects to another server that builds for the group and can sign releases. Returns `None` if
/// there is no such server with a working login. The sources then travel through the mesh.
fn connect_to_builder(
    globals: &GlobalOptions,
    laptop: &Laptop,
    status: &MeshStatus,
    group: &GroupName,
) -> Option<SshSession> {
    let (settings, current_server) = (&status.group(group)?.settings, status.node.as_ref()?);
    if let Some(builder) = &settings.builder {
        return (builder != current_server)
            .then(|| SshSession::open(laptop.login_for(builder)).ok())
            .flatten();
    }
    if laptop.is_explicit || settings.servers.contains(current_server) {
        return None;
    }
    let logins = settings.servers.iter().map(|name| laptop.login_for(name));
    logins
        .filter(|login| laptop.hosts().contains(&login.host.as_str()))
        .find_map(|login| SshSession::open(login).ok().filter(|it| can_sign_releases(globals, it)))
}
