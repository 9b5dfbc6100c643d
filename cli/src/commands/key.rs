//! `baton key`: manages the keys that sign releases and operator commands, and their rights.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{CredentialView, format_local_time};
use baton_api::wall_clock::unix_time;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyName, MeshId, ServiceName};
use baton_base::time::UnixTime;
use baton_host::{daemon, keys};
use baton_mesh::trust::credential::{
    Credential, Permission, Rights, Scope, SignedCredential, Signer,
};
use baton_provision::admission::{credential, token};
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::root_calls::root_calls;
use crate::options::value::parse_duration;
use crate::terminal::output::{
    eprint_line, print_done, scope_cell, short_id, show, table, yes_or_no,
};

/// Commands about signing keys.
#[derive(Debug, clap::Subcommand)]
pub enum KeySubcommand {
    /// Make a key that may sign releases or manage groups, and print it.
    ///
    /// Give the printed text to a CI system as the secret BATON_KEY, for `baton --remote HOST deploy` or `baton release sign`, or to another
    /// server with `baton key use`. It is never shown again. This works only where the mesh was founded, because it needs the mesh's key.
    ///
    /// Examples:
    ///
    ///   baton key new github --service shop --deploy web --ttl 365d
    ///
    ///   baton key new ann --service shop --deploy web --promote --logs
    ///
    ///   baton key new web2 --all-services --all-groups | ssh web2 baton key use
    #[command(group = clap::ArgGroup::new("rights").required(true).multiple(true))]
    New {
        /// Name of the key, which audit log and errors show.
        name: KeyName,
        /// Service whose releases the key may sign; may be given more than once.
        #[arg(long = "service", group = "rights", value_delimiter = ',', value_parser = crate::options::value::parse_item::<ServiceName>)]
        services: Vec<ServiceName>,
        /// Let the key sign releases of every service.
        #[arg(long, conflicts_with = "services", group = "rights")]
        all_services: bool,
        /// Group to which the key may deploy releases of these services, let a server run their [build], and abort or roll back its own rollouts; may be given more than once.
        #[arg(long = "deploy", value_name = "GROUP", group = "rights", value_delimiter = ',', value_parser = crate::options::value::parse_item::<GroupName>)]
        deployments: Vec<GroupName>,
        /// Let the key have a Dockerfile built, where [builds] in a server's node.toml allows that. The engine runs as root, and shows
        /// a build all images on that server.
        #[arg(long, requires = "deployments")]
        dockerfile: bool,
        /// Let the key give the approval that its own rollout awaits. It passes no other gate, no freeze and no pause.
        #[arg(long, requires = "deployments")]
        promote: bool,
        /// Let the key read the logs of the groups to which it deploys, with any secret that the service prints.
        #[arg(long, requires = "deployments")]
        logs: bool,
        /// Group for which the key may sign every command, such as a change of its policy; may be given more than once.
        #[arg(long = "group", group = "rights", value_delimiter = ',', value_parser = crate::options::value::parse_item::<GroupName>)]
        groups: Vec<GroupName>,
        /// Let the key manage all groups and servers.
        #[arg(long, conflicts_with = "groups", group = "rights")]
        all_groups: bool,
        /// How long the mesh accepts new releases and commands of this key [default: forever].
        #[arg(long, value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// List the signing keys and their rights, also of revoked keys.
    List,
    /// Take all rights from a key.
    ///
    /// The mesh then refuses new commands of the key, and deployments of its releases. Nobody can
    /// go back to such a release. Servers that run one keep running it, and can restart it.
    ///
    /// `baton key list` shows the keys. The key of the server that founded the mesh is called `founder`.
    ///
    /// Example:  baton key remove github
    Remove {
        /// Name of the key, or the first digits of its id.
        key: String,
    },
    /// Let this server sign releases and manage groups, with a key that `baton key new` has printed.
    ///
    /// Example:  baton key use < key.txt
    Use,
}

pub async fn run(globals: &GlobalOptions, command: KeySubcommand) -> CommandResult {
    match command {
        KeySubcommand::New { services, all_services: false, deployments, .. }
            if services.is_empty() && !deployments.is_empty() =>
        {
            Err(CommandError::refused(
                "--deploy needs the service that the key may deploy: add --service SERVICE",
            ))
        }
        KeySubcommand::New {
            name,
            services,
            all_services,
            deployments,
            dockerfile,
            promote,
            logs,
            groups,
            all_groups,
            ttl,
        } => {
            let requested_permissions = [
                dockerfile.then_some(Permission::Dockerfile),
                promote.then_some(Permission::Promote),
                logs.then_some(Permission::Logs),
            ];
            let permissions = match deployments.is_empty() {
                true => BTreeSet::new(),
                false => {
                    deploy_permissions(requested_permissions.into_iter().flatten().collect_set())
                }
            };
            warn_of_unknown_groups(globals, deployments.iter().chain(&groups).collect_set())
                .await?;
            let rights = Rights {
                services: scope(services, all_services),
                deployments: scope(deployments, false),
                groups: scope(groups, all_groups),
                permissions,
            };
            create(globals, name, rights, ttl).await
        }
        KeySubcommand::List => list(globals).await,
        KeySubcommand::Remove { key } => revoke(globals, key).await,
        KeySubcommand::Use => store(globals).await,
    }
}

fn scope<T: Ord>(names: Vec<T>, all: bool) -> Scope<T> {
    if all { Scope::All } else { Scope::Only(names.into_iter().collect_set()) }
}

/// Warns about each group that does not exist. This is not an error, because a key may be created
/// before its group.
async fn warn_of_unknown_groups(
    globals: &GlobalOptions,
    group_names: BTreeSet<&GroupName>,
) -> Result<(), CommandError> {
    if group_names.is_empty() {
        return Ok(());
    }
    let existing_groups = globals.client().status().await?.groups;
    for name in group_names {
        if existing_groups.iter().all(|group| group.name != name.as_str()) {
            eprint_line(&format!(
                "warning: the mesh has no group {name} yet, and the rights of a key cannot be changed. Check the name: {}",
                suggest(Fix::status())
            ));
        }
    }
    Ok(())
}

/// Returns the permissions of a new deploy key: those in `permissions`, and the defaults.
fn deploy_permissions(mut permissions: BTreeSet<Permission>) -> BTreeSet<Permission> {
    permissions.extend([Permission::Build, Permission::Rollback]);
    if permissions.contains(&Permission::Dockerfile) {
        eprint_line(&format!(
            "warning: an engine builds this key's Dockerfiles as root. A build can read all images on its server, also those of other \
             groups, and a fault of the engine can give it that server. To keep builds away from the service: {}",
            suggest(Fix::create_group("GROUP").option("--builder", "SERVER"))
        ));
    }
    permissions
}

async fn create(
    globals: &GlobalOptions,
    name: KeyName,
    rights: Rights,
    ttl: Option<Duration>,
) -> CommandResult {
    let expires = ttl.map(|ttl| UnixTime(unix_time().saturating_add(ttl).as_secs()));
    let text = crate::provision::root::issue_key(globals, name, rights, expires).await?;
    show(globals.output, &json!({ "key": text }), |_| text.clone());
    Ok(Exit::Done)
}

async fn list(globals: &GlobalOptions) -> CommandResult {
    let credentials = globals.client().credentials().await?;
    show(globals.output, &credentials, |credentials| {
        let row = |credential: &CredentialView| {
            vec![
                credential.name.clone(),
                short_id(&credential.key),
                scope_cell(credential.services.as_ref()),
                scope_cell(Some(&credential.deployments)),
                scope_cell(credential.groups.as_ref()),
                credential.expires.map_or_else(|| "never".to_owned(), format_local_time),
                yes_or_no(credential.is_revoked),
                scope_cell(Some(&Vec::from_iter(
                    credential.permissions.iter().map(ToString::to_string),
                ))),
            ]
        };
        let rows: Vec<_> = credentials.iter().map(row).collect();
        table(
            &[
                "KEY",
                "ID",
                "SERVICES",
                "DEPLOYS TO",
                "ORDERS ABOUT",
                "EXPIRES",
                "REVOKED",
                "FURTHER RIGHTS",
            ],
            &rows,
        )
    });
    Ok(Exit::Done)
}

root_calls! {
    fn revoke_key(globals, name_or_id: String) -> CredentialView {
        revoke_local(globals, &name_or_id).await
    }
}

/// Revokes a key with this server's root key. Returns the key as it was.
async fn revoke_local(
    globals: &GlobalOptions,
    name_or_id: &str,
) -> Result<CredentialView, CommandError> {
    let root_key = token::mesh_key(&globals.client_context()).await?;
    let credentials = globals.client().credentials().await?;
    // A prefix of the id must have at least four digits.
    let is_match = |credential: &&CredentialView| {
        !credential.is_revoked
            && (credential.name == name_or_id
                || (name_or_id.len() >= 4 && credential.key.starts_with(name_or_id)))
    };
    let matches: Vec<_> = credentials.iter().filter(is_match).collect();
    let view = match matches.as_slice() {
        [one] => *one,
        [] => {
            let text = format!(
                "there is no key {name_or_id} with rights; see {}",
                suggest(Fix::list_keys())
            );
            return Err(CommandError::refused(text));
        }
        several => {
            let ids = several.iter().map(|it| short_id(&it.key));
            let ids = ids.collect::<Vec<String>>().join(", ");
            return Err(CommandError::refused(format!(
                "several keys are called {name_or_id}: name one by its id ({ids})"
            )));
        }
    };
    let credential = Credential {
        mesh: MeshId(root_key.public()),
        key: view.key.parse().map_err(CommandError::error)?,
        name: view.name.parse().map_err(CommandError::error)?,
        serial: view.serial,
        expires: None,
        rights: Rights::all(),
    };
    credential::announce(
        &globals.client_context(),
        SignedCredential::issue(&root_key, &credential.revocation()),
    )
    .await?;
    Ok(view.clone())
}

async fn revoke(globals: &GlobalOptions, name_or_id: String) -> CommandResult {
    let view = revoke_key(globals, name_or_id).await?;
    let message = format!(
        "the key {} is revoked. Its commands are refused, and nobody can deploy its releases or go back to them. Each group keeps its \
         present release. To make a release valid again: {}",
        view.name,
        suggest(Fix::seed("DIRECTORY", "VERSION"))
    );
    print_done(globals.output, json!({"key": view.key, "is_revoked": true}), &message);
    Ok(Exit::Done)
}

/// Stores a signing key on this server. The key is read from standard input, to keep it out of the
/// process list and the shell history.
async fn store(globals: &GlobalOptions) -> CommandResult {
    let (dir, mesh) = (&globals.data_dir, keys::local_mesh(&globals.client_context())?);
    if std::io::stdin().is_terminal() {
        eprintln!("Paste the key that baton key new has printed, then press Enter and Ctrl-D:");
    }
    let text = baton_files::file::read_secret(std::io::stdin())
        .map_err(|error| CommandError::refused(format!("standard input: {error}")))?;
    let signer: Signer = text.parse().map_err(CommandError::refused)?;
    if signer.credential().mesh != mesh.mesh {
        return Err(CommandError::refused(format!(
            "this is a key of another mesh than {}",
            mesh.name
        )));
    }
    keys::store_signer(dir, &signer).map_err(CommandError::refused)?;
    let restart_hint = match daemon::restart(&globals.client_context())? {
        true => daemon::await_admission(&globals.client_context()).await.map(|_| "")?,
        false => "; restart the daemon now",
    };
    let Credential { name, rights, .. } = signer.credential();
    let message = baton_api::with_current_names(format!(
        "this server signs {rights} with the key {name}{restart_hint}"
    ));
    print_done(globals.output, json!({"key": name}), &message);
    Ok(Exit::Done)
}
