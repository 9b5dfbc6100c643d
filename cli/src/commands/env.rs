//! `baton env`: the variables and secrets of a group.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use baton_node::api::settings::{SettingsRequest, VariableView};
use baton_node::api::view::local_time;
use baton_node::exit::{Exit, Failed, Outcome};
use baton_node::host::saved;
use baton_node::service::variables::dotenv::Variables;
use baton_node::succession::archive::Archive;
use baton_protocol::fleet::settings::keys::Secret;
use baton_protocol::fleet::settings::revision::check_name;
use baton_protocol::id::GroupName;
use baton_protocol::limits::VARIABLE_BYTES_MAX;
use baton_protocol::trust::recovery;
use clap::builder::BoolishValueParser;

use crate::context::Shared;
use crate::group_option::GroupOption;
use crate::laptop::relay::{self, Feed, Relay};
use crate::laptop::{Laptop, transfer};
use crate::node_config::load_config;
use crate::output::{show, table, tell_line, yes};
use crate::settings::Activation;
use crate::value::first_line_of_input;

/// Largest file to import, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Subcommands of `baton env`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Set a variable on all servers of a group, and restart them in turn.
    ///
    /// Asks for the value, or reads it from standard input, byte for byte. If the service fails with it, the old value returns.
    /// Only the servers of the group and the recovery key can read it.
    ///
    ///   baton env set STRIPE_KEY -g web
    ///
    ///   baton env set TLS_KEY -g web <key.pem
    Set {
        /// Name of the variable. At a terminal, there may be several.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        options: NewValues,
    },
    /// Remove variables, and restart the servers in turn.
    Unset {
        /// Names of the variables.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        group: GroupOption,
        #[command(flatten)]
        activation: Activation,
    },
    /// Set all variables of a file with lines NAME=value, in one rollout. Other variables stay.
    ///
    /// Example:  baton env import -g web <.env.production
    Import {
        /// File in the dotenv form [default: standard input].
        file: Option<PathBuf>,
        /// Take the env_file that node.toml names on this server, as the service gets it.
        #[arg(long, conflicts_with_all = ["file", "archive"])]
        env_file: bool,
        /// Take the variables in an archive of `baton export`. Asks for the recovery key of the mesh that was exported.
        #[arg(long, value_name = "FILE", conflicts_with = "file")]
        archive: Option<PathBuf>,
        #[command(flatten)]
        options: NewValues,
    },
    /// List the names of the variables. No command shows their values.
    List {
        #[command(flatten)]
        group: GroupOption,
    },
}

/// Options of the commands that set values.
#[derive(Debug, clap::Args)]
pub struct NewValues {
    #[command(flatten)]
    group: GroupOption,
    /// Give these variables to builds, too; `--build=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
    build: Option<bool>,
    /// Only name the values that differ. A server that cannot read the present ones names all.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    activation: Activation,
}

impl NewValues {
    async fn set(
        &self,
        shared: &Shared,
        group: &GroupName,
        values: BTreeMap<String, String>,
    ) -> Outcome {
        let variables =
            values.into_iter().map(|(name, value)| (name, Some(Secret(value)))).collect();
        self.activation
            .change(
                shared,
                group,
                SettingsRequest {
                    variables,
                    build: self.build,
                    dry_run: self.dry_run,
                    ..Default::default()
                },
            )
            .await
    }
}

