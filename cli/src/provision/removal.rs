//! Last step for a removed group on each of its servers: what baton has made there goes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use baton_api::exit::Failed;
use baton_api::fix::Fix;
use baton_api::view::Status;
use baton_files::paths::DATA_DIR;
use baton_protocol::id::GroupName;
use baton_provision::preparation::undo::{Kept, undo};

use crate::laptop::relay;
use crate::options::shared::Shared;
use crate::provision::lines::is_silent;
use crate::provision::preparation::{self, RELOAD_PAUSE};
use crate::provision::settings::LOOK_EVERY;
use crate::ssh::mesh::Step;
use crate::terminal::output::{Format, printable, tell_line};

/// Time for the daemon to learn of the removal, and to start again without the group.
const KNOWN_WITHIN: Duration = Duration::from_secs(20);

/// Undoes the preparation of this server, once its own daemon knows that the group is gone.
pub async fn undo_here(shared: &Shared, group: &GroupName) -> Result<Kept, Failed> {
    if !is_system_node(shared) {
        return Err(Failed::refused(format!(
            "only root undoes a preparation, and only for the node in {DATA_DIR}"
        )));
    }
    let began = Instant::now();
    while shared.data_dir.join("mesh").exists() {
        let is_gone = shared.client().status().await.and_then(|status| {
            let left = status.uncleared.get(group.as_str());
            match status.node.as_ref().filter(|_| status.leader.is_some()) {
                _ if status.group(group).is_some() => Err(Failed::refused(format!(
                    "the mesh has {group}. Remove it first: baton group remove {group}"
                ))),
                Some(own) if left.is_none_or(|left| !left.contains(own)) => Ok(()),
                _ => Err(Failed::refused(format!(
                    "the service of {group} is not known to have stopped here: baton status"
                ))),
            }
        });
        match is_gone {
            Ok(()) => break,
            Err(failed) if began.elapsed() > KNOWN_WITHIN => return Err(failed),
            Err(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
    tokio::task::block_in_place(|| undo(group)).map_err(Failed::error)
}

/// Whether this command has the node that owns the files of the system. One with another data directory has prepared nothing.
pub fn is_system_node(shared: &Shared) -> bool {
    shared.data_dir == Path::new(DATA_DIR) && rustix::process::geteuid().is_root()
}

/// Undoes the preparation of one server after the other, and names the command for each one where that fails.
pub async fn undo_on(
    shared: &Shared,
    status: &Status,
    group: &GroupName,
    servers: &BTreeSet<String>,
) {
    let mut has_reloaded = false;
    for server in servers {
        if has_reloaded && status.groups.iter().any(|other| other.name != group.as_str()) {
            tokio::time::sleep(RELOAD_PAUSE).await;
        }
        let undone = async {
            if is_silent(status, server) {
                return Err(Failed::error(format!("{server} is silent")));
            }
            preparation::enter(shared, server).await?.take::<Kept>(Step::Undo(group.clone())).await
        };
        let undone = undone.await;
        has_reloaded = undone.as_ref().is_ok_and(|kept| kept.has_reloaded);
        match undone {
            Ok(kept) if shared.output == Format::Text => {
                shared.tell(|| printable(&in_words(server, &kept)).into_owned())
            }
            Ok(kept) => tell_line(&printable(&in_words(server, &kept))),
            Err(failed) => {
                let fix = Fix::undo_preparation(group).on(server).hint("to finish");
                tell_line(&printable(&format!(
                    "warning: {server} may still have files of {group}: {}\n{}",
                    failed.message,
                    fix.to_text(relay::reader())
                )));
            }
        }
    }
}

/// Lists what stays.
pub fn in_words(server: &str, kept: &Kept) -> String {
    let lists = [("data", &kept.data), ("your own", &kept.own), ("packages", &kept.packages)];
    let lines = Vec::from_iter(
        lists
            .iter()
            .filter(|(_, all)| !all.is_empty())
            .map(|(what, all)| format!("\n  {what}: {}", all.join(", "))),
    );
    format!(
        "{server} keeps{}",
        if lines.is_empty() { " nothing of the group".to_owned() } else { lines.concat() }
    )
}
