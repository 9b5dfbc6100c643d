//! Runs a build command in a systemd sandbox, as a dedicated user that sees only the public files
//! of the server.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_base::path::SafePath;
use baton_spec::runtime::RuntimeTool;

use super::runtime;
use super::unit::{self, BuildContext};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::wall_clock::unix_time;
use baton_files::access::FileAccess;
use baton_files::runnable::SERVICE_FILE;
use baton_host::{build_caches, user};
use baton_service::directory::GroupDirectory;

/// Directory of the files that stay for the next build, below `/var/cache`.
const CACHE_DIRECTORY: &str = "baton";

/// Wraps each step. systemd counts termination by SIGTERM as a success, and the trap turns it into
/// a failure.
const SCRIPT: &str = r#"exec 2>&1; trap 'exit 143' TERM; "$@" || exit"#;

/// Actions of `find` at the end of the last step, for each link with an absolute path.
///
/// A release has no links to files outside of it. A virtual environment has one to the system's
/// Python, so such links become copies. The build's own user makes them, because root must not
/// follow a link of the build.
const COPY_LINKED: &str = r#"-xtype f -exec sh -c 'cp "$1" "$1~" && mv -f "$1~" "$1"' sh {} \;"#;

/// Actions of `find` that precede `COPY_LINKED` if the build has runtimes. Another group sees the
/// same release at another path, so links within the release become relative.
const MAKE_RELATIVE: &str = r#"-lname "$PWD/*" -exec sh -c 'for link; do ln -sfnr "$(readlink "$link")" "$link"; done' sh {} + -o"#;

const SANDBOX_SETTINGS: [&str; 15] = [
    "NoNewPrivileges=yes",
    "RestrictSUIDSGID=yes",
    "CapabilityBoundingSet=",
    "ProtectSystem=strict",
    "ProtectHome=tmpfs",
    "ProtectProc=invisible",
    "ProtectControlGroups=yes",
    "ProtectKernelTunables=yes",
    "PrivateTmp=yes",
    "PrivateDevices=yes",
    "RemoveIPC=yes",
    "CacheDirectoryMode=0700",
    // Over D-Bus, a build could ask other services to act for it.
    "InaccessiblePaths=-/run/dbus",
    "InaccessiblePaths=-/etc/baton",
    "Environment=LANG=C.UTF-8",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BuildStep {
    /// Installs the runtimes and dependencies. Later versions reuse the result, so this step does
    /// not get the version.
    Install,
    Build,
}

/// Environment in which the steps of a build run.
pub(super) struct BuildSandbox<'a> {
    pub(super) context: &'a ClientContext,
    pub(super) job: &'a BuildContext<'a>,
    /// Path at which each step sees its files.
    pub(super) directory: &'a Path,
    pub(super) user: String,
    pub(super) runtimes: Option<runtime::RuntimeWrapper>,
    tools: &'a BTreeMap<RuntimeTool, String>,
    /// Variables that only the last step gets.
    pub(super) placeholders: BTreeMap<String, String>,
}

impl<'a> BuildSandbox<'a> {
    /// Creates the build user, and makes it the owner of the sources.
    pub(super) async fn new(
        context: &'a ClientContext,
        job: &'a BuildContext<'a>,
        directory: &'a Path,
        tools: &'a BTreeMap<RuntimeTool, String>,
    ) -> Result<Self, CommandError> {
        let runtimes = runtime::wrapper(context, tools, directory, &job.read_variables()?).await?;
        let user = user::build_user(job.group.as_str());
        user::ensure(&user, None)
            .map_err(|error| CommandError::error(format!("the user {user}: {error}")))?;
        build_caches::take_over_home(job.group).map_err(|error| {
            CommandError::error(format!("{}: {error}", build_caches::home(job.group).display()))
        })?;
        if build_caches::home(job.group).is_symlink() {
            context.console.warn(&format!(
                "warning: {} is a link, which systemd may refuse with exit code 239. To put the caches on another disk, use a bind mount",
                build_caches::home(job.group).display()
            ));
        }
        let sandbox =
            Self { context, job, directory, user, runtimes, tools, placeholders: BTreeMap::new() };
        sandbox.chown(job.checkout).map(|()| sandbox)
    }

