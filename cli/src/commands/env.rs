//! `baton env`: sets, imports and lists the environment variables and secrets of a group.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::settings::{SettingsRequest, VariableView};
use baton_api::shell::suggest;
use baton_api::view::format_local_time;
use baton_backup::archive::MeshArchive;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::limits::VARIABLE_BYTES_MAX;
use baton_base::secret::Secret;
use baton_files::{access, text_file};
use baton_mesh::trust::recovery;
use baton_rollout::settings::edit::check_size;
use baton_rollout::settings::revision::check_name;
use baton_rollout::settings::state::VariableScope;
use baton_service::env_files::dotenv::ParsedVariables;
use baton_source::project::is_public_variable;
use clap::builder::{BoolishValueParser, TypedValueParser as _};

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::node_config::load_config;
use crate::options::root_calls::root_calls;
use crate::options::value::read_stdin_line;
use crate::provision::settings::{SettingsRolloutOptions, fetch_group};
use crate::terminal::output::{eprint_line, show, table, yes_or_no};
use crate::terminal::prompt::prompt_secret;

const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Further warnings about an imported file are only counted.
const WARNINGS_MAX: usize = 20;

/// Subcommands of `baton env`.
#[derive(Debug, clap::Subcommand)]
pub enum EnvSubcommand {
    /// Set a variable on all servers of a group, and restart them in turn.
    ///
    /// Asks for the value, or reads it from standard input. A single line loses its line break, and anything else arrives byte for byte. If the service fails with it, the old value returns.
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
        options: SetOptions,
    },
    /// Remove variables, and restart the servers in turn.
    Unset {
        /// Names of the variables.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        group: GroupOption,
        #[command(flatten)]
        activation: SettingsRolloutOptions,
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
        options: SetOptions,
    },
    /// Bring back the values from before the last change of variables or vars, and restart the servers in turn.
    ///
    /// If changes still wait for a deployment, drops those instead. Variables for builds only stay as they are. In a new group, restores the variables of the removed group of that name.
    ///
    /// Example:  baton env undo -g web
    Undo {
        #[command(flatten)]
        group: GroupOption,
        #[command(flatten)]
        activation: SettingsRolloutOptions,
    },
    /// List the names of the variables. No command shows their values.
    List {
        #[command(flatten)]
        group: GroupOption,
    },
}

/// Options of the commands that set values.
#[derive(Debug, clap::Args)]
pub struct SetOptions {
    #[command(flatten)]
    group: GroupOption,
    /// Give these variables to builds, too. With `--build=only`, the service does not get them, and `--build=false` takes them from builds.
    /// `--build=public` gives builds only numbers, switches, web addresses without a secret, and names such as NEXT_PUBLIC_*.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = parse_scope)]
    build: Option<BuildAccess>,
    /// Only name the values that differ. A server that cannot read the current ones names all.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    activation: SettingsRolloutOptions,
}

/// Value of `--build`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BuildAccess {
    All(VariableScope),
    /// Builds get the values that are no secrets.
    Public,
}

fn parse_scope(text: &str) -> Result<BuildAccess, String> {
    let switch =
        BoolishValueParser::new().parse_ref(&clap::Command::default(), None, text.as_ref());
    match (text.trim().to_ascii_lowercase().as_str(), switch) {
        ("public", _) => Ok(BuildAccess::Public),
        ("only", _) => Ok(BuildAccess::All(VariableScope::Builds)),
        (_, Ok(true)) => Ok(BuildAccess::All(VariableScope::Both)),
        (_, Ok(false)) => Ok(BuildAccess::All(VariableScope::Service)),
        (_, Err(_)) => Err("write true, false, only or public".to_owned()),
    }
}

impl EnvSubcommand {
    /// Rejects arguments that may be a secret value.
    pub fn check_arguments(&self) -> Result<(), CommandError> {
        match self {
            Self::Set { names, .. } if names.len() > 1 && !std::io::stdin().is_terminal() => {
                check_names(names)?;
                Err(CommandError::refused(format!(
                    "standard input is the value of one name, and no argument is a value. For several variables: {}",
                    suggest(Fix::import_variables())
                )))
            }
            Self::Set { names, .. } | Self::Unset { names, .. } => check_names(names),
            Self::Import { .. } | Self::Undo { .. } | Self::List { .. } => Ok(()),
        }
    }
}

