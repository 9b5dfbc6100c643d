//! Removes what baton has set up on this server for a group, after the group was removed or the
//! server has lost a role in it. It can be repeated after any interruption.

use std::fs;
use std::path::{Path, PathBuf};

use baton_api::health::follower_unit;
use baton_balancer::domains::manager::CertificateManager;
use baton_balancer::domains::{SiteGrant, certbot, custom_certificate_path};
use baton_balancer::haproxy_config::managed_upstream::{self, ManagedUpstream};
use baton_balancer::nginx::{NginxSurvey, group_files};
use baton_base::id::GroupName;
use baton_deploy::build::caches;
use baton_files::engine::ContainerEngine;
use baton_files::file::replace;
use baton_files::image;
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG};
use baton_host::build_caches;
use baton_host::config::{BalancerKind, Config, edit, group_directory};
use baton_host::nginx::site_settings::NginxHop;
use baton_host::provisioning_records::{UnfinishedProvisioning, WrittenSnippets};
use baton_host::site;
use baton_host::snippet_files::{self, PRESETS, local_path, read_snippet};
use baton_rollout::cluster::settings::definition::GroupKind;
use baton_service::container::{rescue, volumes};
use baton_service::directory::GroupDirectory;
use baton_service::{home, systemd};
use serde::{Deserialize, Serialize};

use super::change::{delete, path_error, reload_nginx, run_command};
use super::snippets::{BACKUPS, pool_with_include};
use super::{apt, config_text, kind, parse_config, reload_daemon};

/// What stays on a server after the cleanup.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct GroupLeftovers {
    /// Directories and volumes that the service has written.
    pub data: Vec<String>,
    /// Files that the admin has changed, or that the admin's own files need.
    pub own: Vec<String>,
    /// Packages of the system.
    pub packages: Vec<String>,
    /// Whether the daemon was reloaded for a new `node.toml`.
    pub has_reloaded: bool,
    /// Whether the server still has a role in the group.
    pub has_role: bool,
}

/// Roles that a server keeps in a group.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemainingRoles {
    /// Whether it runs the service.
    pub service: bool,
    /// Whether it is a balancer, or has its own nginx behind one.
    pub frontend: bool,
    /// Whether it builds the releases.
    pub builds: bool,
}

struct Cleanup<'a> {
    group: &'a GroupName,
    config: Config,
    leftovers: GroupLeftovers,
}

/// Undoes the provisioning for a group whose service has stopped. `remaining` has the roles that
/// the server keeps, or is `None` if the group is gone. Blocks, and must be called within a tokio
/// runtime.
pub fn undo(
    group: &GroupName,
    remaining: Option<RemainingRoles>,
) -> Result<GroupLeftovers, String> {
    let _lock = super::lock::acquire()?;
    let mut undo = Cleanup {
        group,
        config: parse_config(&config_text()?)?,
        leftovers: GroupLeftovers::default(),
    };
    let is_gone = remaining.is_none();
    if is_gone && Path::new(systemd::UNIT_DIR).join(follower_unit(group)).exists() {
        // The follower also removes its unit by itself.
        let is_left = || Path::new(systemd::UNIT_DIR).join(follower_unit(group)).exists();
        baton_deploy::follow::uninstall(group)
            .or_else(|failed| if is_left() { Err(failed.message) } else { Ok(()) })?;
    }
    let remaining = remaining.unwrap_or_default();
    undo.leftovers.has_role = remaining.service || remaining.frontend || remaining.builds;
    let (has_site, has_front) =
        (remaining.service || undo.remove_site()?, remaining.frontend || undo.remove_frontend()?);
    if !included_files(group).is_empty() && kind::has_binary("nginx") {
        undo.note_package("nginx");
        reload_nginx()?;
    }
    if !has_site && !has_front {
        undo.remove_included()?;
    }
    let lines = [
        site::snippets_directory(group),
        snippet_files::domain_directory(group),
        snippet_files::php_file(group),
        Path::new(BACKUPS).join(group.as_str()),
    ];
    lines
        .iter()
        .filter(|path| {
            !remaining.service
                && !remaining.frontend
                && fs::remove_dir(path).is_err()
                && path.exists()
        })
        .for_each(|path| undo.keep(path));
    if !remaining.frontend {
        undo.remove_certificates()?;
    }
    if !remaining.service && !remaining.builds {
        undo.remove_images()?;
        undo.remove_caches()?;
    }
    // The daemon has deleted the releases. This removes only empty directories.
    service_directories().for_each(|service| _ = fs::remove_dir(service));
    if !remaining.service {
        undo.list_data();
    }
    if !undo.leftovers.has_role {
        delete(&UnfinishedProvisioning::path(group))?;
    }
    if is_gone {
        delete(&baton_host::follower_state::path(Path::new(DATA_DIR), group))?;
    }
    // As long as `node.toml` names the group, a repeated command finds this server.
    undo.remove_configuration(RemainingRoles { frontend: has_front, ..remaining })?;
    Ok(undo.leftovers)
}

