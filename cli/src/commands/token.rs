//! `baton token`: makes, lists and withdraws the tokens with which other machines join.

use std::time::Duration;

use baton_node::api::request::{Accepted, ByPerson, TokenRequest};
use baton_node::api::view::{NodeView, Status, TokenView};
use baton_node::keys::{self, KeyFile, MeshFile};
use baton_protocol::id::{GroupName, LogIndex, NodeId};
use baton_protocol::membership::Address;
use baton_protocol::time::UnixTime;
use baton_protocol::trust::certificate::{MemberRole, ServerRights};
use baton_protocol::trust::credential::Scope;
use baton_protocol::trust::key::SecretKey;
use baton_protocol::trust::token::{Contacts, JoinToken, KnownVoters, Terms};
use serde::Serialize;
use serde_json::json;

use crate::context::{Shared, person};
use crate::exit::{Exit, Failed, Outcome};
use crate::output::{done, listed, local_time, short_id, show, table};
use crate::value::{parse_duration, since_1970};

/// Make a token with which other machines join, or list or withdraw tokens.
///
/// A token is made where the mesh was founded, because it needs the mesh's key. Whoever reads it can join, so give it to the new
/// machine by standard input:
///
///   baton token | ssh web2 sudo baton join
///
/// Example for two application servers that may join only the group web:  baton token --uses 2 --group web
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    new: NewToken,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the tokens: what they allow, and how often each was used.
    List,
    /// Withdraw a token. It admits nobody from then on. Servers that have joined with it stay.
    ///
    /// Example:  baton token withdraw 3f9a2c
    Withdraw {
        /// First digits of the token's id, as `baton token list` shows it.
        token: String,
    },
}

/// Conditions of a new token.
#[derive(Debug, clap::Args)]
pub struct NewToken {
    /// How many machines may join with the token.
    #[arg(long, default_value_t = 1)]
    uses: u32,
    /// How long the token is valid.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    ttl: Duration,
    /// Admit only witnesses: voters that run no service.
    #[arg(long)]
    witness: bool,
    /// Group whose service the machines may run; may be given more than once. They get no other releases [default: every
    /// group, unless --balancer is given].
    #[arg(long = "group")]
    groups: Vec<GroupName>,
    /// Group whose load balancer the machines may read; may be given more than once [default: every group, unless --group is
    /// given].
    #[arg(long = "balancer")]
    balancers: Vec<GroupName>,
    /// host:port at which joining machines reach a voter; may be given more than once [default: the addresses that
    /// the voters give].
    #[arg(long = "address")]
    addresses: Vec<Address>,
}

#[derive(Serialize)]
struct Issued {
    token: String,
}

impl NewToken {
    /// Conditions of a token that admits one machine with these rights within the default time.
    pub fn for_one(role: MemberRole, rights: &ServerRights) -> Self {
        let names = |scope: &Scope<GroupName>| match scope {
            Scope::All => Vec::new(),
            Scope::Only(groups) => groups.iter().cloned().collect(),
        };
        Self {
            uses: 1,
            ttl: Duration::from_secs(3_600),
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
        ServerRights { groups: only(&self.groups), balancers: only(&self.balancers) }
    }
}

/// Returns the scope of these groups alone.
pub fn only(groups: &[GroupName]) -> Scope<GroupName> {
    Scope::Only(groups.iter().cloned().collect())
}

/// Makes, lists or withdraws tokens.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    match arguments.command {
        None => {
            let token = issue(shared, arguments.new).await?;
            show(shared.output, &Issued { token: token.to_string() }, |it| it.token.clone());
        }
        Some(Command::List) => {
            let tokens: Vec<TokenView> = shared.client().get("/v1/tokens").await?;
            show(shared.output, &tokens, |tokens| in_rows(tokens));
        }
        Some(Command::Withdraw { token }) => withdraw(shared, &token).await?,
    }
    Ok(Exit::Done)
}

fn in_rows(tokens: &[TokenView]) -> String {
    let now = since_1970().as_secs();
    let row = |it: &TokenView| {
        let state = match it {
            it if it.is_withdrawn => "withdrawn",
            it if it.expires < now => "expired",
            it if it.admitted >= it.uses => "used up",
            _ => "valid",
        };
        vec![
            short_id(&it.token),
            state.to_owned(),
            format!("{} of {}", it.admitted, it.uses),
            local_time(it.expires),
            it.role.to_string(),
            listed(it.groups.as_ref()),
            listed(it.balancers.as_ref()),
        ]
    };
    let rows: Vec<_> = tokens.iter().map(row).collect();
    table(&["TOKEN", "STATE", "USED", "EXPIRES", "ROLE", "GROUPS", "BALANCERS"], &rows)
}