impl SetOptions {
    async fn set(
        &self,
        globals: &GlobalOptions,
        group: &GroupName,
        values: BTreeMap<String, String>,
    ) -> CommandResult {
        let request = self.request(values, None)?;
        if !request.for_builds.is_empty() {
            let names = Vec::from_iter(request.for_builds.iter().map(String::as_str)).join(", ");
            globals.print_progress(|| format!("for builds, too: {names}"));
        }
        let exit = self.activation.change(globals, group, request.clone()).await?;
        let group_variables = globals.client().variables(&group).await.unwrap_or_default();
        let build_variables = group_variables
            .iter()
            .filter(|variable| variable.build && request.variables.contains_key(&variable.name));
        let build_variable_names =
            Vec::from_iter(build_variables.map(|it| it.name.as_str())).join(", ");
        if !build_variable_names.is_empty()
            && !self.dry_run
            && fetch_group(globals, group).await.is_ok_and(|it| it.version.is_some())
        {
            globals.print_progress(|| format!(
                "the release in service keeps what its build has made of {build_variable_names}. To build it anew: {}",
                suggest(Fix::deploy_project(group))
            ));
        }
        Ok(exit)
    }

    /// `scope` applies unless `--build` names another.
    fn request(
        &self,
        values: BTreeMap<String, String>,
        scope: Option<VariableScope>,
    ) -> Result<SettingsRequest, CommandError> {
        let scope = match self.build {
            Some(BuildAccess::All(scope)) => Some(scope),
            // A value that was public may have become a secret.
            Some(BuildAccess::Public) => Some(VariableScope::Service),
            None => scope,
        };
        let for_builds = (values.iter())
            .filter(|(name, value)| {
                self.build == Some(BuildAccess::Public) && is_public_variable(name, value)
            })
            .map(|(name, _)| name.clone())
            .collect_set();
        let variables =
            values.into_iter().map(|(name, value)| (name, Some(Secret(value)))).collect_map();
        // The daemon also checks the size, but it would not read a request of several megabytes far
        // enough to do so.
        check_size(&BTreeMap::new(), &variables)
            .map_err(|reason| CommandError::refused(format!("{reason}. Nothing was changed")))?;
        let (build, build_only) =
            (scope.map(|it| it != VariableScope::Service), scope == Some(VariableScope::Builds));
        Ok(SettingsRequest {
            variables,
            build,
            build_only,
            for_builds,
            dry_run: self.dry_run,
            ..Default::default()
        })
    }

    /// Sets the variables of an archive, each with the scope (service, builds or both) that it had
    /// in the old mesh. Only the last request starts a rollout.
    async fn restore(
        &self,
        globals: &GlobalOptions,
        group: &GroupName,
        mut values_by_scope: BTreeMap<VariableScope, BTreeMap<String, String>>,
    ) -> CommandResult {
        let (last_scope, last_values) = values_by_scope
            .pop_last()
            .ok_or_else(|| CommandError::refused("there is no variable to import"))?;
        for (scope, values) in values_by_scope {
            self.activation
                .deferred()
                .change(globals, group, self.request(values, Some(scope))?)
                .await?;
        }
        self.activation.change(globals, group, self.request(last_values, Some(last_scope))?).await
    }
}