impl Cleanup<'_> {
    fn keep(&mut self, path: &Path) {
        self.leftovers.own.push(path.display().to_string());
    }

    /// Removes what builds have left, and lists what an admin has put there.
    fn remove_caches(&mut self) -> Result<(), String> {
        let home = build_caches::home(self.group);
        let staying = build_caches::remove(self.group).map_err(path_error(&home))?;
        staying.foreign.iter().chain(&staying.mounts).for_each(|path| self.keep(&home.join(path)));
        let _ = fs::remove_dir(&home); // only if it is empty, and neither a link nor a mount
        for path in caches::paths(self.group) {
            if path.is_symlink() || baton_files::remove::tree(&path).is_err() {
                self.keep(&path);
            }
        }
        Ok(())
    }

    fn note_package(&mut self, package: &str) {
        if apt::is_configured(package)
            && !self.leftovers.packages.iter().any(|known| known == package)
        {
            self.leftovers.packages.push(package.to_owned());
        }
    }

    /// Removes the site that serves the group's files, unless the admin has changed it. Returns
    /// whether it stays.
    fn remove_site(&mut self) -> Result<bool, String> {
        let (group, site, pool) =
            (self.group, site::nginx_file(self.group), site::pool_file(self.group));
        if let Some(text) = read_snippet(&pool) {
            self.note_package("php-fpm");
            if pool_with_include(group, &text, false).lines().skip(1).eq(kind::initial_pool_config(
                group,
            )
            .lines()
            .skip(1))
            {
                delete(&pool)?;
            } else {
                // A file that is not in UTF-8 stays byte for byte.
                if let Ok(whole) = fs::read_to_string(&pool) {
                    replace(&pool, &pool_with_include(group, &whole, false))
                        .map_err(path_error(&pool))?;
                }
                self.keep(&pool);
            }
        }
        if read_snippet(&site).is_some_and(|text| !kind::is_unchanged(&text)) {
            self.leftovers
                .own
                .push(format!("{} (with /etc/nginx/baton/{group}.*)", site.display()));
            return Ok(true);
        }
        delete(&site).map(|()| false)
    }

    /// Removes the group from the balancer. Returns whether it has to stay, because the admin's own
    /// config refers to it.
    fn remove_frontend(&mut self) -> Result<bool, String> {
        let (group, data_dir) = (self.group, Path::new(DATA_DIR));
        let _lock = managed_upstream::lock(data_dir).map_err(path_error(data_dir))?;
        let mandate = ManagedUpstream::load(data_dir, group).map_err(path_error(data_dir))?;
        if let Some(mandate) =
            mandate.as_ref().filter(|mandate| mandate.balancer != BalancerKind::Nginx)
        {
            self.leftovers.own.push(format!(
                "the backend {} in {}",
                mandate.backend,
                mandate.file.display()
            ));
            return Ok(true);
        }
        SiteGrant::remove(group)?;
        for ending in ["lock", "running", "done", "failed"] {
            delete(&self.config.run_dir.join(format!("{group}+balancer.{ending}")))?;
        }
        let site = mandate
            .and_then(|mandate| mandate.site)
            .map_or_else(|| NginxSurvey::debian_default(group).file, |site| site.file);
        delete(&site)?;
        let (files, _) = group_files(group);
        if files.iter().any(|file| file.exists()) {
            let patterns = [
                format!("/baton/{group}."),
                format!("://baton-{group}"),
                format!(" baton_{group}"),
                format!("://{group}"),
            ];
            if let Some(user) = find_referring_file(&patterns, &files)? {
                self.leftovers.own.push(format!(
                    "the upstream that {user} uses (/etc/nginx/baton/{group}.*, {})",
                    files[0].display()
                ));
                return Ok(true);
            }
        }
        ManagedUpstream::remove(data_dir, group).map_err(path_error(data_dir))?;
        let Ok(text) = fs::read_to_string(&files[0]) else { return Ok(false) };
        delete(&files[0])?;
        // Restore the file if nginx fails without it: the admin's config may need one of its
        // variables.
        dump_nginx_config().map(|_| false).or_else(|reason| {
            replace(&files[0], &text).map_err(path_error(&files[0])).and(Err(reason))
        })
    }

    /// Removes the files that only the sites have included, once nginx has dropped those.
    fn remove_included(&mut self) -> Result<(), String> {
        let (group, written) = (self.group, WrittenSnippets::load(self.group)?);
        let paths = snippet_files::read_local(group)
            .0
            .into_keys()
            .chain(PRESETS.map(|preset| preset.path.to_owned()));
        let unchanged = paths.filter_map(|path| {
            local_path(group, &path).filter(|file| {
                read_snippet(file).is_some_and(|text| written.contains(&path, &text))
            })
        });
        let log = group_files(group).1;
        let logs = siblings(&log).filter(|file| {
            file.to_string_lossy()
                .trim_end_matches(".gz")
                .trim_end_matches(|character: char| character.is_ascii_digit() || character == '.')
                == log.to_string_lossy()
        });
        let hops = [NginxHop::Domain, NginxHop::Site { kind: site::SiteKind::Php, is_first: true }];
        let settings = hops
            .iter()
            .flat_map(|hop| hop.outdated_files(group, &Default::default()))
            .map(|(path, _)| path);
        let all =
            Vec::from_iter(unchanged.chain(settings).chain(logs).chain(included_files(group)));
        // Another site of the admin, or a snippet that stays, may need one of these files, such as
        // a password file.
        let mut borrowed = if all.is_empty() { String::new() } else { dump_nginx_config()? };
        let staying = snippet_files::read_local(group)
            .0
            .into_iter()
            .filter(|(path, text)| !written.contains(path, &text.0));
        borrowed.extend(staying.map(|(_, text)| text.0));
        for file in all {
            if borrowed.contains(&*file.to_string_lossy()) {
                self.keep(&file)
            } else {
                delete(&file)?
            }
        }
        delete(&WrittenSnippets::path(group))
    }

    fn remove_certificates(&mut self) -> Result<(), String> {
        let (domains, record) =
            CertificateManager::new(Path::new(DATA_DIR), self.group).into_record();
        let grants =
            SiteGrant::groups().iter().map(SiteGrant::load).collect::<Result<Vec<_>, _>>()?;
        for domain in domains.iter().filter(|domain| {
            grants.iter().flatten().all(|other| !other.domains.names.contains(domain))
        }) {
            let directory = certbot::certificate_files(domain).chain.with_file_name("");
            self.note_package("certbot");
            if dump_nginx_config()?.contains(&*directory.to_string_lossy()) {
                self.keep(&directory);
            } else if directory.exists() {
                run_command(&[
                    "certbot",
                    "delete",
                    "--non-interactive",
                    "--cert-name",
                    &certbot::certificate_name(domain),
                ])?;
            }
        }
        let certificate = custom_certificate_path(self.group);
        if certificate.exists() && dump_nginx_config()?.contains(&*certificate.to_string_lossy()) {
            self.keep(&certificate)
        } else {
            delete(&certificate)?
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
        let Ok(program) = engine.executable().map(|program| program.display().to_string()) else {
            return Ok(());
        };
        self.note_package(if engine == ContainerEngine::Docker { "docker.io" } else { "podman" });
        let services = Vec::from_iter(service_directories());
        let is_gone = |name: &&str| {
            image::parse_release_id(name).is_some_and(|id| {
                services.iter().all(|service| !service.join(id.to_string()).exists())
            })
        };
        let list =
            || run_command(&[program.as_str(), "images", "--format={{.Repository}}:{{.Tag}}"]);
        // The engine keeps an image that has a container, and the daemon may remove one first.
        list()?
            .lines()
            .filter(is_gone)
            .for_each(|name| _ = run_command(&[program.as_str(), "rmi", name]));
        self.leftovers
            .own
            .extend(list()?.lines().filter(is_gone).map(|name| format!("the image {name}")));
        tokio::runtime::Handle::current().block_on(caches::remove_layers(engine, self.group))?;
        let names = run_command(&[program.as_str(), "volume", "ls", "--quiet"])?;
        self.leftovers.data.extend(
            names
                .lines()
                .filter(|name| name.starts_with(&volumes::name_prefix(self.group)))
                .map(|name| format!("the volume {name}")),
        );
        Ok(())
    }

    fn list_data(&mut self) {
        let (group, usual) = (self.group, group_directory(Path::new(DATA_DIR), self.group));
        let databases = GroupDirectory::new(&usual, &[]).user_data_path().to_owned();
        let paths = [
            usual.with_file_name(format!(".{group}.baton")),
            usual,
            databases,
            home::default_path(group),
            rescue::directory(group),
        ];
        // This removes only empty directories.
        paths.iter().for_each(|path| _ = fs::remove_dir(path));
        let configured = self.config.groups.get(group).map(|settings| {
            GroupDirectory::new(&settings.unit.directory, &settings.unit.persist).data_paths()
        });
        let all = std::collections::BTreeSet::from_iter(
            paths.into_iter().chain(configured.unwrap_or_default()),
        );
        self.leftovers
            .data
            .extend(all.iter().filter(|path| path.exists()).map(|path| path.display().to_string()));
    }

    fn remove_configuration(&mut self, remaining: RemainingRoles) -> Result<(), String> {
        let (group, before) = (self.group, config_text()?);
        let unreadable = |error| format!("{DEFAULT_CONFIG}: {error}");
        let mut after = before.clone();
        if !remaining.service && !remaining.builds {
            after = edit::without_entry(&after, "builds", group).map_err(unreadable)?;
        }
        if !remaining.frontend {
            after = edit::without_entry(&after, "balancer.nginx", group).map_err(unreadable)?;
        }
        if let Some(table) =
            edit::extract_group(&before, group).map_err(unreadable)?.filter(|_| !remaining.service)
        {
            let kinds = [GroupKind::Static, GroupKind::Php, GroupKind::Docker, GroupKind::Podman];
            if kinds.iter().any(|kind| {
                kind::config_table(group, *kind).parse::<toml::Table>() == table.parse()
            }) {
                after = edit::without_group(&after, group).map_err(unreadable)?;
            } else {
                self.leftovers.own.push(format!(
                    "[groups.{group}] in {DEFAULT_CONFIG} (delete it, then: systemctl reload baton)"
                ));
            }
        }
        if after == before {
            return Ok(());
        }
        parse_config(&after)?;
        replace(Path::new(DEFAULT_CONFIG), &after)
            .map_err(path_error(Path::new(DEFAULT_CONFIG)))?;
        self.leftovers.has_reloaded = true;
        reload_daemon()
    }
}

