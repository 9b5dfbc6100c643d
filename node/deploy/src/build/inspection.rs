//! Queries the framework of a finished build for its effective settings.
//!
//! The settings depend on the variables of the service, which no build gets. So the query runs
//! without a network, and can write no lasting file. Only its output leaves the sandbox, with the
//! secrets masked.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::settings::SettingsView;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Version};
use baton_service::adopted::changes::local_config;
use baton_service::directory::persist;
use baton_service::excerpt;
use baton_service::secrets::SecretRedactor;
use baton_spec::service::{ServiceFile, ServiceSpec, fill};

use super::command::BuildSandbox;
use super::unit::{self, BuildContext};
use crate::checks::django::{self, DjangoSettings, TargetGroup};

/// Time for the settings to load.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Exceptions of Python that do not depend on the server's network or files.
const IMPORT_ERRORS: [&str; 4] =
    ["ModuleNotFoundError", "ImportError", "SyntaxError", "IndentationError"];

const QUOTED_LINES: usize = 3;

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
    /// Whether the group has never had a release. Only then is a failure here taken as final.
    is_first: bool,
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

    /// Like [`Self::for_build`], for the files of a release that is not built again.
    pub(super) async fn for_earlier_build(
        context: &ClientContext,
        group: &GroupName,
        file: &ServiceFile,
        (checkout, version): (&Path, &Version),
    ) -> Option<Self> {
        let spec =
            file.spec.as_ref().filter(|spec| django::query_command(spec, checkout).is_some())?;
        let directory = context.client.build_directory(&group).await.ok()?;
        let job = BuildContext {
            group,
            checkout,
            version,
            commit: None,
            variables: None,
            timeout: QUERY_TIMEOUT,
            is_clean: false,
            may_use_logins: false,
        };
        Self::for_build(&BuildSandbox::for_reading(context, &job, &directory), spec).await
    }

    /// Returns the settings that do not fit the group, and an application that cannot be imported.
    pub(crate) async fn run(mut self, context: &ClientContext) -> Vec<Problem> {
        let output = match unit::output(&mut self.command).await {
            Ok(output) => output,
            Err(error) => {
                report_unchecked(context, &error);
                return Vec::new();
            }
        };
        let last_lines =
            excerpt::extract(self.secrets.redact(&output).lines().map(str::to_owned), QUOTED_LINES);
        let last_line = last_lines.last().map_or("no answer", String::as_str);
        match DjangoSettings::from_output(&output) {
            Some(settings) => return self.problems(&settings),
            // Other frameworks have a `manage.py`, too.
            None if last_line.contains("No module named 'django'") => {}
            None if self.is_first && IMPORT_ERRORS.iter().any(|it| last_line.starts_with(it)) => {
                return vec![ProblemKind::Source.blocker(format!(
                    "Django cannot import the application, so nothing was packed:\n  {}\nCorrect that, or the module in the command under [run]",
                    last_lines.join("\n  ")
                ))];
            }
            None => {
                let reason = baton_base::text::shorten(last_line, 300);
                let reason =
                    format!("without a network and with read-only files, they fail with: {reason}");
                report_unchecked(context, &CommandError::refused(reason));
            }
        }
        Vec::new()
    }

    fn problems(&self, django_settings: &DjangoSettings) -> Vec<Problem> {
        let Self { secrets, spec, group, settings, directory, persist, .. } = self;
        let problems =
            django_settings.problems(spec, &TargetGroup { group, settings, directory, persist });
        // A path may be part of a secret, and a fix repeats it.
        let redact = |mut problem: Problem| {
            problem.fixes.retain(|fix| secrets.redact(&fix.to_string()) == fix.to_string());
            Problem { problem: secrets.redact(&problem.problem), ..problem }
        };
        problems.into_iter().map(redact).collect()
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
    let view = status.group(group).ok_or_else(|| CommandError::refused("the group is gone"))?;
    let settings = &view.settings;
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
    // Loading the routes takes time, and an admin who has read the warning once has decided.
    let is_first = view.version.is_none();
    let args =
        [args, &Vec::from_iter(is_first.then(|| django::ROUTES_ARGUMENT.to_owned()))].concat();
    Ok(SettingsInspection {
        command: unit::query_command(&job, unit_settings, &args),
        _variables: job.variables,
        secrets,
        spec,
        group: group.clone(),
        settings: settings.clone(),
        directory: sandbox.directory.to_owned(),
        persist: persist::paths(&group_config.unit),
        is_first,
    })
}
