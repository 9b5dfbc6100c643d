//! Question to the framework of a finished build for its real settings.
//!
//! These depend on the variables of the service, which no build gets. So the question runs without a network, and can write no file
//! that outlasts it: only its answer leaves, with the secrets hidden. So it can also run while root packs the files.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::settings::SettingsView;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_service::adopted::changes::config_here;
use baton_service::directory::persist;
use baton_service::excerpt;
use baton_service::secrets::Secrets;
use baton_spec::service::{ServiceSpec, fill};

use super::command::Shell;
use super::unit::{self, Job};
use crate::checks::django::{self, Place, Settings};

/// Time for the settings to load.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Question that is ready to be asked.
pub(crate) struct Inspection {
    command: tokio::process::Command,
    /// File without a name, from which the command's unit reads the variables.
    _variables: Option<File>,
    secrets: Secrets,
    spec: ServiceSpec,
    group: GroupName,
    settings: SettingsView,
    directory: PathBuf,
    persist: Vec<PathBuf>,
}

impl Inspection {
    /// Returns the question for a finished build, if its framework has one.
    pub(super) async fn of(shell: &Shell<'_>, spec: &ServiceSpec) -> Option<Self> {
        let words = django::question(spec, shell.job.checkout)?;
        prepare(shell, spec, &words).await.inspect_err(|why| tell_unchecked(shell.caller, why)).ok()
    }

    /// Warns of settings that do not fit the group. It refuses nothing, because the service may get further settings on its server.
    pub(crate) async fn run(mut self, caller: &Caller) {
        match unit::output(&mut self.command).await.and_then(|output| self.faults(&output)) {
            Ok(faults) => {
                faults.iter().for_each(|fault| caller.console.warn(&format!("warning: {fault}")))
            }
            // Other frameworks have a `manage.py`, too.
            Err(failed) if failed.message.contains("No module named 'django'") => {}
            Err(failed) => tell_unchecked(caller, &failed),
        }
    }

    fn faults(&self, output: &str) -> Result<Vec<String>, Failed> {
        let Self { secrets, spec, group, settings, directory, persist, .. } = self;
        let Some(found) = Settings::in_output(output) else {
            let output = secrets.hide(output);
            let last = excerpt::of(output.lines().map(str::to_owned), 1).pop();
            return Err(Failed::refused(format!(
                "without a network and with read-only files, they fail with: {}",
                baton_base::text::shorten(last.as_deref().unwrap_or("no answer"), 300)
            )));
        };
        let place = Place { group, settings, directory, persist };
        Ok(found.faults(spec, &place).iter().map(|fault| secrets.hide(fault)).collect())
    }
}

fn tell_unchecked(caller: &Caller, why: &Failed) {
    caller.tell(|| format!("the settings of Django are not checked: {}", why.message));
}

async fn prepare(
    shell: &Shell<'_>,
    spec: &ServiceSpec,
    words: &[String],
) -> Result<Inspection, Failed> {
    let (caller, group) = (shell.caller, shell.job.group);
    let own = config_here(&caller.data_dir).and_then(|mut config| config.groups.remove(group));
    let own = own.ok_or_else(|| {
        Failed::refused("this server only builds, and lacks the variables of the service")
    })?;
    let given = &own.unit.environment;
    if !given.command.is_empty() || !given.credentials.is_empty() || !own.takes_group_env {
        return Err(Failed::refused("the service gets them from its unit or from node.toml"));
    }
    let status = caller.client.status().await?;
    let settings =
        &status.group(group).ok_or_else(|| Failed::refused("the group is gone"))?.settings;
    let vars = settings.vars.clone().into_iter().chain(own.vars.clone());
    let port = settings.port.map(|port| ("port".to_owned(), port.to_string()));
    let spec = fill(spec, &port.into_iter().chain(vars).collect_map()).map_err(Failed::refused)?;
    let variables = Some(super::take_file(&caller.client.service_variables(&group).await?)?);
    let job = Job { variables, timeout: ANSWER_TIMEOUT, ..*shell.job };
    let files = Vec::from_iter(job.variables_file().into_iter().chain(given.file.clone()));
    let secrets = Secrets::default();
    secrets.learn(files.clone());
    let mut lines = shell.sealed_settings();
    lines.extend(spec.run.env.iter().map(|(name, value)| {
        format!(
            "Environment={}",
            baton_api::systemctl::quoted(&format!("{name}={value}")).replace("%%", "%")
        )
    }));
    lines.extend(files.iter().map(|file| format!("EnvironmentFile={}", file.display())));
    Ok(Inspection {
        command: unit::question(&job, lines, words),
        _variables: job.variables,
        secrets,
        spec,
        group: group.clone(),
        settings: settings.clone(),
        directory: shell.directory.to_owned(),
        persist: persist::paths(&own.unit),
    })
}
