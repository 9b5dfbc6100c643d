//! Runs the nginx executable to test the configuration, and applies config changes that are
//! reverted if the test fails.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use super::syntax::{self, ConfigFiles};
use baton_files::access::FileAccess;
use baton_files::{file, text_file};

/// Size limit for a config file.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Timeout of the config test, which may have to resolve host names.
const TEST_TIMEOUT_SECONDS: &str = "30";

/// Hint for a directive that nginx reports as a duplicate, although it occurs only once.
const LATE_MAP_SETTING_HINT: &str = ". nginx takes this setting only before the first `map`, and baton's file in conf.d has one. Move the line \
     into the block http of nginx.conf, above the include of conf.d";

/// The installed nginx executable.
pub struct NginxBinary {
    path: PathBuf,
    /// Output of `nginx -V`: the version and the build options.
    options: String,
}

impl NginxBinary {
    /// Finds the installed nginx, and reads its version and build options. Fails if the version is
    /// too old.
    pub fn find() -> Result<Self, String> {
        let path = crate::executable::find("nginx").ok_or("nginx is not installed here")?;
        let output =
            Command::new(&path).arg("-V").output().map_err(|error| format!("nginx: {error}"))?;
        let binary = Self { path, options: String::from_utf8_lossy(&output.stderr).into_owned() };
        // Earlier versions have no `keepalive_timeout` for an upstream.
        match binary.option("nginx/").filter(|_| binary.version() < Some(vec![1, 15, 3])) {
            Some(old_version) => Err(format!(
                "baton needs nginx 1.15.3 or newer, and this is {old_version}. On Red Hat 8: dnf module switch-to nginx:1.22"
            )),
            None => Ok(binary),
        }
    }

    fn option(&self, name: &str) -> Option<&str> {
        self.options.split_whitespace().find_map(|it| it.strip_prefix(name))
    }

    /// Returns the components of the version, such as `[1, 22, 1]`.
    pub fn version(&self) -> Option<Vec<u32>> {
        Some(self.option("nginx/")?.split('.').map_while(|it| it.parse().ok()).collect())
    }

    /// Returns whether nginx was built with an optional module.
    pub fn has_module(&self, name: &str) -> bool {
        self.option(&format!("--with-{name}")).is_some()
    }

    /// Returns whether nginx has the `userid` module.
    pub fn has_userid(&self) -> bool {
        self.option("--without-http_userid_module").is_none()
    }

    /// Returns the compiled-in path of the access log.
    pub fn default_log(&self) -> &str {
        self.option("--http-log-path=").unwrap_or("logs/access.log")
    }

    /// Returns the compiled-in path of the error log.
    pub fn default_error_log(&self) -> Option<&str> {
        self.option("--error-log-path=")
    }

    pub fn pid_file(&self, config_files: &ConfigFiles) -> PathBuf {
        let configured_path =
            syntax::parse(config_files).children_named("pid").next().map(|it| it.word(1));
        let file = configured_path.or(self.option("--pid-path=")).unwrap_or("logs/nginx.pid");
        Path::new(self.option("--prefix=").unwrap_or("/usr/local/nginx")).join(file)
    }

    /// Runs `nginx -T` to test the configuration, and returns the files that nginx read.
    pub fn test(&self) -> Result<ConfigFiles, String> {
        let mut test = Command::new("timeout");
        let output =
            test.arg(TEST_TIMEOUT_SECONDS).arg(&self.path).arg("-T").stdin(Stdio::null()).output();
        let output = output.map_err(|error| format!("nginx: {error}"))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let cause = stderr.lines().find_map(|it| Some(it.split_once("[emerg] ")?.1));
            // The message may start with the process and thread ID, as in `41#41: `.
            let is_id_char = |character: char| {
                character.is_ascii_digit() || matches!(character, '#' | ':' | ' ')
            };
            let cause = cause.map_or(stderr.trim(), |it| it.trim_start_matches(is_id_char));
            let is_late_map_setting =
                cause.starts_with("\"map_hash_") && cause.contains("is duplicate");
            let help = if is_late_map_setting { LATE_MAP_SETTING_HINT } else { "" };
            return Err(format!("nginx -t fails: {cause}{help}"));
        }
        let mut config_files = ConfigFiles::new();
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let path =
                line.strip_prefix("# configuration file ").and_then(|it| it.strip_suffix(':'));
            // A config file may itself contain such a line, so check the path.
            if let Some(path) = path.map(Path::new).filter(|candidate| {
                candidate.is_file()
                    && config_files.iter().all(|(known_path, _)| known_path != candidate)
            }) {
                config_files.push((path.to_owned(), read(path)?.unwrap_or_default()));
            }
        }
        Ok(config_files)
    }

    /// Writes the files in order, and keeps them only if nginx's test and `accept` both pass.
    /// Returns the whole configuration.
    pub fn apply(
        &self,
        files: &[(PathBuf, String)],
        accept: impl FnOnce(&ConfigFiles) -> Result<(), String>,
    ) -> Result<ConfigFiles, String> {
        let mut backups = Vec::new();
        let write_result = files.iter().try_for_each(|(path, text)| {
            let path = file::follow_links(path).map_err(|error| path_error(path, &error))?;
            let old_text = read(&path)?;
            if old_text.as_ref() != Some(text) {
                let directory = FileAccess::Public.ensure_directory(path.with_file_name(""));
                directory
                    .and_then(|()| file::replace(&path, text))
                    .map_err(|error| path_error(&path, &error))?;
                backups.push((path, old_text));
            }
            Ok(())
        });
        let config_files = write_result
            .and_then(|()| self.test())
            .and_then(|config_files| accept(&config_files).map(|()| config_files));
        // On failure, restore the previous files.
        for (path, old_text) in backups.iter().rev().filter(|_| config_files.is_err()) {
            let restored = old_text
                .as_ref()
                .map_or_else(|| fs::remove_file(path), |old_text| file::replace(path, old_text));
            restored.map_err(|error| format!("cannot restore {}", path_error(path, &error)))?;
        }
        config_files
    }
}

/// Returns the text of a file; `None` if there is no such file.
pub fn read(path: &Path) -> Result<Option<String>, String> {
    match text_file::read(path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(|error| path_error(path, &error)),
    }
}

fn path_error(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}