pub async fn run(globals: &GlobalOptions, command: EnvSubcommand) -> CommandResult {
    let client = globals.client();
    match command {
        EnvSubcommand::Set { names, options } => {
            let group = options.group.clone().resolve_strict(&client).await?;
            options.set(globals, &group, read_values(names)?).await
        }
        EnvSubcommand::Unset { names, group, activation } => {
            let group = group.resolve_strict(&client).await?;
            let group_variables = client.variables(&group).await?;
            for name in
                names.iter().filter(|name| !group_variables.iter().any(|it| it.name == **name))
            {
                eprint_line(&format!("warning: {group} has no variable {name}"));
            }
            let variables = names.into_iter().map(|name| (name, None)).collect_map();
            activation
                .change(globals, &group, SettingsRequest { variables, ..Default::default() })
                .await
        }
        EnvSubcommand::Undo { group, activation } => {
            let request = SettingsRequest { undo: true, ..Default::default() };
            activation.change(globals, &group.resolve_strict(&client).await?, request).await
        }
        EnvSubcommand::Import { file, env_file, archive, options } => {
            // The file is that of one server.
            globals
                .laptop
                .iter()
                .filter(|_| env_file)
                .try_for_each(|it| it.connect_explicit().map(drop))?;
            let group = options.group.clone().resolve_strict(&client).await?;
            if let Some(archive) = archive {
                let values_by_scope =
                    read_archive(&archive, &group, &client.variables(&group).await?)?;
                return options.restore(globals, &group, values_by_scope).await;
            }
            let ParsedVariables { values, warnings } = if env_file {
                env_file_variables(globals, group.clone()).await?
            } else {
                read_dotenv(file.as_deref())?
            };
            warnings
                .iter()
                .take(WARNINGS_MAX)
                .for_each(|it| eprint_line(&format!("warning: {it}")));
            if warnings.len() > WARNINGS_MAX {
                eprint_line(&format!(
                    "warning: {} more lines have a warning",
                    warnings.len() - WARNINGS_MAX
                ));
            }
            if values.is_empty() {
                return Err(CommandError::refused("there is no variable to import"));
            }
            let exit = options.set(globals, &group, values).await?;
            if env_file && !options.dry_run && exit == Exit::Done {
                globals.print_progress(|| "next, on each server: remove env_file from node.toml, as it overrides these values, then: systemctl reload baton".to_owned());
            }
            Ok(exit)
        }
        EnvSubcommand::List { group } => {
            let group = group.resolve(&client).await?;
            let (variables, effects) =
                tokio::join!(client.variables(&group), client.effects(&group));
            show(globals.output, &variables?, |variables| variables_table(&group, variables));
            let overriding_names = effects.unwrap_or_default().overriding;
            if let Some(text) = baton_api::text::override_warning(group.as_str(), &overriding_names)
            {
                eprint_line(&format!("warning: {text}"));
            }
            Ok(Exit::Done)
        }
    }
}

fn check_names(names: &[String]) -> Result<(), CommandError> {
    if names.iter().any(|it| it.contains('=')) {
        return Err(CommandError::refused(
            "other users can see the arguments of a command, so give only the name, and the value at the prompt or on standard input",
        ));
    }
    names.iter().try_for_each(|it| check_name(it)).map_err(CommandError::refused)
}

