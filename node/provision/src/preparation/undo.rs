//! Removal of what baton has made on this server for a group that the mesh no longer has, or for a role that the server has lost. It can be repeated after any interruption.

use std::fs;
use std::path::{Path, PathBuf};

use baton_api::health::follower_unit;
use baton_balancer::configuration::mandate::{self, Mandate};
use baton_balancer::domains::keeper::Keeper;
use baton_balancer::domains::{Grant, certbot, own_certificate};
use baton_balancer::nginx::{Survey, files_of};
use baton_base::id::GroupName;
use baton_deploy::build::caches;
use baton_files::engine::Engine;
use baton_files::file::replace;
use baton_files::image;
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG};
use baton_host::build_caches;
use baton_host::config::{BalancerKind, Config, directory_of, edit};
use baton_host::line_files::{self, PRESETS, place, text_at};
use baton_host::nginx::site_settings::Hop;
use baton_host::preparation_records::{Unfinished, Written};
use baton_host::site;
use baton_rollout::cluster::settings::definition::GroupKind;
use baton_service::container::{rescue, volumes};
use baton_service::directory::Directory;
use baton_service::{home, systemd};
use serde::{Deserialize, Serialize};

use super::change::{at, delete, output, reload_nginx};
use super::lines::{BACKUPS, pool_with_include};
use super::{apt, config_in, config_text, kind, reload_daemon};

/// Things of a removed group that stay on a server.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Kept {
    /// Directories and volumes that the service has written.
    pub data: Vec<String>,
    /// Files that a person has changed, or that a person's own files need.
    pub own: Vec<String>,
    /// Packages of the system.
    pub packages: Vec<String>,
    /// Whether the daemon has started again for a new `node.toml`.
    pub has_reloaded: bool,
    /// Whether the server still has a role in the group.
    pub has_role: bool,
}

/// Roles that a server keeps in a group.
#[derive(Clone, Copy, Debug, Default)]
pub struct Staying {
    /// Whether it runs the service.
    pub service: bool,
    /// Whether it is a balancer, or has its own nginx behind one.
    pub front: bool,
    /// Whether it builds the releases.
    pub builds: bool,
}

struct Undo<'a> {
    group: &'a GroupName,
    config: Config,
    kept: Kept,
}

/// Undoes the preparation for a group whose service has stopped. If the group exists, a part `stays`. Blocks, within a runtime.
///
/// # Errors
/// A file cannot be deleted, or a program fails.
pub fn undo(group: &GroupName, stays: Option<Staying>) -> Result<Kept, String> {
    let _lock = super::turn::lock()?;
    let mut undo = Undo { group, config: config_in(&config_text()?)?, kept: Kept::default() };
    let is_gone = stays.is_none();
    if is_gone && Path::new(systemd::UNITS).join(follower_unit(group)).exists() {
        // The follower also removes its unit by itself.
        let is_left = || Path::new(systemd::UNITS).join(follower_unit(group)).exists();
        baton_deploy::follow::uninstall(group)
            .or_else(|failed| if is_left() { Err(failed.message) } else { Ok(()) })?;
    }
    let stays = stays.unwrap_or_default();
    undo.kept.has_role = stays.service || stays.front || stays.builds;
    let (has_site, has_front) =
        (stays.service || undo.remove_site()?, stays.front || undo.remove_front()?);
    if !included(group).is_empty() && kind::has_program("nginx") {
        undo.note_package("nginx");
        reload_nginx()?;
    }
    if !has_site && !has_front {
        undo.remove_included()?;
    }
    let lines = [
        site::own_lines(group),
        line_files::domain_directory(group),
        line_files::php_file(group),
        Path::new(BACKUPS).join(group.as_str()),
    ];
    lines
        .iter()
        .filter(|place| {
            !stays.service && !stays.front && fs::remove_dir(place).is_err() && place.exists()
        })
        .for_each(|place| undo.keep(place));
    if !stays.front {
        undo.remove_certificates()?;
    }
    if !stays.service && !stays.builds {
        undo.remove_images()?;
        undo.remove_caches()?;
    }
    // The daemon has deleted the releases, and only an empty directory goes here.
    service_directories().for_each(|service| _ = fs::remove_dir(service));
    if !stays.service {
        undo.list_data();
    }
    if !undo.kept.has_role {
        delete(&Unfinished::path(group))?;
    }
    if is_gone {
        delete(&baton_host::follower_state::path(Path::new(DATA_DIR), group))?;
    }
    // As long as `node.toml` names the group, a repeated command finds this server.
    undo.remove_configuration(Staying { front: has_front, ..stays })?;
    Ok(undo.kept)
}

