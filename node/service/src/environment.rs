//! Reproduces the environment of a service, so that an admin can run commands in it.

use super::container::VolumeUser;
use super::launch::{Launch, Launcher, state_dir};
use super::supervisor::blocking;
use super::systemd::environment::RUN_PREFIX;
use super::tasks::TaskRunner;
use baton_base::collect::CollectTree as _;
use baton_files::file::replace_private;

pub use baton_api::environment::ServiceEnvironment;

/// File with the environment variables of such a command. It is separate from the service's file,
/// which may already hold other variables for the next start.
pub(super) const RUN_VARIABLES_FILE: &str = "run-variables";

/// Returns the environment of the service that `launcher` starts.
pub async fn environment(
    launcher: &Launcher,
    runner: TaskRunner,
) -> Result<ServiceEnvironment, String> {
    let current_release =
        launcher.store.current(launcher.group.as_str()).map_err(|it| it.to_string())?;
    let launch = current_release.map(|release| launcher.load(release)).transpose()?;
    match runner {
        TaskRunner::Unit(mut unit) => {
            // The name is unique, because two commands must not share the file that secrets are
            // written to.
            let name = format!("{RUN_PREFIX}{}.service", baton_host::clock::wall_ms());
            if let Some(launch @ Launch { container: Some(service), .. }) = &launch {
                launch.load_image().await?;
                let unmigrated_paths =
                    launcher.provision_volumes(launch, VolumeUser::Auxiliary).await?;
                return unit.container_environment(
                    &name,
                    launch,
                    &service.without_volumes(&unmigrated_paths),
                    RUN_VARIABLES_FILE,
                );
            }
            if let Some(launch) =
                launch.clone().filter(|_| launcher.config.former_directory.is_some())
            {
                // The paths that the mesh has added since the last start do not exist yet.
                let (launcher, persist_paths) =
                    (launcher.clone(), launcher.config.unit.persist.clone());
                blocking(move || {
                    match persist_paths.iter().all(|it| launcher.directory().has_persisted(it)) {
                        true => Ok(()),
                        false => launcher
                            .validate_and_claim(&launch)
                            .and_then(|()| launcher.provision(&launch)),
                    }
                })
                .await?;
            }
            let settings =
                unit.service_settings_lines(&name, launch.as_ref(), RUN_VARIABLES_FILE).await?;
            Ok(ServiceEnvironment::Systemd { unit: name, settings: setting_lines(&settings) })
        }
        TaskRunner::Shim(_, run_dir) => {
            let launch = launch.ok_or("no release is installed on this server yet")?;
            let secrets = launcher.group_variables(&launch.revision).collect_map();
            let variables = launch
                .spec
                .run
                .env
                .clone()
                .into_iter()
                .filter(|(name, _)| !secrets.contains_key(name));
            let file = state_dir(&run_dir, &launcher.instance()).join(RUN_VARIABLES_FILE);
            let secrets_file = (!secrets.is_empty()).then_some(file);
            if let Some(file) = &secrets_file {
                let text = serde_json::to_string(&secrets).map_err(|it| it.to_string())?;
                replace_private(file, &text)
                    .map_err(|error| format!("{}: {error}", file.display()))?;
            }
            Ok(ServiceEnvironment::Shim {
                directory: launch.tree.clone(),
                variables: variables.collect_map(),
                secrets_file,
            })
        }
    }
}

/// Splits unit file text into one setting per line. Unescapes `%%`, which stands for `%` only in
/// unit files.
pub fn setting_lines(text: &str) -> Vec<String> {
    text.replace("%%", "%")
        .lines()
        .filter(|line| !line.starts_with('['))
        .map(str::to_owned)
        .collect()
}
