//! `baton recover`: recovers a mesh from the loss of servers.
//!
//! If the founding server is lost, it restores the mesh's root key on this server from the recovery
//! key. If the majority of the voters is lost, it signs a takeover, which makes this server the
//! only voter.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::TakeoverRequest;
use baton_api::shell::suggest;
use baton_api::wait::observe_until;
use baton_base::id::{LogIndex, MeshId, NodeId, NodeName};
use baton_host::daemon;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_mesh::membership::FULL_MESH_MAX;
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::recovery;
use baton_mesh::trust::takeover::{ENTRIES_SKIPPED, SignedTakeover, Takeover};
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::terminal::output::print_done;

/// Long enough for the mesh to elect a new leader, with a margin.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long this server may take to fetch the latest changes from another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Let this server take over from lost ones.
///
/// If the server that founded the mesh is lost, this one can then make tokens and keys, and deploy releases. The command asks
/// for the recovery key that `baton init` has shown.
///
/// If so many servers are lost that the mesh has no majority of its voters, name them with --off. They must be switched off, and
/// may come back only with an empty /var/lib/baton. This server then goes on without them, and keeps all groups and releases.
///
/// Example:  baton recover --off web2 --off web3 < recovery-key.txt
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Server that is switched off for good; may be given more than once.
    #[arg(long = "off", value_name = "SERVER")]
    lost: Vec<NodeName>,
    /// Go on with what this server knows, even if another one claims to know later changes.
    #[arg(long, requires = "lost")]
    as_is: bool,
}

/// Restores the keys from the recovery key, and takes over if the mesh has no leader.
pub async fn run(globals: &GlobalOptions, arguments: &Arguments) -> CommandResult {
    let dir = &globals.data_dir;
    let node_key = keys::load_or_create(dir, KeyFile::Node).map_err(CommandError::error)?;
    let mesh = MeshFile::load(dir, NodeId(node_key.public())).map_err(CommandError::error)?;
    let mesh = mesh.ok_or_else(|| {
        CommandError::refused(format!(
            "this server is in no mesh; run {} on one of the mesh's servers",
            suggest(Fix::recover())
        ))
    })?;
    let stored_root_key = keys::load(dir, KeyFile::Root).map_err(CommandError::error)?;
    let had_key = stored_root_key.is_some();
    let root = match stored_root_key {
        Some(root) => root,
        None => store_keys(globals, &mesh)?,
    };
    let mut messages = Vec::new();
    if !had_key {
        let text = "this server can make tokens and deploy releases";
        if daemon::restart(&globals.client_context())? {
            messages.push(text.to_owned());
            daemon::await_admission(&globals.client_context()).await?;
        } else {
            messages.push(format!("{text}; restart the daemon now"));
            // A takeover is signed here, so it does not wait for that restart.
            if arguments.lost.is_empty() {
                print_done(globals.output, json!({"mesh": mesh.name.to_string()}), &messages[0]);
                return Ok(Exit::Done);
            }
        }
    }
    if let Some(leader) = await_leader(globals).await? {
        if had_key && arguments.lost.is_empty() {
            let text = format!("{} has a leader, {leader}: there is nothing to recover", mesh.name);
            return Err(CommandError::refused(text));
        }
        if !arguments.lost.is_empty() {
            return Err(CommandError::refused(format!(
                "{} still has a majority of its voters, so that no server must take over. To remove a lost server: {}",
                mesh.name,
                suggest(Fix::remove_server(&arguments.lost[0]))
            )));
        }
        let mut unreachable = globals.client().nodes().await?;
        unreachable.retain(|it| !it.connected);
        let lost_name = match unreachable.as_slice() {
            [node] => &node.name,
            _ => "LOST_SERVER",
        };
        messages
            .push(format!("next: {}", suggest(Fix::replace_server(lost_name, "USER@NEW_HOST"))));
    } else {
        // The server may first have to fetch the last changes from another one.
        let is_final = |result: &Result<_, CommandError>| {
            !result.as_ref().is_err_and(|it| it.exit == Exit::Conflict)
        };
        observe_until(CATCH_UP_TIMEOUT, || take_over(globals, &root, arguments), is_final).await?;
        messages.push(format!(
            "{} goes on without {}. With one or two voters, the next loss stops the mesh again, so add new servers: \
             baton init {0} --with HOST\nIf baton has configured HAProxy, take the lost servers out on its machine: {fix}",
            mesh.name,
            join_names(&arguments.lost),
            fix = suggest(Fix::apply_haproxy("GROUP"))
        ));
    }
    print_done(globals.output, json!({"mesh": mesh.name.to_string()}), &messages.join("\n"));
    Ok(Exit::Done)
}

