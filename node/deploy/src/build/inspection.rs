//! Queries the framework of a finished build for its effective settings.
//!
//! The settings depend on the variables of the service, which no build gets. So the query runs
//! without a network, and can write no lasting file. Only its output leaves the sandbox, with the
//! secrets masked. That also lets it run while root packs the files.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::settings::SettingsView;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_service::adopted::changes::local_config;
use baton_service::directory::persist;
use baton_service::excerpt;
use baton_service::secrets::SecretRedactor;
use baton_spec::service::{ServiceSpec, fill};

use super::command::BuildSandbox;
use super::unit::{self, BuildContext};
use crate::checks::django::{self, DjangoSettings, TargetGroup};

/// Time for the settings to load.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// A query that is ready to run.
pub(crate) struct SettingsInspection {
    command: tokio::process::Command,
    /// Unlinked file from which the command's unit reads the variables.
    _variables: Option<File>,
    secrets: SecretRedactor,
    spec: ServiceSpec,
    group: GroupName,
    settings: SettingsView,
    directory: PathBuf,
    persist: Vec<PathBuf>,
}

impl SettingsInspection {
    /// Prepares the query for a finished build. Returns `None` if its framework has none, or if it
    /// cannot run here.
    pub(super) async fn for_build(sandbox: &BuildSandbox<'_>, spec: &ServiceSpec) -> Option<Self> {
        let args = django::query_command(spec, sandbox.job.checkout)?;
        prepare(sandbox, spec, &args)
            .await
            .inspect_err(|error| report_unchecked(sandbox.context, error))
            .ok()
    }

    /// Warns of settings that do not fit the group. It refuses nothing, because the service may get
    /// further settings on its server.
    pub(crate) async fn run(mut self, context: &ClientContext) {
        match unit::output(&mut self.command).await.and_then(|output| self.problems(&output)) {
            Ok(problems) => problems
                .iter()
                .for_each(|problem| context.console.warn(&format!("warning: {problem}"))),
            // Other frameworks have a `manage.py`, too.
            Err(error) if error.message.contains("No module named 'django'") => {}
            Err(error) => report_unchecked(context, &error),
        }
    }

    fn problems(&self, output: &str) -> Result<Vec<String>, CommandError> {
        let Self { secrets, spec, group, settings, directory, persist, .. } = self;
        let Some(django_settings) = DjangoSettings::from_output(output) else {
            let output = secrets.redact(output);
            let last_line = excerpt::extract(output.lines().map(str::to_owned), 1).pop();
            return Err(CommandError::refused(format!(
                "without a network and with read-only files, they fail with: {}",
                baton_base::text::shorten(last_line.as_deref().unwrap_or("no answer"), 300)
            )));
        };
        let target_group = TargetGroup { group, settings, directory, persist };
        Ok(django_settings
            .problems(spec, &target_group)
            .iter()
            .map(|problem| secrets.redact(problem))
            .collect())
    }
}

fn report_unchecked(context: &ClientContext, error: &CommandError) {
    context.print_progress(|| format!("the settings of Django are not checked: {}", error.message));
}

async fn prepare(
    sandbox: &BuildSandbox<'_>,
    spec: &ServiceSpec,
    args: &[String],
) -> Result<SettingsInspection, CommandError> {
    let (context, group) = (sandbox.context, sandbox.job.group);
    let local_group =
        local_config(&context.data_dir).and_then(|mut config| config.groups.remove(group));
    let group_config = local_group.ok_or_else(|| {
        CommandError::refused("this server only builds, and lacks the variables of the service")
    })?;
    let unit_environment = &group_config.unit.environment;
    if !unit_environment.command.is_empty()
        || !unit_environment.credentials.is_empty()
        || !group_config.takes_group_env
    {
        return Err(CommandError::refused("the service gets them from its unit or from node.toml"));
    }
    let status = context.client.status().await?;
    let settings =
        &status.group(group).ok_or_else(|| CommandError::refused("the group is gone"))?.settings;
    let vars = settings.vars.clone().into_iter().chain(group_config.vars.clone());
    let port = settings.port.map(|port| ("port".to_owned(), port.to_string()));
    let spec =
        fill(spec, &port.into_iter().chain(vars).collect_map()).map_err(CommandError::refused)?;
    let variables = Some(super::open_and_unlink(&context.client.service_variables(&group).await?)?);
    let job = BuildContext { variables, timeout: QUERY_TIMEOUT, ..*sandbox.job };
    let env_files =
        Vec::from_iter(job.variables_file().into_iter().chain(unit_environment.file.clone()));
    let secrets = SecretRedactor::default();
    secrets.add_files(env_files.clone());
    let mut unit_settings = sandbox.read_only_settings();
    unit_settings.extend(spec.run.env.iter().map(|(name, value)| {
        format!(
            "Environment={}",
            baton_api::systemctl::quote_argument(&format!("{name}={value}")).replace("%%", "%")
        )
    }));
    unit_settings
        .extend(env_files.iter().map(|file| format!("EnvironmentFile={}", file.display())));
    Ok(SettingsInspection {
        command: unit::query_command(&job, unit_settings, args),
        _variables: job.variables,
        secrets,
        spec,
        group: group.clone(),
        settings: settings.clone(),
        directory: sandbox.directory.to_owned(),
        persist: persist::paths(&group_config.unit),
    })
}
