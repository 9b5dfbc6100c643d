//! `baton import`: founds a new mesh from an archive that `baton export` has written.
//!
//! The new mesh has a new root key, so it signs the releases again. It signs only those that the
//! admin confirms.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_backup::archive::MeshArchive;
use baton_backup::import::{self, ArchivedRelease};
use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use baton_files::access::{self, FileAccess};
use baton_host::daemon;
use baton_host::keys::MeshFile;
use baton_host::store::Store;
use baton_rollout::state::ClusterState;

use crate::laptop::relay::{RelayInput, RelayedCommand};
use crate::options::global::GlobalOptions;
use crate::provision::founding::FounderKeys;
use crate::terminal::output::{confirm_explicitly, eprint_line, joined_or_dash, table};
use crate::transfer;

/// Found a new mesh from an archive of `baton export`.
///
/// The new mesh has the groups, policies, history and audit log of the old one, and a new root key. No key or token of the old
/// mesh has any power in it. The command lists the releases with their signers, and signs anew only those that you confirm.
///
/// Run it on a new server, or on a server of the old mesh, whose services keep running. Then let the other servers follow:
///
///   baton import acme.tar
///   baton init acme --with web2 --witness lb1
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Archive that `baton export` has written.
    file: PathBuf,
    /// Releases to sign anew, as SERVICE@VERSION or by id, or `all` for those with a valid signature. Without this option, the command asks for each.
    #[arg(long, value_name = "RELEASE", value_delimiter = ',')]
    confirm: Vec<String>,
    /// Upload that holds the archive, if a laptop has sent it.
    #[arg(long, hide = true)]
    upload: Option<baton_base::id::ChunkHash>,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    if let Some(laptop) = &globals.laptop {
        let (file, mut server) =
            (transfer::file_source(&arguments.file)?, laptop.connect_explicit()?);
        let upload = transfer::upload(globals, &mut server, [], file).await?;
        let args =
            ["import", globals.output.as_flag(), &format!("--upload={upload}")].map(String::from);
        let confirmed = arguments.confirm.iter().map(|release| format!("--confirm={release}"));
        let file = ["--".to_owned(), arguments.file.display().to_string()];
        let import = RelayedCommand::new(args.into_iter().chain(confirmed).chain(file));
        return import.with_input(RelayInput::Inherit).run(&server).await;
    }
    let uploaded = arguments.upload.map(|it| transfer::unpack(globals, it)).transpose()?;
    let dir = &globals.data_dir;
    FileAccess::Traversable
        .ensure_directory(dir)
        .map_err(|error| CommandError::refused(format!("{}: {error}", dir.display())))?;
    let scratch = access::temporary_directory(dir, ".import-").map_err(CommandError::error)?;
    let archive =
        MeshArchive::open(uploaded.as_ref().map_or(&arguments.file, |it| &it.path), scratch.path())
            .map_err(CommandError::refused)?;
    if MeshFile::read_mesh_id(dir)
        .map_err(CommandError::error)?
        .is_some_and(|mesh| mesh != archive.mesh)
    {
        return Err(CommandError::refused(
            "this server is in another mesh than the one that was exported; nothing was changed",
        ));
    }
    let confirmed = confirm_releases(&archive.importable_releases(), &arguments.confirm)?;
    let changes = describe_changes(&archive.cluster, &confirmed);
    changes.iter().for_each(|change| eprint_line(change));
    if arguments.confirm.is_empty() && !changes.is_empty() && !confirm_explicitly("Found the mesh?")
    {
        return Err(CommandError::refused("nothing was changed"));
    }
    let store = daemon::stop(&globals.client_context())
        .and_then(|()| Store::open(dir).map_err(daemon::explain_store_error))?;
    if let Err(error) = archive.stage(&store, &confirmed) {
        drop(store);
        daemon::resume(&globals.client_context())?;
        return Err(CommandError::refused(format!(
            "{}: {error}. No mesh was founded",
            arguments.file.display()
        )));
    }
    let old_files = import::leave(&store, archive.mesh).map_err(CommandError::error)?;
    let keys = FounderKeys::create(dir)?;
    archive.prepare_new_mesh(&store, &keys.signer, &confirmed).map_err(CommandError::error)?;
    drop(store);
    let is_daemon_running = keys.create_mesh(globals, archive.name.clone()).await?;
    old_files.inspect(|directory| {
        eprint_line(&format!(
            "the keys and the state of the old mesh stay in {}",
            directory.display()
        ))
    });
    if !is_daemon_running {
        eprint_line(&format!("Start the daemon: {}", daemon::MANUAL_START_HINT));
    }
    eprint_line(&format!(
        "The archive has no uploads, databases or files of /etc. First restore the paths of `persist`, node.toml, secrets and adopted units on each server\nNext, let the other servers follow: baton init {} --with HOST --witness HOST\nCI systems need new keys: {}",
        archive.name,
        suggest(Fix::new_key("NAME"))
    ));
    Ok(Exit::Done)
}

