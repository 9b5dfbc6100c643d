//! Loads the daemon's configuration from its file, the environment and the command line.

use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::Config;

use crate::options::global::GlobalOptions;

/// Loads the daemon's configuration. `flag` returns the value that the command line sets for a key.
pub fn load_config(
    globals: &GlobalOptions,
    file: Option<PathBuf>,
    flag: impl Fn(&str) -> Option<String>,
) -> Result<Config, CommandError> {
    let default_path = Path::new(DEFAULT_CONFIG);
    let file = file.or_else(|| default_path.exists().then(|| default_path.to_owned()));
    // The default data directory must not override that of the config file.
    let has_data_dir_flag = std::env::args().any(|it| it.starts_with("--data-dir"));
    let flag = |key: &str| match key {
        "data_dir" => {
            (has_data_dir_flag || file.is_none()).then(|| globals.data_dir.display().to_string())
        }
        "api_socket" => globals.socket.as_ref().map(|socket| socket.display().to_string()),
        key => flag(key),
    };
    Config::load(file.as_deref(), |key| std::env::var(key).ok(), flag)
        .map_err(CommandError::refused)
}
