//! `baton init`: founds a mesh.

use std::path::Path;

use baton_node::api::view::Status;
use baton_node::disk::STATE_FILE;
use baton_node::keys::{self, KeyFile, MeshFile};
use baton_node::succession;
use baton_protocol::id::{MeshId, MeshName, NodeId};
use baton_protocol::trust::credential::Signer;
use baton_protocol::trust::key::SecretKey;
use baton_protocol::trust::token::Contacts;
use baton_protocol::trust::{self, recovery};
use serde::Serialize;

use crate::commands::setup::Servers;
use crate::commands::{daemon, join, token};
use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::output::{Format, print_line, show};

/// Found a mesh on this machine.
///
/// Creates the keys of the mesh, and makes this node its first voter. Starts the daemon if its systemd unit is
/// installed.
///
/// With --with and --witness, also installs baton on other servers over ssh, with your own keys, and lets them into
/// the mesh. After a failure, the same command continues where it stopped.
///
///   baton init acme --with web2 --witness lb1
///
/// With --inventory, does the same for the servers of an Ansible inventory. If Ansible is on another machine, run there:
///
///   ansible-inventory -i hosts.ini --list | ssh -A root@web1 baton init acme --inventory -
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Name of the mesh.
    name: MeshName,
    #[command(flatten)]
    servers: Servers,
}

#[derive(Serialize)]
struct Founded {
    mesh: String,
    id: String,
    recovery_key: String,
}

/// Founds the mesh, and sets up the other servers if any are named.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    let Arguments { name, servers } = arguments;
    if servers.is_empty() {
        let started = found(shared, name.clone()).await?;
        if shared.output == Format::Text {
            print_line(&next_steps(&name, started));
        }
        return Ok(Exit::Done);
    }
    let servers = servers.connect().await?;
    let is_founded = is_founded(shared, &name)?;
    let is_configured = servers.configure_here(shared)?;
    let runs = match is_founded {
        true if !is_configured && answers(shared).await => true,
        true => start(shared).await?,
        false => found(shared, name).await?,
    };
    match runs {
        true => servers.set_up(shared).await,
        false => Err(Failed::error(format!(
            "the daemon does not run here. Start it ({}), and repeat this command",
            daemon::BY_HAND
        ))),
    }
}

/// Returns whether the daemon answers.
async fn answers(shared: &Shared) -> bool {
    shared.client().get::<Status>("/v1/status").await.is_ok()
}

/// Returns whether this server has founded the mesh already.
fn is_founded(shared: &Shared, name: &MeshName) -> Result<bool, Failed> {
    let dir = &shared.data_dir;
    let Some(node) = keys::load(dir, KeyFile::Node).map_err(Failed::error)? else {
        return Ok(false);
    };
    let Some(mesh) = MeshFile::load(dir, NodeId(node.public())).map_err(Failed::error)? else {
        return Ok(false);
    };
    if mesh.name != *name {
        let text = format!("this server is in mesh {} already, and not in {name}", mesh.name);
        return Err(Failed::refused(text));
    }
    if !token::can_issue(shared) {
        let text = "this server has joined the mesh; set up others from the server that founded it";
        return Err(Failed::refused(text));
    }
    Ok(true)
}

/// Starts the daemon if its unit is installed, and returns whether it runs.
async fn start(shared: &Shared) -> Result<bool, Failed> {
    let started = daemon::restart(shared)?;
    if started {
        // The next command, such as `baton token`, needs a daemon that answers.
        join::admitted(shared).await?;
    }
    Ok(started)
}

/// Creates the keys and the mesh file, and starts the daemon. Returns whether it runs.
async fn found(shared: &Shared, name: MeshName) -> Result<bool, Failed> {
    let dir = &shared.data_dir;
    let node = keys::load_or_create(dir, KeyFile::Node).map_err(Failed::error)?;
    let node = NodeId(node.public());
    let root = keys::load(dir, KeyFile::Root).map_err(Failed::error)?;
    if MeshFile::load(dir, node).map_err(Failed::error)?.is_some() {
        let what = if root.is_some() { "has founded a mesh" } else { "has joined a mesh" };
        let text = format!("{}: this node {what} already; nothing was changed", dir.display());
        return Err(Failed::refused(text));
    }
    if dir.join(STATE_FILE).exists() || keys::has_founded(dir).map_err(Failed::error)? {
        let text = format!(
            "{} has the state of a mesh, but the file `mesh` is missing; nothing was changed. Restore that \
             file from a backup, or found the mesh in another --data-dir",
            dir.display()
        );
        return Err(Failed::refused(text));
    }
    // An import that was interrupted must not make this mesh one with its state.
    if succession::has_inherited(dir) {
        return Err(Failed::refused("an import was interrupted here: repeat baton import"));
    }
    Keys::create(dir)?.found(shared, name).await
}

/// Keys of a mesh that is about to be founded.
pub struct Keys {
    node: NodeId,
    root: SecretKey,
    pub signer: Signer,
}

impl Keys {
    /// Creates the keys. Those without a mesh file are left over from an interrupted attempt. Its recovery key was never shown, and
    /// no mesh depends on them, so this attempt can use them.
    pub fn create(dir: &Path) -> Result<Self, Failed> {
        let node =
            NodeId(keys::load_or_create(dir, KeyFile::Node).map_err(Failed::error)?.public());
        let root = keys::load_or_create(dir, KeyFile::Root).map_err(Failed::error)?;
        let signer = match keys::load_signer(dir, MeshId(root.public())).map_err(Failed::error)? {
            Some(signer) => signer,
            None => keys::appoint_signer(dir, &root, "founder".parse().map_err(Failed::error)?)
                .map_err(Failed::error)?,
        };
        Ok(Self { node, root, signer })
    }

    /// Writes the mesh file, and starts the daemon. Returns whether it runs.
    pub async fn found(self, shared: &Shared, name: MeshName) -> Result<bool, Failed> {
        let Self { node, root, .. } = self;
        let secret = keys::random().map_err(Failed::error)?;
        let mesh = MeshFile {
            mesh: MeshId(root.public()),
            name,
            certificate: trust::founder(&root, secret, node),
            contacts: Contacts::default(),
            admitted: true,
        };
        mesh.store(&shared.data_dir).map_err(Failed::error)?;
        let founded = Founded {
            mesh: mesh.name.to_string(),
            id: mesh.mesh.to_string(),
            recovery_key: recovery::to_text(&root),
        };
        // Print the recovery key before anything else can fail: it is never shown again.
        show(shared.output, &founded, |it| {
            format!(
                "mesh {}. Recovery key, shown once; keep it off this machine. If this machine is lost, `baton recover` \
                 needs it:\n\n    {}\n",
                it.mesh, it.recovery_key
            )
        });
        start(shared).await
    }
}

fn next_steps(name: &MeshName, started: bool) -> String {
    let start = match started {
        true => "The daemon runs.".to_owned(),
        false => format!("Start the daemon: {}", daemon::BY_HAND),
    };
    format!(
        "\n{start}\nNext, set up other servers from here, over ssh (open tcp/7400 between them):\n\n    \
         baton init {name} --with HOST --witness HOST\n\n\
         The witness is a third machine that runs no service, such as the load balancer. Two servers need one: without \
         it, nothing can be deployed or rolled back while this server is down.\n\
         Without ssh, install baton on the others, and let them in with a token:\n\n    \
         baton token                # here; prints TOKEN\n    \
         baton join                 # on another server; asks for TOKEN\n    \
         baton join --witness       # on the third machine"
    )
}
