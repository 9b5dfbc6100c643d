//! Finds the web servers that serve files of a group: baton's site, and each server whose
//! configuration names a path in or above the group's directory.

use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_files::paths::is_database;
use baton_host::{site, user};

use crate::launch::{Launch, Launcher};
use crate::site_files::SiteFiles;

/// The directory with each web server's configuration, and the users that distributions run it as.
const WEB_SERVERS: [(&str, &[&str]); 4] = [
    ("/etc/nginx", &site::WEB_USERS),
    ("/etc/apache2", &["www-data"]),
    ("/etc/httpd", &["apache"]),
    ("/etc/caddy", &["caddy"]),
];

/// Limits on the entries and the files of a configuration that are read.
const ENTRIES_MAX: usize = 5_000;
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Users of web servers, each with the paths of `persist` and `writable` that it serves.
pub(super) struct Readers(Vec<(u32, Vec<PathBuf>)>);

impl Readers {
    /// Does blocking I/O.
    pub(super) fn find(launcher: &Launcher, launch: &Launch) -> Result<Self, String> {
        let unit = &launcher.config.unit;
        let overlap = |a: &Path, b: &Path| a.starts_with(b) || b.starts_with(a);
        let id = |name: &str| user::id(name).ok();
        let (mut readers, data_paths) =
            (Vec::new(), [unit.persist.clone(), launcher.writable_paths(launch)].concat());
        if let Some(kind) = launcher.config.site {
            let site = SiteFiles::new(&launch.tree, &launch.spec.site, kind);
            let (survey, local_files) =
                (launcher.survey_site(launch)?, launcher.directory().local_files());
            let is_served = |path: &&PathBuf| {
                let text = path.to_string_lossy();
                let is_sent = || site.privacy(&text).is_none() && !text.ends_with(".php");
                site.is_reachable(path) && (!local_files.join(path).is_file() || is_sent())
                    || survey.links.iter().any(|(_, target)| overlap(target, path))
            };
            let paths = data_paths.iter().filter(is_served).cloned().collect();
            readers.extend(id(site::web_user()).map(|user| (user, paths)));
        }
        for (config_dir, users) in WEB_SERVERS {
            let named = named_paths(Path::new(config_dir), &unit.directory);
            if !named.is_empty() {
                let is_served = |path: &&PathBuf| {
                    !is_database(path)
                        && named.iter().any(|it| overlap(it, &unit.directory.join(path)))
                };
                let paths = data_paths.iter().filter(is_served).cloned().collect();
                readers.extend(users.iter().find_map(|name| id(name)).map(|user| (user, paths)));
            }
        }
        Ok(Self(readers))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|(user, _)| *user)
    }

    /// Returns the users that serve such a path, or one inside it.
    pub(super) fn of(&self, path: &Path) -> Vec<u32> {
        let readers =
            self.0.iter().filter(|(_, paths)| paths.iter().any(|it| it.starts_with(path)));
        readers.map(|(user, _)| *user).collect()
    }
}

/// Returns the paths in or above `directory` that the admin's files below `config_dir` name.
fn named_paths(config_dir: &Path, directory: &Path) -> Vec<PathBuf> {
    let is_from_baton = |path: &Path| {
        baton_host::nginx::is_managed(path) || path.to_string_lossy().contains("/baton-site@")
    };
    let (mut pending, mut text) = (vec![config_dir.to_owned()], String::new());
    for _ in 0..ENTRIES_MAX {
        let Some(path) = pending.pop() else { break };
        match path.read_dir() {
            // On Red Hat, links lead from the configuration to all logs and modules.
            Ok(_) if path.is_symlink() && path != config_dir => {}
            Ok(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) if is_from_baton(&path) => {}
            Err(_) => text.extend([
                baton_files::text_file::read(&path, FILE_BYTES_MAX).unwrap_or_default(),
                "\n".to_owned(),
            ]),
        }
    }
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words =
        lines.flat_map(|line| line.split(|it: char| it.is_whitespace() || "\"';<>".contains(it)));
    // Before a variable, only the directories are certain.
    let paths = words
        .map(|word| socket_path(word).unwrap_or(word))
        .filter(|word| word.starts_with('/'))
        .map(|word| {
            word.split_once(['$', '{', '*']).map_or(word.into(), |(start, _)| {
                PathBuf::from(format!("{start}x")).with_file_name("")
            })
        });
    let through_link = |path: &PathBuf| {
        path.ancestors()
            .find_map(|link| Some(link.read_link().ok()?.join(path.strip_prefix(link).ok()?)))
    };
    let paths = paths.filter(|path| path.parent().is_some()).collect_set();
    let paths = paths.into_iter().flat_map(|path| through_link(&path).into_iter().chain([path]));
    paths.filter(|path| path.starts_with(directory) || directory.starts_with(path)).collect()
}

/// Returns the path in the address of a Unix socket, as nginx, Apache or Caddy write it.
fn socket_path(address: &str) -> Option<&str> {
    let (_, rest) = address.split_once("unix:").or_else(|| address.split_once("unix/"))?;
    rest.split([':', '|']).next().filter(|path| path.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_names_the_socket_of_its_upstream() {
        let config = tempfile::tempdir().unwrap();
        for line in [
            "proxy_pass http://unix:/srv/shop/run/web.sock:/api/;",
            "server unix:/srv/shop/run/web.sock fail_timeout=0;",
            "ProxyPass / unix:/srv/shop/run/web.sock|http://localhost/",
            "reverse_proxy unix//srv/shop/run/web.sock",
        ] {
            std::fs::write(config.path().join("shop"), line).unwrap();
            let paths = named_paths(config.path(), Path::new("/srv/shop"));
            assert_eq!(paths, [Path::new("/srv/shop/run/web.sock")], "{line}");
        }
    }

    #[test]
    fn configuration_names_paths_directly_by_a_link_or_before_a_variable() {
        let top = tempfile::tempdir().unwrap();
        let (config, link) = (top.path().join("nginx"), top.path().join("html"));
        std::fs::create_dir_all(config.join("sites")).unwrap();
        std::os::unix::fs::symlink("/srv/shop/public", &link).unwrap();
        let text = format!(
            "location / {{ root {}; }}\n# alias /srv/shop/old;\nalias \"/srv/shop/media/\";\nroot /srv/shopping;\nalias /srv/shop/files/a$1;",
            link.display()
        );
        std::fs::write(config.join("sites/shop"), text).unwrap();
        let paths = named_paths(&config, Path::new("/srv/shop")).into_iter().collect_set();
        assert_eq!(
            paths,
            ["files", "media", "public"].map(|it| Path::new("/srv/shop").join(it)).into()
        );
    }
}
