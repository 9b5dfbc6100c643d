//! `baton group create`: defines a group in the mesh, so that no server needs a line for it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_api::caller::person;
use baton_api::exit::{Exit, Failed, Outcome};
use baton_api::settings::{BalancerSetup, DefinitionRequest, SettingsRequest};
use baton_protocol::id::{GroupName, NodeName};
use serde_json::json;

use crate::context::Shared;
use crate::output::done;
use crate::settings::{LOOK_EVERY, await_joined, await_serving, view_of, warn_of_lost_data};
use crate::value::parse_item;

/// Time for which the node beside a balancer may be silent. It restarts during the setup.
const SILENT_AT_MOST: Duration = Duration::from_secs(30);

/// Time for the whole setup of a balancer, which waits for its checks.
const SET_UP_WITHIN: Duration = Duration::from_secs(300);

/// Define a group for all its servers at once. Repeat the command to add to it.
///
/// No server needs a line in its node.toml. A line that is there overrides the group's value.
///
/// Example:  baton group create web --servers web1,web2 --port 8000 --balancer lb1
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Name of the group.
    group: GroupName,
    /// Servers of the mesh that run the service, separated by commas.
    #[arg(long, alias = "server", value_name = "SERVER", value_delimiter = ',', value_parser = parse_item::<NodeName>)]
    servers: Vec<NodeName>,
    /// Server of the mesh whose nginx or HAProxy sends users to the group; separate several by commas.
    #[arg(long = "balancer", value_name = "SERVER", value_delimiter = ',', value_parser = parse_item::<NodeName>)]
    balancers: Vec<NodeName>,
    #[command(flatten)]
    options: Options,
}

/// Options of `create` and `set` that stand for keys of node.toml.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Port of the service, which baton.toml has as ${port}. It cannot change once the group is in service.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Port on which a new release starts beside the old one.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    second_port: Option<u16>,
    /// Further paths in the service's directory that outlast a release, and that it may write to, such as uploads. In a container, they lie in the image's WORKDIR.
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    persist: Vec<String>,
    /// Value of the placeholder ${NAME} in baton.toml; may be given more than once. For secrets: baton env.
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = parse_var)]
    vars: Vec<(String, String)>,
}

fn parse_var(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

impl Options {
    /// Returns whether anything but `vars` is given.
    pub fn has_layout(&self) -> bool {
        self.port.is_some() || self.second_port.is_some() || !self.persist.is_empty()
    }

    pub fn definition(&self) -> DefinitionRequest {
        let clean =
            |path: &String| path.trim().trim_start_matches("./").trim_end_matches('/').to_owned();
        let (port, second_port, persist) =
            (self.port, self.second_port, self.persist.iter().map(clean).collect());
        DefinitionRequest { port, second_port, persist, person: person(), ..Default::default() }
    }

    pub fn vars(&self) -> BTreeMap<String, Option<String>> {
        self.vars.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect()
    }
}

/// Defines the group, and waits for its servers and its balancers.
pub async fn run(
    shared: &Shared,
    Arguments { group, servers, balancers, options }: Arguments,
) -> Outcome {
    let client = shared.client();
    let before = view_of(shared, &group).await.ok().map(|it| it.settings);
    if !balancers.is_empty() && before.is_none() && (options.port.is_none() || servers.is_empty()) {
        return Err(Failed::refused(
            "a balancer needs servers and their port: add --servers and --port",
        ));
    }
    let request = DefinitionRequest {
        servers: servers.clone(),
        balancers: balancers.clone(),
        ..options.definition()
    };
    client.define_group(&group, &request).await?;
    if before.is_some() && !options.persist.is_empty() {
        // Servers that are in the group already start again, and only then know the new paths.
        tokio::time::sleep(super::RELOADED_AFTER).await;
    }
    await_joined(shared, &group, &servers).await?;
    if !options.vars.is_empty() {
        // The command creates, and restarts no service that runs.
        let request = SettingsRequest {
            vars: options.vars(),
            no_restart: true,
            person: person(),
            ..Default::default()
        };
        client.change_settings(&group, &request).await?;
    }
    let mut lines = Vec::new();
    for balancer in &balancers {
        lines.push(format!("{balancer}: {}", set_up(shared, &group, balancer).await?));
    }
    if !servers.is_empty() {
        lines.insert(0, await_serving(shared, &group, &servers).await?);
    }
    let view = view_of(shared, &group).await?;
    if !view.settings.persist.is_empty() {
        warn_of_lost_data(shared, &group).await;
    }
    if view.members == 0 {
        lines.push(format!(
            "{group} has no server yet. To add one: baton server add HOST -g {group}"
        ));
    } else if view.version.is_none() {
        lines.push(format!("next: baton env import -g {group} <FILE, if the service has secrets. Then, in its directory: baton deploy -g {group}"));
    } else if !view.settings.pending.is_empty() || !options.persist.is_empty() {
        lines.push(format!("new vars and paths of persist hold from the next deployment on, or now: baton restart -g {group}"));
    } else if lines.is_empty() {
        lines.push(format!("{group} is defined"));
    }
    let changed = before.as_ref() != Some(&view.settings);
    done(
        shared.output,
        json!({"group": group, "changed": changed, "settings": view.settings}),
        &lines.join("\n"),
    );
    Ok(Exit::Done)
}

/// Lets the node beside a balancer give the group to it, and returns what that node says.
async fn set_up(shared: &Shared, group: &GroupName, server: &NodeName) -> Result<String, Failed> {
    let (began, mut heard) = (Instant::now(), Instant::now());
    let failed = |why| {
        Failed::error(format!(
            "{group} is defined, and its balancer does not have it yet. {server}: {why}"
        ))
    };
    while began.elapsed() < SET_UP_WITHIN {
        match shared.client().set_up_balancer(&group, &server).await {
            Ok(BalancerSetup::Done { words }) => return Ok(words),
            Ok(BalancerSetup::Failed { why }) => return Err(failed(why)),
            Ok(BalancerSetup::Working) => heard = Instant::now(),
            Err(error) if heard.elapsed() >= SILENT_AT_MOST => return Err(failed(error.message)),
            Err(_) => {}
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Err(failed("the setup is still under way; repeat this command".to_owned()))
}