fn join_names(nodes: &[NodeName]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

/// Reads the recovery key, and stores the root key that it encodes and a new signing key.
fn store_keys(globals: &GlobalOptions, mesh: &MeshFile) -> Result<SecretKey, CommandError> {
    let root = recovery::from_text(&read_recovery_key()?).map_err(CommandError::refused)?;
    if MeshId(root.public()) != mesh.mesh {
        let text = format!("this is the recovery key of another mesh than {}", mesh.name);
        return Err(CommandError::refused(text));
    }
    let key_name = "recovery".parse().map_err(CommandError::error)?;
    keys::create_signer(&globals.data_dir, &root, key_name).map_err(CommandError::error)?;
    keys::store(&globals.data_dir, KeyFile::Root, &root).map_err(CommandError::error)?;
    Ok(root)
}

/// Reads the key from standard input, to keep it out of the process list and the shell history.
fn read_recovery_key() -> Result<String, CommandError> {
    if std::io::stdin().is_terminal() {
        eprintln!("Recovery key (14 groups of four letters):");
    }
    crate::options::value::read_stdin_line().map_err(CommandError::error)
}

/// Returns the leader of the mesh, or `None` if none is elected within `ELECTION_TIMEOUT`.
async fn await_leader(globals: &GlobalOptions) -> Result<Option<String>, CommandError> {
    let leader = || async { Ok(globals.client().status().await?.leader) };
    observe_until(ELECTION_TIMEOUT, leader, |leader| !matches!(leader, Ok(None))).await
}

/// Makes this server the only voter of the mesh, without the lost servers.
async fn take_over(
    globals: &GlobalOptions,
    root: &SecretKey,
    arguments: &Arguments,
) -> Result<(), CommandError> {
    let lost = &arguments.lost;
    let client = globals.client();
    let status = client.status().await?;
    let nodes = client.nodes().await?;
    let voters: Vec<_> = nodes.iter().filter(|it| it.votes).collect();
    let all_voters_lost =
        voters.iter().all(|voter| lost.iter().any(|name| name.as_str() == voter.name));
    if nodes.len() > FULL_MESH_MAX
        && !voters.iter().any(|it| it.id == status.id)
        && !all_voters_lost
    {
        let names: Vec<_> = voters.iter().map(|it| it.name.as_str()).collect();
        return Err(CommandError::refused(format!(
            "in a mesh of this size, only the voters know which of them are left: run this on one of {}. If all of them are lost, \
             name each with --off",
            names.join(", ")
        )));
    }
    let unreachable: Vec<_> = voters.into_iter().filter(|it| !it.connected).collect();
    if lost.is_empty() {
        let names: Vec<_> = unreachable.iter().map(|it| it.name.clone()).collect();
        let options: String = names.iter().map(|name| format!(" --off {name}")).collect();
        return Err(CommandError::refused(match names.as_slice() {
            [] => format!("all voters answer, but none leads: see {}", suggest(Fix::doctor())),
            _ => format!(
                "the mesh has no leader. Voters without an answer: {}. Start them again. Only if they are switched off for good: \
                 {}{options}",
                names.join(", "),
                suggest(Fix::recover())
            ),
        }));
    }
    let lost_node_id = |name: &NodeName| {
        let node = nodes.iter().find(|it| it.name == name.as_str());
        let node =
            node.ok_or_else(|| CommandError::refused(format!("there is no server {name}")))?;
        if node.connected {
            return Err(CommandError::refused(format!(
                "{name} is not off: this server is connected to it"
            )));
        }
        node.id.parse().map_err(CommandError::error)
    };
    let lost: BTreeSet<NodeId> = lost.iter().map(lost_node_id).collect::<Result<_, _>>()?;
    // A random offset keeps two servers that take over at the same time from starting at the same
    // log index.
    let seed = keys::random_seed().map_err(CommandError::error)?;
    let random_offset = u64::from(u32::from_le_bytes([seed[0], seed[1], seed[2], 0]));
    let start_index =
        LogIndex(status.log_floor.saturating_add(ENTRIES_SKIPPED).saturating_add(random_offset));
    let voter = status.id.parse().map_err(CommandError::error)?;
    let takeover = Takeover { mesh: MeshId(root.public()), voter, start_index, lost_servers: lost };
    let takeover = SignedTakeover::issue(root, &takeover);
    let request = TakeoverRequest { takeover, as_is: arguments.as_is, person: user_name() };
    client.take_over(&request).await?;
    Ok(())
}
