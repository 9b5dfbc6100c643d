//! Handles a mesh in which only one server has a key to deploy: `baton status` prints a hint, and a
//! new server is offered a key.

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{MessageLevel, StatusMessage};
use baton_mesh::trust::credential::Rights;

use crate::options::global::GlobalOptions;
use crate::provision::servers::ProvisionTarget;
use crate::provision::setup::server::replace_key;
use crate::terminal::output::{OutputFormat, confirm_offer};

fn hint_text(sole_deployer: &str, candidate_name: &str, use_key: &str) -> String {
    format!(
        "only {sole_deployer} has a key to deploy. So that {candidate_name} can deploy while {sole_deployer} is down: {} | \
         {use_key}",
        suggest(Fix::new_key(candidate_name).flag("--all-services").flag("--all-groups"))
    )
}

/// Returns the hint for `baton status`, if one applies.
pub async fn status_hint(globals: &GlobalOptions) -> Option<StatusMessage> {
    let deployers = globals.client().deployers().await.ok()?;
    let candidate_name = deployers.without_key.first()?;
    let use_key = match baton_api::shell::context().user {
        Some(_) => suggest(Fix::use_key().on(candidate_name)),
        None => format!("baton --ssh {candidate_name} key use"),
    };
    Some(StatusMessage {
        level: MessageLevel::Advice,
        text: hint_text(deployers.sole_deployer()?, candidate_name, &use_key),
    })
}

/// Asks the admin whether a new machine should get a key, if only one server has one. That key can
/// run code on all servers, so it needs an explicit answer, and the result is `false` if
/// `unattended` is set. `replaces` names a server that is about to be removed, so its key does not
/// count.
pub async fn confirm_new_key(
    globals: &GlobalOptions,
    host: &str,
    replaces: Option<&str>,
    unattended: bool,
) -> bool {
    if unattended || globals.output == OutputFormat::Json {
        return false;
    }
    let Ok(mut deployers) = globals.client().deployers().await else {
        return false;
    };
    if let Some(replaced_server) = replaces {
        deployers.with_key.remove(replaced_server);
        deployers.unknown.remove(replaced_server);
    }
    let name = crate::ssh::without_user(host);
    deployers.sole_deployer().filter(|sole_deployer| *sole_deployer != name).is_some_and(|sole_deployer| {
        confirm_offer(&format!("Only {sole_deployer} has a key to deploy. Give one to {name}? Root there can then deploy to all servers."))
    })
}

/// Gives a deploy key to the first of `new_servers` if the admin has agreed. Otherwise prints the
/// hint.
pub async fn grant_key_or_hint(
    globals: &GlobalOptions,
    new_servers: &[ProvisionTarget],
    is_agreed: bool,
) -> Result<(), CommandError> {
    let Ok(deployers) = globals.client().deployers().await else {
        return Ok(());
    };
    let candidate = new_servers.iter().find(|it| deployers.without_key.contains(&it.name));
    let candidate = candidate.and_then(|it| Some((&it.name, it.access.server.as_ref()?)));
    let Some((sole_deployer, (name, server))) = deployers.sole_deployer().zip(candidate) else {
        return Ok(());
    };
    if !is_agreed || new_servers.first().is_some_and(|first| first.name != *name) {
        globals.print_progress(|| {
            hint_text(sole_deployer, name, &format!("baton --ssh {} key use", server.host))
        });
        return Ok(());
    }
    replace_key(globals, server, Rights::all()).await?;
    globals.print_progress(|| format!("{name} can deploy, too"));
    globals.laptop.as_ref().map_or(Ok(()), |laptop| {
        // Position 1: commands try this server right after the first one.
        laptop.update_project(|project| project.insert_entry(1, server.login.clone()))
    })
}
