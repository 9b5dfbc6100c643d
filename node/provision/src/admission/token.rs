//! Issues the tokens with which other machines join the mesh.

use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex, NodeId};
use baton_base::time::UnixTime;
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::certificate::{MemberRole, ServerRights};
use baton_mesh::trust::credential::Scope;
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{JoinToken, KnownVoters, MeshContacts, TOKEN_LIFETIME, TokenTerms};

use baton_api::context::{ClientContext, user_name};
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::request::TokenRequest;
use baton_api::shell::suggest;
use baton_api::wall_clock::unix_time;
use baton_host::keys::{self, KeyFile, MeshFile};

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct JoinTokenOptions {
    /// How many machines may join with the token.
    pub uses: u32,
    /// How long the token is valid.
    pub ttl: Duration,
    /// Admit only witnesses: voters that run no service.
    pub witness: bool,
    /// Groups whose services the machines may run. If this and `balancers` are both empty, all
    /// groups are allowed.
    pub groups: Vec<GroupName>,
    /// Groups whose load balancers the machines may read.
    pub balancers: Vec<GroupName>,
    /// `host:port` at which joining machines reach a voter. If empty, the voters' advertised
    /// addresses are used.
    pub addresses: Vec<NodeAddress>,
}

impl JoinTokenOptions {
    /// Options for a token that admits one machine with these rights, within an hour.
    pub fn for_one(role: MemberRole, rights: &ServerRights) -> Self {
        let names = |scope: &Scope<GroupName>| match scope {
            Scope::All => Vec::new(),
            Scope::Only(groups) => groups.iter().cloned().collect(),
        };
        Self {
            uses: 1,
            ttl: TOKEN_LIFETIME,
            witness: role == MemberRole::Witness,
            groups: names(&rights.groups),
            balancers: names(&rights.balancers),
            addresses: Vec::new(),
        }
    }

    fn rights(&self) -> ServerRights {
        if self.groups.is_empty() && self.balancers.is_empty() {
            return ServerRights::all();
        }
        ServerRights { groups: scope_of(&self.groups), balancers: scope_of(&self.balancers) }
    }
}

/// Returns the scope of these groups alone.
pub fn scope_of(groups: &[GroupName]) -> Scope<GroupName> {
    Scope::Only(groups.iter().cloned().collect_set())
}

/// Returns whether this node holds the mesh's key, and so can issue tokens.
pub fn can_issue(context: &ClientContext) -> bool {
    keys::load(&context.data_dir, KeyFile::Root).is_ok_and(|root| root.is_some())
}

/// Returns the mesh's key, which signs tokens and credentials.
pub async fn mesh_key(context: &ClientContext) -> Result<SecretKey, CommandError> {
    let dir = &context.data_dir;
    if let Some(root) = keys::load(dir, KeyFile::Root).map_err(CommandError::error)? {
        return Ok(root);
    }
    // Without a daemon, the message has no names.
    let status = context.client.status().await.ok();
    let (server, founder) = status.map(|it| (it.node, it.founder)).unwrap_or_default();
    let advice = missing_key_advice(server.as_deref(), founder.as_deref());
    Err(CommandError::refused(format!("{advice} (looked in {})", dir.display())))
}

fn missing_key_advice(server: Option<&str>, founder: Option<&str>) -> String {
    let (name, recover) = (server.unwrap_or("this server"), suggest(Fix::recover()));
    match founder.filter(|_| founder != server) {
        Some(founder) => format!(
            "{name} does not hold the mesh's key: run this on {founder}, which founded the mesh. \
             Only if {founder} is lost for good, first run {recover} on {name}"
        ),
        None => format!(
            "{name} does not hold the mesh's key: run this on the server that has it. If that server \
             is lost, first run {recover} on {name}"
        ),
    }
}

/// Makes a token, and announces it to the mesh.
pub async fn issue(
    context: &ClientContext,
    options: JoinTokenOptions,
) -> Result<JoinToken, CommandError> {
    let dir = &context.data_dir;
    let root = mesh_key(context).await?;
    let node = keys::load_or_create(dir, KeyFile::Node).map_err(CommandError::error)?;
    let mesh = MeshFile::load(dir, NodeId(node.public())).map_err(CommandError::error)?;
    let mesh =
        mesh.ok_or_else(|| CommandError::refused("this server is in no mesh: baton init NAME"))?;
    let mut contacts = voter_contacts(context).await?;
    if !options.addresses.is_empty() {
        contacts.addresses = options.addresses.iter().map(ToString::to_string).collect();
    }
    let expires = UnixTime(unix_time().saturating_add(options.ttl).as_secs());
    let role = if options.witness { MemberRole::Witness } else { MemberRole::Member };
    let secret = keys::random_seed().map_err(CommandError::error)?;
    let terms = TokenTerms { expires, uses_max: options.uses, role, rights: options.rights() };
    let token = JoinToken::issue(&root, mesh.name, secret, terms, contacts);
    // Without this entry, the token could not be listed or withdrawn before its first use.
    let request = TokenRequest { grant: token.signed_grant(), person: user_name() };
    context.client.announce_token(&request).await?;
    Ok(token)
}

/// Returns the voters that the running node knows, this node first. Joining machines trust only
/// these.
async fn voter_contacts(context: &ClientContext) -> Result<MeshContacts, CommandError> {
    let client = &context.client;
    let query = async {
        let status = client.status().await?;
        let nodes = client.nodes().await?;
        Ok::<_, CommandError>((status, nodes))
    };
    let (status, mut nodes) = query.await.map_err(|error| {
        CommandError::refused(format!(
            "a token names the mesh's voters, and only the running daemon knows them. Start it first ({})",
            error.message
        ))
    })?;
    nodes.retain(|node| node.votes);
    nodes.sort_by_key(|node| node.id != status.id);
    if nodes.is_empty() {
        return Err(CommandError::error("the daemon is not up yet; try again in a few seconds"));
    }
    let voters = nodes.iter().filter_map(|node| node.id.parse().ok()).collect();
    let voters = KnownVoters { as_of: LogIndex(status.applied), nodes: voters };
    let addresses: Vec<_> = nodes.into_iter().flat_map(|node| node.addresses).collect();
    if addresses.iter().all(|address| address.starts_with("127.") || address.starts_with("[::1]")) {
        context.console.warn(&format!(
            "baton: the token names only {}, which no other machine can reach: set `listen` or `advertise` in \
             the config, or give --address",
            addresses.join(", ")));
    }
    Ok(MeshContacts { voters, addresses })
}