/// Prompts for each value at a terminal. Without a terminal, reads the value of the single name
/// from standard input.
fn read_values(names: Vec<String>) -> Result<BTreeMap<String, String>, CommandError> {
    let [name] = match <[String; 1]>::try_from(names.clone()) {
        Ok(single_name) if !std::io::stdin().is_terminal() => single_name,
        _ => {
            return names
                .into_iter()
                .map(|name| Ok((name.clone(), prompt_for_value(&name)?)))
                .collect();
        }
    };
    let mut bytes = Vec::new();
    std::io::stdin()
        .take(VARIABLE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(CommandError::error)?;
    if bytes.len() > VARIABLE_BYTES_MAX {
        return Err(CommandError::refused(format!(
            "the value of {name} has more than {} KiB",
            VARIABLE_BYTES_MAX / 1024
        )));
    }
    let value = String::from_utf8(bytes).map_err(|_| {
        CommandError::refused(format!(
            "the value of {name} is not text in UTF-8: encode it, for example with base64"
        ))
    })?;
    // `echo` and editors end a line, and a password with that line break would be a wrong one.
    let value = match Vec::from_iter(value.lines().take(2))[..] {
        [line] => line.to_owned(),
        _ => value,
    };
    // Empty input may come from a failed command earlier in the pipeline, which must not erase a
    // secret.
    if value.is_empty() {
        return Err(CommandError::refused(format!(
            "standard input is empty. For an empty value: echo {name}= | baton env import"
        )));
    }
    Ok([(name, value)].into())
}

fn prompt_for_value(name: &str) -> Result<String, CommandError> {
    let value = prompt_secret(&format!("Value of {name}"))?;
    if value.contains('\n') {
        eprint_line(&format!("read {} lines", value.lines().count()));
    }
    Ok(value)
}

fn read_dotenv(file: Option<&Path>) -> Result<ParsedVariables, CommandError> {
    let (name, text) = match file.filter(|it| *it != Path::new("-")) {
        Some(file) => (file.display().to_string(), text_file::read(file, FILE_BYTES_MAX)),
        None if std::io::stdin().is_terminal() => {
            return Err(CommandError::refused("name a file, or give it on standard input"));
        }
        None => {
            ("standard input".to_owned(), text_file::read_from(std::io::stdin(), FILE_BYTES_MAX))
        }
    };
    let parsed = text.map_err(|it| it.to_string()).and_then(|it| ParsedVariables::from_dotenv(&it));
    parsed.map_err(|reason| CommandError::refused(format!("{name}: {reason}. Nothing was changed")))
}

root_calls! {
    fn env_file_variables(globals, group: GroupName) -> ParsedVariables {
        read_env_file(globals, &group)
    }
}

/// Reads the `env_file` that this server's `node.toml` names for a group.
fn read_env_file(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<ParsedVariables, CommandError> {
    let config =
        load_config(globals, std::env::var_os("BATON_CONFIG").map(PathBuf::from), |_| None)?;
    let env_file_entry = config.groups.get(group).and_then(|group_config| {
        Some((group_config.unit.environment.file.as_ref()?, group_config.container.is_some()))
    });
    let (file, is_container) = env_file_entry.ok_or_else(|| {
        CommandError::refused(format!("node.toml of this server has no env_file for {group}"))
    })?;
    let parse =
        if is_container { ParsedVariables::from_engine } else { ParsedVariables::from_systemd };
    let parsed = text_file::read(file, FILE_BYTES_MAX)
        .map_err(|it| it.to_string())
        .and_then(|it| parse(&it));
    parsed.map_err(|reason| {
        CommandError::refused(format!("{}: {reason}. Nothing was changed", file.display()))
    })
}

/// Decrypts the variables of `group` in an archive, and groups them by scope. Includes the changes
/// that were waiting for a deployment.
fn read_archive(
    file: &Path,
    group: &GroupName,
    current_variables: &[VariableView],
) -> Result<BTreeMap<VariableScope, BTreeMap<String, String>>, CommandError> {
    let scratch =
        access::temporary_directory("/var/tmp", "baton-import-").map_err(CommandError::error)?;
    let MeshArchive { cluster, mesh, .. } =
        MeshArchive::open(file, scratch.path()).map_err(CommandError::refused)?;
    let settings = cluster.groups().get(group).map(|archived| &archived.settings);
    let removed =
        cluster.removed_variables(group).filter(|_| !settings.is_some_and(|it| it.has_variables()));
    let (vault, settings) = cluster
        .vault(group)
        .zip(removed.or(settings))
        .ok_or_else(|| CommandError::refused(format!("the archive has no group {group}")))?;
    let text = match std::io::stdin().is_terminal() {
        true => prompt_secret("Recovery key of the mesh that was exported")?,
        false => read_stdin_line().map_err(CommandError::error)?,
    };
    let root_key = recovery::from_text(&text).map_err(CommandError::refused)?;
    if root_key.public() != mesh.0 {
        return Err(CommandError::refused(
            "this is not the recovery key of the mesh that was exported",
        ));
    }
    let newest_with_build_only = settings.newest_with_build_only();
    let (mut values, mut values_by_scope) = (
        vault.open(settings.keys(), &newest_with_build_only, &[&root_key]),
        BTreeMap::<_, BTreeMap<_, _>>::new(),
    );
    for name in newest_with_build_only.variables.keys() {
        match values.remove(name).zip(settings.variable_scope(name)) {
            Some((value, scope)) => {
                _ = values_by_scope.entry(scope).or_default().insert(name.clone(), value.0)
            }
            None if current_variables.iter().any(|variable| variable.name == *name) => {}
            None => {
                return Err(CommandError::refused(format!(
                    "{name} is damaged in the archive, so nothing was changed. Set it first, and then repeat this command: {}",
                    suggest(Fix::set_variable(name).option("-g", group).flag("--no-restart"))
                )));
            }
        }
    }
    let (current_revision, newest_revision) =
        (settings.revision(settings.in_force), settings.revision(settings.newest));
    for name in current_revision.differences(&newest_revision) {
        eprint_line(&match current_revision.vars.get(&name) == newest_revision.vars.get(&name) {
            true => format!(
                "warning: a change of {name} was waiting for a deployment, and is taken now"
            ),
            false => format!(
                "warning: a change of the var {name} was waiting for a deployment, and is not taken: {}",
                suggest(Fix::set_group(group).option("--var", format!("{name}=…")))
            ),
        });
    }
    Ok(values_by_scope)
}

fn variables_table(group: &GroupName, variables: &[VariableView]) -> String {
    if variables.is_empty() {
        return format!(
            "{group} has no variables. To set one: {}",
            suggest(Fix::set_variable("NAME").option("-g", group))
        );
    }
    let row = |variable: &VariableView| {
        let builds =
            if variable.build_only { "only".to_owned() } else { yes_or_no(variable.build) };
        vec![
            variable.name.clone(),
            format_local_time(variable.set_at),
            builds,
            yes_or_no(variable.applied),
        ]
    };
    table(&["NAME", "SET AT", "BUILDS", "APPLIED"], &Vec::from_iter(variables.iter().map(row)))
}