/// Changes or lists variables.
pub async fn run(shared: &Shared, command: Command) -> Outcome {
    let client = shared.client();
    match command {
        Command::Set { names, options } => {
            check_names(&names)?;
            let group = options.group.clone().resolve(&client).await?;
            options.set(shared, &group, ask_for(names)?).await
        }
        Command::Unset { names, group, activation } => {
            check_names(&names)?;
            let group = group.resolve(&client).await?;
            let known = client.variables(&group).await?;
            for name in names.iter().filter(|name| !known.iter().any(|it| it.name == **name)) {
                tell_line(&format!("warning: {group} has no variable {name}"));
            }
            let variables = names.into_iter().map(|name| (name, None)).collect();
            activation
                .change(shared, &group, SettingsRequest { variables, ..Default::default() })
                .await
        }
        Command::Import { file, env_file, archive, options } => {
            if let Some(laptop) = &shared.laptop {
                return import_from_laptop(
                    shared,
                    laptop,
                    file.as_deref(),
                    archive.as_deref(),
                    env_file,
                )
                .await;
            }
            let group = options.group.clone().resolve(&client).await?;
            let Variables { values, warnings } = match archive {
                Some(archive) => from_archive(
                    shared,
                    transfer::uploaded()?.as_ref().map_or(&archive, |it| &it.path),
                    &group,
                )?,
                None if env_file => from_env_file(shared, &group)?,
                None => from_dotenv(file.as_deref())?,
            };
            warnings.iter().for_each(|it| tell_line(&format!("warning: {it}")));
            if values.is_empty() {
                return Err(Failed::refused("there is no variable to import"));
            }
            let exit = options.set(shared, &group, values).await?;
            if env_file && !options.dry_run && exit == Exit::Done {
                shared.tell(|| "next, on each server: remove env_file from node.toml, as it overrides these values, then: systemctl reload baton".to_owned());
            }
            Ok(exit)
        }
        Command::List { group } => {
            let group = group.resolve(&client).await?;
            show(shared.output, &client.variables(&group).await?, |it| in_rows(&group, it));
            Ok(Exit::Done)
        }
    }
}

/// Lets a server import. A file with values goes there as standard input, so that no disk gets it.
async fn import_from_laptop(
    shared: &Shared,
    laptop: &Laptop,
    file: Option<&Path>,
    archive: Option<&Path>,
    env_file: bool,
) -> Outcome {
    let input = match file.filter(|it| *it != Path::new("-")) {
        Some(file) => Feed::File(File::open(file).map_err(|error| {
            Failed::refused(format!("{}: {error}. Nothing was changed", file.display()))
        })?),
        None => Feed::Secret,
    };
    let server = if env_file { laptop.enter_named()? } else { laptop.enter()? };
    let relay = match archive {
        Some(archive) => transfer::upload(shared, &server, transfer::named_file(archive)?)?,
        None => Relay::typed()?,
    };
    relay.with_input(input).run(&server).await
}

fn check_names(names: &[String]) -> Result<(), Failed> {
    if names.iter().any(|it| it.contains('=')) {
        return Err(Failed::refused(
            "other users can see the arguments of a command, so give only the name, and the value at the prompt or on standard input",
        ));
    }
    names.iter().try_for_each(|it| check_name(it)).map_err(Failed::refused)
}