impl Undo<'_> {
    fn keep(&mut self, place: &Path) {
        self.kept.own.push(place.display().to_string());
    }

    /// Removes what builds have left, and lists what an admin has put there.
    fn remove_caches(&mut self) -> Result<(), String> {
        let home = build_caches::home(self.group);
        let staying = build_caches::remove(self.group).map_err(at(&home))?;
        staying.foreign.iter().chain(&staying.mounts).for_each(|path| self.keep(&home.join(path)));
        let _ = fs::remove_dir(&home); // only if it is empty, and neither a link nor a mount
        for place in caches::places(self.group) {
            if place.is_symlink() || baton_files::remove::tree(&place).is_err() {
                self.keep(&place);
            }
        }
        Ok(())
    }

    fn note_package(&mut self, package: &str) {
        if apt::is_configured(package) && !self.kept.packages.iter().any(|known| known == package) {
            self.kept.packages.push(package.to_owned());
        }
    }

    /// Returns whether the site for the group's files stays.
    fn remove_site(&mut self) -> Result<bool, String> {
        let (group, site, pool) =
            (self.group, site::nginx_file(self.group), site::pool_file(self.group));
        if let Some(text) = text_at(&pool) {
            self.note_package("php-fpm");
            if pool_with_include(group, &text, false)
                .lines()
                .skip(1)
                .eq(kind::pool(group).lines().skip(1))
            {
                delete(&pool)?;
            } else {
                // A file that is not in UTF-8 stays byte for byte.
                if let Ok(whole) = fs::read_to_string(&pool) {
                    replace(&pool, &pool_with_include(group, &whole, false)).map_err(at(&pool))?;
                }
                self.keep(&pool);
            }
        }
        if text_at(&site).is_some_and(|text| !kind::is_unchanged(&text)) {
            self.kept.own.push(format!("{} (with /etc/nginx/baton/{group}.*)", site.display()));
            return Ok(true);
        }
        delete(&site).map(|()| false)
    }

    /// Returns whether the balancer keeps the group, because a person's own lines lead there.
    fn remove_front(&mut self) -> Result<bool, String> {
        let (group, data_dir) = (self.group, Path::new(DATA_DIR));
        let _lock = mandate::lock(data_dir).map_err(at(data_dir))?;
        let mandate = Mandate::load(data_dir, group).map_err(at(data_dir))?;
        if let Some(mandate) =
            mandate.as_ref().filter(|mandate| mandate.balancer != BalancerKind::Nginx)
        {
            self.kept.own.push(format!(
                "the backend {} in {}",
                mandate.backend,
                mandate.file.display()
            ));
            return Ok(true);
        }
        Grant::withdraw(group)?;
        for ending in ["lock", "running", "done", "failed"] {
            delete(&self.config.run_dir.join(format!("{group}+balancer.{ending}")))?;
        }
        let site = mandate
            .and_then(|mandate| mandate.site)
            .map_or_else(|| Survey::of_package(group).file, |site| site.file);
        delete(&site)?;
        let (files, _) = files_of(group);
        if files.iter().any(|file| file.exists()) {
            let words = [
                format!("/baton/{group}."),
                format!("://baton-{group}"),
                format!(" baton_{group}"),
                format!("://{group}"),
            ];
            if let Some(user) = user_of(&words, &files)? {
                self.kept.own.push(format!(
                    "the upstream that {user} uses (/etc/nginx/baton/{group}.*, {})",
                    files[0].display()
                ));
                return Ok(true);
            }
        }
        Mandate::withdraw(data_dir, group).map_err(at(data_dir))?;
        let Ok(text) = fs::read_to_string(&files[0]) else { return Ok(false) };
        delete(&files[0])?;
        // A person's line may need one of its variables.
        nginx_files()
            .map(|_| false)
            .or_else(|why| replace(&files[0], &text).map_err(at(&files[0])).and(Err(why)))
    }

    /// Removes the files that only the sites have included, once nginx has dropped those.
    fn remove_included(&mut self) -> Result<(), String> {
        let (group, written) = (self.group, Written::load(self.group)?);
        let paths = line_files::here(group)
            .0
            .into_keys()
            .chain(PRESETS.map(|preset| preset.path.to_owned()));
        let unchanged = paths.filter_map(|path| {
            place(group, &path)
                .filter(|place| text_at(place).is_some_and(|text| written.has(&path, &text)))
        });
        let log = files_of(group).1;
        let logs = beside(&log).filter(|file| {
            file.to_string_lossy()
                .trim_end_matches(".gz")
                .trim_end_matches(|sign: char| sign.is_ascii_digit() || sign == '.')
                == log.to_string_lossy()
        });
        let hops = [Hop::Domain, Hop::Site { kind: site::Site::Php, is_first: true }];
        let settings = hops
            .iter()
            .flat_map(|hop| hop.differing(group, &Default::default()))
            .map(|(path, _)| path);
        let all = Vec::from_iter(unchanged.chain(settings).chain(logs).chain(included(group)));
        // A person's other site or a file that stays may need a file, such as that of the passwords.
        let mut borrowed = if all.is_empty() { String::new() } else { nginx_files()? };
        let staying = line_files::here(group)
            .0
            .into_iter()
            .filter(|(path, text)| !written.has(path, &text.0));
        borrowed.extend(staying.map(|(_, text)| text.0));
        for file in all {
            if borrowed.contains(&*file.to_string_lossy()) {
                self.keep(&file)
            } else {
                delete(&file)?
            }
        }
        delete(&Written::path(group))
    }

    fn remove_certificates(&mut self) -> Result<(), String> {
        let (domains, record) = Keeper::new(Path::new(DATA_DIR), self.group).into_record();
        let grants = Grant::groups().iter().map(Grant::load).collect::<Result<Vec<_>, _>>()?;
        for domain in domains.iter().filter(|domain| {
            grants.iter().flatten().all(|other| !other.domains.names.contains(domain))
        }) {
            let directory = certbot::pair(domain).chain.with_file_name("");
            self.note_package("certbot");
            if nginx_files()?.contains(&*directory.to_string_lossy()) {
                self.keep(&directory);
            } else if directory.exists() {
                output(&[
                    "certbot",
                    "delete",
                    "--non-interactive",
                    "--cert-name",
                    &certbot::name(domain),
                ])?;
            }
        }
        let own = own_certificate(self.group);
        if own.exists() && nginx_files()?.contains(&*own.to_string_lossy()) {
            self.keep(&own)
        } else {
            delete(&own)?
        }
        delete(&record)
    }

    fn remove_images(&mut self) -> Result<(), String> {
        let runs = self
            .config
            .groups
            .get(self.group)
            .and_then(|group| group.container.as_ref())
            .map(|container| container.engine);
        let Some(engine) = runs.or(self.config.builds.get(self.group).copied()) else {
            return Ok(());
        };
        let Ok(program) = engine.program().map(|program| program.display().to_string()) else {
            return Ok(());
        };
        self.note_package(if engine == Engine::Docker { "docker.io" } else { "podman" });
        let services = Vec::from_iter(service_directories());
        let is_gone = |name: &&str| {
            image::release_of(name).is_some_and(|id| {
                services.iter().all(|service| !service.join(id.to_string()).exists())
            })
        };
        let list = || output(&[program.as_str(), "images", "--format={{.Repository}}:{{.Tag}}"]);
        // The engine keeps an image that has a container, and the daemon may remove one first.
        list()?
            .lines()
            .filter(is_gone)
            .for_each(|name| _ = output(&[program.as_str(), "rmi", name]));
        self.kept
            .own
            .extend(list()?.lines().filter(is_gone).map(|name| format!("the image {name}")));
        tokio::runtime::Handle::current().block_on(caches::remove_layers(engine, self.group))?;
        let names = output(&[program.as_str(), "volume", "ls", "--quiet"])?;
        self.kept.data.extend(
            names
                .lines()
                .filter(|name| name.starts_with(&volumes::prefix(self.group)))
                .map(|name| format!("the volume {name}")),
        );
        Ok(())
    }

    fn list_data(&mut self) {
        let (group, usual) = (self.group, directory_of(Path::new(DATA_DIR), self.group));
        let databases = Directory::new(&usual, &[]).home_path().to_owned();
        let places = [
            usual.with_file_name(format!(".{group}.baton")),
            usual,
            databases,
            home::usual(group),
            rescue::directory(group),
        ];
        // Only an empty one goes.
        places.iter().for_each(|place| _ = fs::remove_dir(place));
        let own = self
            .config
            .groups
            .get(group)
            .map(|own| Directory::new(&own.unit.directory, &own.unit.persist).data_paths());
        let all = std::collections::BTreeSet::from_iter(
            places.into_iter().chain(own.unwrap_or_default()),
        );
        self.kept.data.extend(
            all.iter().filter(|place| place.exists()).map(|place| place.display().to_string()),
        );
    }

    fn remove_configuration(&mut self, stays: Staying) -> Result<(), String> {
        let (group, before) = (self.group, config_text()?);
        let unreadable = |error| format!("{DEFAULT_CONFIG}: {error}");
        let mut after = before.clone();
        if !stays.service && !stays.builds {
            after = edit::without_entry(&after, "builds", group).map_err(unreadable)?;
        }
        if !stays.front {
            after = edit::without_entry(&after, "balancer.nginx", group).map_err(unreadable)?;
        }
        if let Some(table) =
            edit::only_group(&before, group).map_err(unreadable)?.filter(|_| !stays.service)
        {
            let kinds = [GroupKind::Static, GroupKind::Php, GroupKind::Docker, GroupKind::Podman];
            if kinds
                .iter()
                .any(|kind| kind::table(group, *kind).parse::<toml::Table>() == table.parse())
            {
                after = edit::without_group(&after, group).map_err(unreadable)?;
            } else {
                self.kept.own.push(format!(
                    "[groups.{group}] in {DEFAULT_CONFIG} (delete it, then: systemctl reload baton)"
                ));
            }
        }
        if after == before {
            return Ok(());
        }
        config_in(&after)?;
        replace(Path::new(DEFAULT_CONFIG), &after).map_err(at(Path::new(DEFAULT_CONFIG)))?;
        self.kept.has_reloaded = true;
        reload_daemon()
    }
}