    /// Returns a sandbox that only reads the files of an earlier build.
    pub(super) fn for_reading(
        context: &'a ClientContext,
        job: &'a BuildContext<'a>,
        directory: &'a Path,
    ) -> Self {
        static NO_TOOLS: BTreeMap<RuntimeTool, String> = BTreeMap::new();
        let user = user::build_user(job.group.as_str());
        Self {
            context,
            job,
            directory,
            user,
            runtimes: None,
            tools: &NO_TOOLS,
            placeholders: BTreeMap::new(),
        }
    }

    /// Returns the home directory, in which pip, npm, cargo and others keep their downloads.
    pub(super) fn home(&self) -> PathBuf {
        build_caches::home(self.job.group)
    }

    /// Runs a command to completion in the directory `files`. Returns the exact versions of the
    /// tools.
    pub(super) async fn run(
        &self,
        step: BuildStep,
        files: &Path,
        command: &[String],
    ) -> Result<BTreeMap<String, String>, CommandError> {
        let (job, mut script) = (self.job, SCRIPT.to_owned());
        let mut settings = Vec::from_iter(SANDBOX_SETTINGS.map(str::to_owned));
        settings.extend(self.confinement().into_iter().chain(self.build_settings()));
        settings.extend(self.mount("BindPaths", files));
        if step == BuildStep::Build {
            let relative_link_actions = if self.runtimes.is_some() { MAKE_RELATIVE } else { "" };
            script = format!(
                "{script}\nfind . -type l -lname '/*' \\( {relative_link_actions} {COPY_LINKED} \\)"
            );
            settings.push(format!("Environment=BATON_VERSION={}", job.version));
            settings.extend(
                self.placeholders.iter().map(|(name, value)| format!("Environment={name}={value}")),
            );
            settings.extend(job.commit.map(|commit| format!("Environment=BATON_COMMIT={commit}")));
        }
        settings
            .extend(job.variables_file().map(|file| format!("EnvironmentFile={}", file.display())));
        let mut args = Vec::from(["/bin/sh", "-c", &script, "sh"].map(str::to_owned));
        if let Some(runtimes) = &self.runtimes {
            args.extend_from_slice(&runtimes.args);
            args.push(if step == BuildStep::Build { "build" } else { "install" }.to_owned());
        }
        args.extend_from_slice(command);
        let mut versions = BTreeMap::new();
        let run_future = unit::run(self.context, job, &settings, &args, |line| {
            runtime::record_version(line, self.tools, &mut versions)
        });
        run_future.await.map_err(|it| runtime::with_advice(it, &versions))?;
        Ok(versions)
    }

    /// Returns the settings of a step that sees the finished build, and can neither write there nor
    /// reach a network.
    pub(super) fn read_only_settings(&self) -> Vec<String> {
        let extra_settings = [
            "PrivateNetwork=yes".to_owned(),
            // This also holds where systemd may not make a network namespace. asyncio needs a pair
            // of sockets.
            "RestrictAddressFamilies=AF_UNIX".to_owned(),
            "Environment=HOME=/tmp".to_owned(),
        ];
        SANDBOX_SETTINGS
            .map(str::to_owned)
            .into_iter()
            .chain(self.confinement())
            .chain(extra_settings)
            .chain(self.mount("BindReadOnlyPaths", self.job.checkout))
            .collect()
    }

    /// Returns the settings that show `files` at the service's directory, by the setting `bind`.
    fn mount(&self, bind: &str, files: &Path) -> Vec<String> {
        // The directory of a site is a link into its views. Those are closed to the build's user, and a
        // rollback may switch them during the build, so an empty file system takes their place.
        let is_link = GroupDirectory::new(self.directory, &[]).is_link();
        let view = self.directory.read_link().ok().filter(|_| is_link);
        let views = view.as_deref().and_then(Path::parent);
        let target = view.as_deref().unwrap_or(self.directory);
        (views.map(|views| format!("TemporaryFileSystem={}:ro", views.display())).into_iter())
            .chain([format!("{bind}={}:{}", files.display(), target.display())])
            .collect()
    }