/// Reads the value of each name from the terminal, or that of the only one from standard input.
fn ask_for(names: Vec<String>) -> Result<BTreeMap<String, String>, Failed> {
    if std::io::stdin().is_terminal() {
        return names
            .into_iter()
            .map(|name| Ok((name.clone(), prompt(&format!("Value of {name}"))?)))
            .collect();
    }
    let [name] = <[String; 1]>::try_from(names).map_err(|_| {
        Failed::refused("standard input is the value of one name, and no argument is a value. For several variables: baton env import")
    })?;
    let mut bytes = Vec::new();
    std::io::stdin()
        .take(VARIABLE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(Failed::error)?;
    if bytes.len() > VARIABLE_BYTES_MAX {
        return Err(Failed::refused(format!(
            "the value of {name} has more than {} KiB",
            VARIABLE_BYTES_MAX / 1024
        )));
    }
    let value = String::from_utf8(bytes).map_err(|_| {
        Failed::refused(format!(
            "the value of {name} is not text in UTF-8: encode it, for example with base64"
        ))
    })?;
    // A command that has failed before the pipe looks like this, and must not wipe a secret.
    if value.is_empty() {
        return Err(Failed::refused(format!(
            "standard input is empty. For an empty value: echo {name}= | baton env import"
        )));
    }
    if value.ends_with('\n') && value.lines().count() == 1 {
        tell_line(&format!(
            "warning: the value of {name} ends with a line break, which the service gets, too. Unlike echo, printf %s adds none"
        ));
    }
    Ok([(name, value)].into())
}

/// Asks at the terminal, which does not show the answer.
fn prompt(question: &str) -> Result<String, Failed> {
    let terminal = console::Term::stderr();
    if !terminal.is_term() {
        return Err(Failed::refused(
            "standard error is no terminal, so nothing can be asked: give the value on standard input",
        ));
    }
    terminal
        .write_str(&format!("{question}: "))
        .and_then(|()| terminal.read_secure_line())
        .map_err(Failed::error)
}

fn from_dotenv(file: Option<&Path>) -> Result<Variables, Failed> {
    let (name, text) = match file.filter(|it| *it != Path::new("-")) {
        Some(file) if relay::is_relayed() => {
            (file.display().to_string(), saved::read_from(std::io::stdin(), FILE_BYTES_MAX))
        }
        Some(file) => (file.display().to_string(), saved::read(file, FILE_BYTES_MAX)),
        None if std::io::stdin().is_terminal() => {
            return Err(Failed::refused("name a file, or give it on standard input"));
        }
        None => ("standard input".to_owned(), saved::read_from(std::io::stdin(), FILE_BYTES_MAX)),
    };
    let read = text.map_err(|it| it.to_string()).and_then(|it| Variables::from_dotenv(&it));
    read.map_err(|why| Failed::refused(format!("{name}: {why}. Nothing was changed")))
}

fn from_env_file(shared: &Shared, group: &GroupName) -> Result<Variables, Failed> {
    let config =
        load_config(shared, std::env::var_os("BATON_CONFIG").map(PathBuf::from), |_| None)?;
    let found = config
        .groups
        .get(group)
        .and_then(|it| Some((it.unit.environment.file.as_ref()?, it.container.is_some())));
    let (file, is_for_engine) = found.ok_or_else(|| {
        Failed::refused(format!("node.toml of this server has no env_file for {group}"))
    })?;
    let read = if is_for_engine { Variables::from_engine } else { Variables::from_systemd };
    let read =
        saved::read(file, FILE_BYTES_MAX).map_err(|it| it.to_string()).and_then(|it| read(&it));
    read.map_err(|why| Failed::refused(format!("{}: {why}. Nothing was changed", file.display())))
}

fn from_archive(shared: &Shared, file: &Path, group: &GroupName) -> Result<Variables, Failed> {
    let scratch = tempfile::Builder::new()
        .prefix(".import-")
        .tempdir_in(&shared.data_dir)
        .map_err(Failed::error)?;
    let Archive { fleet, mesh, .. } =
        Archive::open(file, scratch.path()).map_err(Failed::refused)?;
    let found = fleet.vault(group).zip(fleet.groups().get(group));
    let (vault, old) =
        found.ok_or_else(|| Failed::refused(format!("the archive has no group {group}")))?;
    let text = match std::io::stdin().is_terminal() {
        true => prompt("Recovery key of the mesh that was exported")?,
        false => first_line_of_input().map_err(Failed::error)?,
    };
    let root = recovery::from_text(&text).map_err(Failed::refused)?;
    if root.public() != mesh.0 {
        return Err(Failed::refused("this is not the recovery key of the mesh that was exported"));
    }
    let revision = old.settings.revision(old.settings.in_force);
    let values = vault.open(old.settings.keys(), &revision, &[&root]);
    let warnings =
        revision.variables.iter().filter_map(|(name, it)| match values.contains_key(name) {
            false => Some(format!("{name} is damaged in the archive, and is left out")),
            true => it
                .for_builds
                .then(|| format!("builds had {name}, too. For that, set it again with --build")),
        });
    Ok(Variables {
        warnings: warnings.collect(),
        values: values.into_iter().map(|(name, it)| (name, it.0)).collect(),
    })
}

fn in_rows(group: &GroupName, variables: &[VariableView]) -> String {
    if variables.is_empty() {
        return format!("{group} has no variables. To set one: baton env set NAME -g {group}");
    }
    let row = |it: &VariableView| {
        vec![it.name.clone(), local_time(it.set_at), yes(it.build), yes(it.applied)]
    };
    table(&["NAME", "SET AT", "BUILDS", "APPLIED"], &Vec::from_iter(variables.iter().map(row)))
}