async fn withdraw(shared: &Shared, start: &str) -> Result<(), Failed> {
    let client = shared.client();
    let tokens: Vec<TokenView> = client.get("/v1/tokens").await?;
    let mut found = tokens.iter().filter(|it| it.token.starts_with(start));
    let token = match (found.next(), found.next()) {
        (Some(token), None) => token,
        (None, _) => {
            return Err(Failed::refused(format!(
                "there is no token {start}; see baton token list"
            )));
        }
        (Some(_), Some(_)) => {
            return Err(Failed::refused(format!("several tokens start with {start}: add digits")));
        }
    };
    let request = ByPerson { person: person() };
    let _: Accepted = client.delete(&format!("/v1/tokens/{}", token.token), &request).await?;
    let id: String = short_id(&token.token);
    let words = format!("token {id} admits nobody any more; it has admitted {}", token.admitted);
    done(shared.output, json!({"withdrawn": token.token}), &words);
    Ok(())
}

/// Returns whether this node holds the mesh's key, and so can issue tokens.
pub fn can_issue(shared: &Shared) -> bool {
    keys::load(&shared.data_dir, KeyFile::Root).is_ok_and(|root| root.is_some())
}

/// Returns the mesh's key, which signs tokens and credentials.
pub fn mesh_key(shared: &Shared) -> Result<SecretKey, Failed> {
    let dir = &shared.data_dir;
    let root = keys::load(dir, KeyFile::Root).map_err(Failed::error)?;
    root.ok_or_else(|| {
        let text = "this node does not hold the mesh's key: run this on the server that founded the mesh. If that server is \
                    lost, first run baton recover here";
        Failed::refused(format!("{text} (looked in {})", dir.display()))
    })
}

/// Makes a token, and announces it to the mesh.
pub async fn issue(shared: &Shared, new: NewToken) -> Result<JoinToken, Failed> {
    let dir = &shared.data_dir;
    let root = mesh_key(shared)?;
    let node = keys::load_or_create(dir, KeyFile::Node).map_err(Failed::error)?;
    let mesh = MeshFile::load(dir, NodeId(node.public())).map_err(Failed::error)?;
    let mesh = mesh.ok_or_else(|| Failed::refused("this node is in no mesh: baton init NAME"))?;
    let mut contacts = voters(shared).await?;
    if !new.addresses.is_empty() {
        contacts.addresses = new.addresses.iter().map(ToString::to_string).collect();
    }
    let expires = UnixTime(since_1970().saturating_add(new.ttl).as_secs());
    let role = if new.witness { MemberRole::Witness } else { MemberRole::Member };
    let secret = keys::random().map_err(Failed::error)?;
    let terms = Terms { expires, uses: new.uses, role, rights: new.rights() };
    let token = JoinToken::issue(&root, mesh.name, secret, terms, contacts);
    // Without this entry, the token could not be listed or withdrawn before its first use.
    let request = TokenRequest { grant: token.signed_grant(), person: person() };
    let _: Accepted = shared.client().post("/v1/tokens", &request).await?;
    Ok(token)
}

/// Returns the voters that the running node knows, this node first. Joining machines believe only them.
async fn voters(shared: &Shared) -> Result<Contacts, Failed> {
    let client = shared.client();
    let ask = async {
        let status: Status = client.get("/v1/status").await?;
        let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
        Ok::<_, Failed>((status, nodes))
    };
    let (status, mut nodes) = ask.await.map_err(|failed| {
        Failed::refused(format!(
            "a token names the mesh's voters, and only the running node knows them. Start it first ({})",
            failed.message
        ))
    })?;
    nodes.retain(|node| node.votes);
    nodes.sort_by_key(|node| node.id != status.id);
    if nodes.is_empty() {
        return Err(Failed::error("the node is not up yet; try again in a few seconds"));
    }
    let voters = nodes.iter().filter_map(|node| node.id.parse().ok()).collect();
    let voters = KnownVoters { as_of: LogIndex(status.applied), nodes: voters };
    let addresses: Vec<_> = nodes.into_iter().flat_map(|node| node.addresses).collect();
    if addresses.iter().all(|it| it.starts_with("127.") || it.starts_with("[::1]")) {
        eprintln!(
            "baton: the token names only {}, which no other machine can reach: set `listen` or `advertise` in \
             the config, or give --address",
            addresses.join(", ")
        );
    }
    Ok(Contacts { voters, addresses })
}
