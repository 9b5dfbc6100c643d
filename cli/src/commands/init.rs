//! `baton init`: founds (creates) a mesh, and sets up further servers over ssh.

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_base::id::{MeshName, NodeId};
use baton_host::daemon;
use baton_host::kernel::CAN_SERVE;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_node::restore;
use baton_node::state_db::STATE_FILE;
use baton_provision::admission::token;

use crate::laptop::projects;
use crate::options::global::GlobalOptions;
use crate::package::install_if_missing;
use crate::provision::founding::{FounderKeys, start_daemon};
use crate::provision::setup::SetupOptions;
use crate::terminal::output::{OutputFormat, confirm_default_yes, print_line};

/// Found a mesh: from a laptop, or on this machine.
///
/// Installs baton on the servers of --with and --witness over ssh, with your own keys, and lets them into the mesh. After a failure, the
/// same command continues where it stopped.
///
/// Without root, this machine stays outside, and the first server founds the mesh. Later commands in the current directory then work on
/// that mesh, and a further `baton init` there adds servers to it:
///
///   baton init acme --with dev@web1,dev@web2 --witness dev@lb1
///
/// As root, this machine founds the mesh, and is its first voter:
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
    servers: SetupOptions,
}

/// Founds the mesh, and sets up the other servers if any are named.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let Arguments { name, mut servers } = arguments;
    if globals.ssh_servers().next().is_some() || (!servers.is_empty() && is_laptop(globals)?) {
        servers.prepend_members(&Vec::from_iter(globals.ssh_servers().cloned()));
        let mut servers = servers.connect_from_laptop()?.check(&[])?;
        let on_founder = servers.create_mesh(globals, &name).await?;
        return servers.set_up(&on_founder).await;
    }
    if servers.is_empty() {
        if !CAN_SERVE {
            return Err(CommandError::refused(format!(
                "a mesh needs Linux servers. Name them: baton init {name} --with USER@SERVER,…"
            )));
        }
        if !may_found_here(globals) {
            return Err(CommandError::refused(format!(
                "only root can found a mesh on this machine: sudo baton init {name}. From a laptop, name the servers: baton init {name} --with USER@SERVER,…"
            )));
        }
        install_if_missing(globals)?;
        let is_running = found_mesh(globals, name.clone()).await?;
        if globals.output == OutputFormat::Text {
            print_line(&next_steps(&name, is_running));
        }
        return Ok(Exit::Done);
    }
    let servers = servers.connect().await?.check(&[])?;
    let is_founded = is_founded(globals, &name)?;
    install_if_missing(globals)?;
    let is_configured = servers.configure_local(globals)?;
    let is_running = match is_founded {
        true if !is_configured && daemon_responds(globals).await => true,
        true => start_daemon(globals).await?,
        false => found_mesh(globals, name).await?,
    };
    match is_running {
        true => servers.set_up(globals).await,
        false => Err(CommandError::error(format!(
            "the daemon does not run here. Start it ({}), and repeat this command",
            daemon::MANUAL_START_HINT
        ))),
    }
}

fn may_found_here(globals: &GlobalOptions) -> bool {
    globals.targets_local_node()
        || rustix::process::geteuid().is_root()
        || rustix::fs::access(&globals.data_dir, rustix::fs::Access::WRITE_OK).is_ok()
}

/// Returns whether this machine is a laptop, which stays outside the mesh. Asks a user who is
/// logged in over ssh, because they may be on a server and have forgotten `sudo`.
fn is_laptop(globals: &GlobalOptions) -> Result<bool, CommandError> {
    if !CAN_SERVE {
        return Ok(true);
    }
    let question = "You are not root, so this machine stays outside the mesh. Go on?";
    // Root on a laptop, as in the container of a CI job, must not found a second mesh on that
    // machine.
    if !globals.targets_local_node()
        && projects::find(globals.mesh.as_ref())?.is_some()
        && !globals.data_dir.join("mesh").exists()
    {
        return Ok(true);
    }
    match may_found_here(globals) {
        true => Ok(false),
        false if std::env::var_os("SSH_CONNECTION").is_none() || confirm_default_yes(question) => {
            Ok(true)
        }
        false => Err(CommandError::refused(
            "nothing was changed. To found the mesh on this machine, use sudo",
        )),
    }
}

async fn daemon_responds(globals: &GlobalOptions) -> bool {
    globals.client().status().await.is_ok()
}

/// Returns whether this server has founded the mesh already.
fn is_founded(globals: &GlobalOptions, name: &MeshName) -> Result<bool, CommandError> {
    let dir = &globals.data_dir;
    let Some(node_key) = keys::load(dir, KeyFile::Node).map_err(CommandError::error)? else {
        return Ok(false);
    };
    let Some(mesh) = MeshFile::load(dir, NodeId(node_key.public())).map_err(CommandError::error)?
    else {
        return Ok(false);
    };
    if mesh.name != *name {
        let text = format!("this server is in mesh {} already, and not in {name}", mesh.name);
        return Err(CommandError::refused(text));
    }
    if !token::can_issue(&globals.client_context()) {
        let text = "this server has joined the mesh; set up others from the server that founded it";
        return Err(CommandError::refused(text));
    }
    Ok(true)
}

/// Creates the keys and the mesh file, and starts the daemon. Returns whether the daemon is
/// running.
async fn found_mesh(globals: &GlobalOptions, name: MeshName) -> Result<bool, CommandError> {
    let dir = &globals.data_dir;
    let node_key = keys::load_or_create(dir, KeyFile::Node).map_err(CommandError::error)?;
    let node = NodeId(node_key.public());
    let root_key = keys::load(dir, KeyFile::Root).map_err(CommandError::error)?;
    if MeshFile::load(dir, node).map_err(CommandError::error)?.is_some() {
        let membership =
            if root_key.is_some() { "has founded a mesh" } else { "has joined a mesh" };
        let text =
            format!("{}: this server {membership} already; nothing was changed", dir.display());
        return Err(CommandError::refused(text));
    }
    if dir.join(STATE_FILE).exists() || keys::has_founded(dir).map_err(CommandError::error)? {
        let text = format!(
            "{} has the state of a mesh, but the file `mesh` is missing; nothing was changed. Restore that \
             file from a backup, or found the mesh in another --data-dir",
            dir.display()
        );
        return Err(CommandError::refused(text));
    }
    // Otherwise the new mesh would inherit the state that an interrupted import has left.
    if restore::has_inherited_state(dir) {
        return Err(CommandError::refused("an import was interrupted here: repeat baton import"));
    }
    FounderKeys::create(dir)?.create_mesh(globals, name).await
}

fn next_steps(name: &MeshName, is_running: bool) -> String {
    let start = match is_running {
        true => "The daemon runs.".to_owned(),
        false => format!("Start the daemon: {}", daemon::MANUAL_START_HINT),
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