/// Lists the releases of the archive, and returns those that the admin confirms, with `--confirm`
/// or at a prompt.
fn confirm_releases(
    releases: &[ArchivedRelease],
    confirm_args: &[String],
) -> Result<BTreeSet<ReleaseId>, CommandError> {
    let row = |release: &ArchivedRelease| {
        vec![
            release.name.clone(),
            release.id.to_string(),
            release.signer.clone(),
            joined_or_dash(&release.groups),
        ]
    };
    eprint_line(&table(
        &["RELEASE", "ID", "SIGNED BY", "IN SERVICE"],
        &releases.iter().map(row).collect::<Vec<_>>(),
    ));
    if confirm_args.is_empty() {
        if !(releases.is_empty()
            || std::io::stdin().is_terminal() && std::io::stderr().is_terminal())
        {
            let text = "name the releases that you trust: --confirm SERVICE@VERSION,… or --confirm all. Nothing was changed";
            return Err(CommandError::refused(text));
        }
        let question = |release: &ArchivedRelease| {
            format!("Sign {} ({}) of {} anew?", release.name, release.id.short(), release.signer)
        };
        return Ok(releases
            .iter()
            .filter(|it| confirm_explicitly(&question(it)))
            .map(|it| it.id)
            .collect_set());
    }
    select_releases(releases, confirm_args)
        .map_err(|reason| CommandError::refused(format!("{reason}; nothing was changed")))
}

/// Resolves the arguments of `--confirm` to releases. Anyone who can modify the archive can choose
/// the names in it, so a release with an ambiguous name or without a valid signature must be given
/// by its id.
fn select_releases(
    releases: &[ArchivedRelease],
    confirm_args: &[String],
) -> Result<BTreeSet<ReleaseId>, String> {
    let is_named_by_id =
        |archived: &ArchivedRelease| confirm_args.contains(&archived.id.to_string());
    let mut chosen = BTreeSet::new();
    for name in confirm_args {
        let is_match = |release: &&ArchivedRelease| match name.as_str() {
            // `all` also matches an untrusted release that is in service, so that it is reported
            // below instead of being left out.
            "all" => release.is_trusted || !release.groups.is_empty(),
            name => release.name == name || release.id.to_string() == name,
        };
        let matching: Vec<_> = releases.iter().filter(is_match).collect();
        if let Some(it) = matching.iter().find(|it| !it.is_trusted && !is_named_by_id(it)) {
            return Err(format!(
                "{} has no valid signature: if you trust it, name its id",
                it.name
            ));
        }
        match matching.len() {
            0 if name != "all" => return Err(format!("the archive has no release {name}")),
            2.. if name != "all" => {
                return Err(format!("several releases are called {name}: name an id"));
            }
            _ => chosen.extend(matching.iter().map(|it| it.id)),
        }
    }
    Ok(chosen)
}

/// Returns a warning for each way in which the import changes a group.
fn describe_changes(old_cluster: &ClusterState, confirmed: &BTreeSet<ReleaseId>) -> Vec<String> {
    let mut changes = Vec::new();
    for (name, group) in old_cluster.groups() {
        if let Some(rollout) = group.active_rollout() {
            let version = old_cluster.version_of(rollout.release);
            changes.push(format!("{name}: the rollout of {version} is aborted. Servers that run it restart when they join"));
        }
        if !group.settings.newest_with_build_only().variables.is_empty() {
            changes.push(format!(
                "{name}: the new mesh cannot read its variables. Before any server joins, set them anew, or run with the old recovery key: \
                 {}",
                suggest(Fix::import_variables().option("-g", name).option("--archive", "FILE"))
            ));
        }
        if group.is_defined {
            changes.push(format!(
                "{name}: once its servers have joined, name them again: {}",
                suggest(Fix::create_group(name).option("--servers", "SERVER,…"))
            ));
        }
        let Some(stable_release) = group.stable.filter(|it| !confirmed.contains(it)) else {
            continue;
        };
        let consequence = match group.stable_among(confirmed) {
            Some(release) => format!("Each server restarts with {} as soon as it joins", old_cluster.version_of(release)),
            None => "Servers of the old mesh KEEP RUNNING it until the next deployment, which restarts all of them at once".to_owned(),
        };
        changes.push(format!(
            "{name}: {} is not confirmed. {consequence}",
            old_cluster.version_of(stable_release)
        ));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_or_untrusted_release_is_confirmed_only_by_id() {
        let offer = |id, name: &str, is_trusted| ArchivedRelease {
            id: ReleaseId([id; 32]),
            name: name.to_owned(),
            signer: String::new(),
            is_trusted,
            groups: Vec::new(),
        };
        let mut releases = [
            offer(1, "a@1", true),
            offer(2, "a@2", true),
            offer(3, "a@2", true),
            offer(4, "a@4", false),
        ];
        let forged = releases[3].id.to_string();
        let ids = |releases: &[ArchivedRelease], names: &[&str]| {
            let names: Vec<_> = names.iter().map(|it| (*it).to_owned()).collect();
            select_releases(releases, &names)
                .map(|ids| ids.iter().map(|it| it.0[0]).collect::<Vec<_>>())
        };
        assert_eq!(ids(&releases, &["a@1", &forged]).unwrap(), [1, 4]);
        assert_eq!(ids(&releases, &["all"]).unwrap(), [1, 2, 3]);
        for (name, reason) in
            [("a@2", "several"), ("a@4", "no valid signature"), ("a@5", "no release")]
        {
            assert!(ids(&releases, &[name]).unwrap_err().contains(reason), "{name}");
        }
        releases[3].groups.push("web".to_owned());
        assert!(ids(&releases, &["all"]).is_err(), "the group would go back unasked");
        assert_eq!(ids(&releases, &["all", &forged]).unwrap(), [1, 2, 3, 4]);
    }
}