/// Returns the files that the daemon has written for the sites of a group.
fn included_files(group: &GroupName) -> Vec<PathBuf> {
    siblings(&site::include_path(group, "conf"))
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
fn siblings(file: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(file.with_file_name("")).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns all files that nginx reads, each after a line with its name.
fn dump_nginx_config() -> Result<String, String> {
    if kind::has_binary("nginx") { run_command(&["nginx", "-T"]) } else { Ok(String::new()) }
}

/// Returns an nginx config file, other than the group's `excluded` files, in which a name ends with
/// one of `patterns`.
fn find_referring_file(
    patterns: &[String],
    excluded: &[PathBuf],
) -> Result<Option<String>, String> {
    let ends = |word: &str, rest: &str| {
        word.ends_with('.')
            || !rest.starts_with(|character: char| {
                character.is_ascii_alphanumeric() || "-_.".contains(character)
            })
    };
    let names = |line: &str| {
        !line.trim_start().starts_with('#')
            && patterns.iter().any(|word| line.split(word).skip(1).any(|rest| ends(word, rest)))
    };
    let all = dump_nginx_config()?;
    let mut files = all.split("# configuration file ").filter_map(|file| file.split_once(":\n"));
    let user = files.find(|(path, text)| {
        excluded.iter().all(|file| file != Path::new(path)) && text.lines().any(names)
    });
    Ok(user.map(|(path, _)| path.to_owned()))
}