    /// Returns the settings for the user and working directory of each step, and those that hide
    /// the daemon from it.
    fn confinement(&self) -> [String; 4] {
        [
            format!("User={}", self.user),
            format!("InaccessiblePaths=-{}", self.context.socket.display()),
            format!("TemporaryFileSystem={}:ro", self.context.data_dir.display()),
            format!("WorkingDirectory={}", self.directory.display()),
        ]
    }

    /// Returns the settings that differ from build to build.
    fn build_settings(&self) -> [String; 4] {
        let home = self.home();
        [
            format!("CacheDirectory={CACHE_DIRECTORY}/{}", self.job.group),
            format!("Environment=HOME={}", home.display()),
            // Before version 19, Java takes the home from the user's entry, which has none. Maven
            // and Gradle write there.
            format!("Environment=JAVA_TOOL_OPTIONS=-Duser.home={}", home.display()),
            // Python then writes bytecode that stays valid on other servers, where the files have
            // other times.
            format!("Environment=SOURCE_DATE_EPOCH={}", unix_time().as_secs()),
        ]
    }

    /// Makes the build user the owner of `files`. No other user can reach them yet, so nobody can
    /// swap a directory for a link meanwhile.
    pub(super) fn chown(&self, files: &Path) -> Result<(), CommandError> {
        let output =
            Command::new("chown").args(["-hR", &format!("{}:", self.user)]).arg(files).output();
        let output = output.map_err(|error| CommandError::error(format!("chown: {error}")))?;
        let chown_error = || CommandError::error(String::from_utf8_lossy(&output.stderr).trim());
        output.status.success().then_some(()).ok_or_else(chown_error)
    }
}

/// Returns the directory to release, and adds a `baton.toml` to it if there is none. `output_dir`
/// is the value of `build.output`, and `definition` is the text of the repository's `baton.toml`.
pub(super) fn prepare_output(
    checkout: &Path,
    output_dir: Option<&SafePath>,
    definition: &str,
) -> Result<PathBuf, CommandError> {
    let Some(relative_dir) = output_dir else { return Ok(checkout.to_owned()) };
    let checkout = checkout.canonicalize().map_err(CommandError::error)?;
    let output = checkout.join(relative_dir);
    // The path changes if any part of it is a link.
    if !output.is_dir() || output.canonicalize().ok().as_ref() != Some(&output) {
        return Err(CommandError::refused(format!(
            "the build has made no directory {relative_dir}, which build.output in its baton.toml names"
        )));
    }
    // This fails if there is a link of that name.
    match FileAccess::Public.create_new_file(output.join(SERVICE_FILE)) {
        Ok(mut file) => file.write_all(definition.as_bytes()).map_err(CommandError::error)?,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(CommandError::error(format!("{}: {error}", output.display()))),
    }
    Ok(output)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn output_directory_follows_no_link_out_of_the_checkout() {
        let (checkout, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let checkout = checkout.path().canonicalize().unwrap();
        let output =
            |inside: &str| prepare_output(&checkout, Some(&inside.parse().unwrap()), "text");
        assert!(output("dist").unwrap_err().message.contains("no directory dist"));
        std::fs::create_dir(checkout.join("dist")).unwrap();
        assert_eq!(output("dist").unwrap(), checkout.join("dist"));
        assert_eq!(std::fs::read_to_string(checkout.join("dist/baton.toml")).unwrap(), "text");

        std::fs::create_dir(other.path().join("web")).unwrap();
        symlink(other.path(), checkout.join("link")).unwrap();
        assert!(output("link").is_err());
        assert!(output("link/web").is_err());
        std::fs::create_dir(checkout.join("out")).unwrap();
        symlink(other.path().join("new"), checkout.join("out/baton.toml")).unwrap();
        output("out").unwrap();
        assert!(!other.path().join("new").exists());
    }
}
