//! Runs a group's PHP-FPM. It has its own unit, so that it gets the group's variables like any
//! other process, and never runs as root.
//!
//! systemd holds the socket, so a restart drops no request: the old process finishes its requests
//! while new ones wait.

use std::time::Duration;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use tokio::time::{Instant, sleep};

use super::UnitSupervisor;
use super::generated::error_at;
use crate::isolation::{HandoverPhase, scratch};
use crate::launch::{Launch, Launcher};
use crate::supervisor::blocking;
use crate::systemd::environment::{self, ExportHandling};
use crate::systemd::{JOB_POLL_INTERVAL, unit_file};
use baton_host::config::UnitConfig;
use baton_host::{site, user};

const VARIABLES_FILE: &str = "php-variables";

/// Sends PHP's errors to the journal, and fills `$_ENV`. These are command-line options, because a
/// pool file would treat `syslog` as a path. PHP deletes old sessions by itself, because Debian's
/// timer does not know the group's directory for them.
const PHP_OPTIONS: &str =
    "-d log_errors=1 -d error_log=syslog -d variables_order=EGPCS -d session.gc_probability=1";

/// systemd allows 90 s each for the stop and the start.
const RESTART_TIMEOUT: Duration = Duration::from_secs(190);

impl Launcher {
    /// Returns the user for the next start of PHP, and the phase that follows that start. If the user
    /// changes, gives it the data and the sessions first. Does blocking I/O.
    fn prepare_php_user(&self, launch: &Launch) -> Result<(String, HandoverPhase), String> {
        if !self.can_hand_over() {
            return Ok((self.user().unwrap_or_default(), HandoverPhase::LaterSwitch));
        }
        let user = user::service_user(self.group.as_str());
        let owner = self.provision_user(&user)?;
        self.isolate_data(launch, HandoverPhase::BeforeRestart)?;
        user::id(site::web_user())
            .and_then(|web_user| scratch::copy_sessions(web_user, &user, owner))
            .map_err(|error| format!("the sessions of PHP: {error}"))?;
        Ok((user, HandoverPhase::AfterRestart))
    }
}

impl UnitSupervisor {
    /// Restarts the group's PHP-FPM for a release, if the group has one. This also clears opcache.
    pub(super) async fn restart_php(&mut self, launch: &Launch) -> Result<(), String> {
        let Some(unit) = self.launcher.config.php_unit() else { return Ok(()) };
        let (launcher, launch_copy) = (self.launcher.clone(), launch.clone());
        let (user, phase) = blocking(move || launcher.prepare_php_user(&launch_copy)).await?;
        self.restart_php_as(&user, &unit, launch).await?;
        let (launcher, launch) = (self.launcher.clone(), launch.clone());
        blocking(move || launcher.isolate_data(&launch, phase)).await
    }

    async fn restart_php_as(
        &mut self,
        user: &str,
        unit: &UnitConfig,
        launch: &Launch,
    ) -> Result<(), String> {
        let has_unit_changed = self.write_php_units(user, unit, launch)?;
        let restart = async {
            if has_unit_changed || self.systemd.needs_reload(&unit.name).await? {
                self.systemd.reload().await?;
            }
            self.systemd.restart(&unit.name).await?;
            let deadline = Instant::now() + RESTART_TIMEOUT;
            while self.systemd.has_job(&unit.name).await? && Instant::now() < deadline {
                sleep(JOB_POLL_INTERVAL).await;
            }
            self.systemd.is_active(&unit.name).await
        };
        match restart.await.map_err(|error| format!("{}: {error}", unit.name))? {
            true => Ok(()),
            false => Err(format!(
                "PHP-FPM has not started: {}",
                suggest(Fix::logs(&self.launcher.group))
            )),
        }
    }

    /// Writes the units and the variables. Returns whether a unit has changed.
    fn write_php_units(
        &self,
        user: &str,
        unit: &UnitConfig,
        launch: &Launch,
    ) -> Result<bool, String> {
        let (group, variables) = (&self.launcher.group, self.dir.join(VARIABLES_FILE));
        let program = site::php_fpm().ok_or_else(|| {
            format!(
                "PHP-FPM is not installed. To install it: {}",
                suggest(Fix::create_group(group).option("--kind", "php"))
            )
        })?;
        unit_file::check_privileges(unit, &launch.spec.run)?;
        self.write_variables(launch, &launch.spec.run, &variables)?;
        let (socket, path) = (format!("{}.socket", unit.stem()), site::php_socket(group));
        let home = self
            .launcher
            .home_of(user)
            .map(|home_dir| format!("Environment=HOME={}\n", home_dir.display()));
        let mut sandbox = self.launcher.sandbox_lines(launch, user);
        if user == user::service_user(group.as_str()) {
            sandbox += &scratch::session_lines(user);
        }
        let lines = format!(
            "User={user}\n\
             NoNewPrivileges=yes\n\
             {sandbox}\
             TemporaryFileSystem={data_dir}:ro\n\
             {home}\
             Environment=FPM_SOCKETS={path}=3\n\
             EnvironmentFile={variables}\n\
             {environment}\
             ExecStart={program} --nodaemonize --fpm-config {pool} {PHP_OPTIONS}\n\
             KillSignal=SIGQUIT\n\
             KillMode=mixed\n",
            data_dir = self.data_dir.display(),
            home = home.unwrap_or_default(),
            path = path.display(),
            variables = variables.display(),
            environment = environment::lines(unit, ExportHandling::Stripped),
            program = program.display(),
            pool = site::pool_file(group).display(),
        );
        let service = unit_file::render_template(
            unit,
            &format!("PHP of {group}"),
            &self.data_dir,
            &socket,
            &lines,
        );
        let socket_text = format!(
            "# Written by baton. To change settings: systemctl edit {socket}\n\
             [Socket]\n\
             ListenStream={}\n\
             SocketUser={}\n\
             SocketMode=0600\n",
            path.display(),
            site::web_user()
        );
        let result = unit_file::write(&socket, &socket_text).and_then(|has_socket_changed| {
            Ok(unit_file::install(unit, &service)? || has_socket_changed)
        });
        result.map_err(error_at(&unit_file::path(unit)))
    }
}