/// Returns the files that the daemon has written for the sites of a group.
fn included(group: &GroupName) -> Vec<PathBuf> {
    beside(&site::include(group, "conf"))
        .filter(|file| file.file_stem() == Some(group.as_str().as_ref()))
        .collect()
}

fn service_directories() -> impl Iterator<Item = PathBuf> {
    fs::read_dir(Path::new(DATA_DIR).join("releases"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Returns the entries of a file's directory.
fn beside(file: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(file.with_file_name("")).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns all files that nginx reads, each after a line with its name.
fn nginx_files() -> Result<String, String> {
    if kind::has_program("nginx") { output(&["nginx", "-T"]) } else { Ok(String::new()) }
}

/// Returns a file of nginx, other than the group's `own`, in which a name ends with one of these words.
fn user_of(words: &[String], own: &[PathBuf]) -> Result<Option<String>, String> {
    let ends = |word: &str, rest: &str| {
        word.ends_with('.')
            || !rest.starts_with(|sign: char| sign.is_ascii_alphanumeric() || "-_.".contains(sign))
    };
    let names = |line: &str| {
        !line.trim_start().starts_with('#')
            && words.iter().any(|word| line.split(word).skip(1).any(|rest| ends(word, rest)))
    };
    let all = nginx_files()?;
    let mut files = all.split("# configuration file ").filter_map(|file| file.split_once(":\n"));
    let user = files.find(|(path, text)| {
        own.iter().all(|file| file != Path::new(path)) && text.lines().any(names)
    });
    Ok(user.map(|(path, _)| path.to_owned()))
}
