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
use baton_host::config::{BalancerKind, Config, activation, edit, group_directory};
use baton_host::nginx::site_settings::HopSettings;
use baton_host::provisioning_records::{UnfinishedProvisioning, WrittenSnippets};
use baton_host::site;
use baton_host::snippet_files::{self, PRESETS, local_path, read_snippet};
use baton_rollout::cluster::settings::definition::GroupKind;
use baton_rollout::proxy_chain::NginxHop;
use baton_service::container::{rescue, volumes};
use baton_service::directory::GroupDirectory;
use baton_service::{home, systemd};
use serde::{Deserialize, Serialize};

use super::change::{delete, path_error, reload_nginx, run_command};
use super::local_machine::LocalMachine;
use super::machine::Machine as _;
use super::snippets::{BACKUPS, pool_with_include};
use super::{apt, config_text, kind, parse_config, reload_daemon};

/// What stays on a server after the cleanup.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct GroupLeftovers {
    /// Directories and volumes that the service has written.
    pub data: Vec<String>,
    /// Files that the admin has changed, or that the admin's own files need.
    #[serde(rename = "own")]
    pub admin_files: Vec<String>,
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
    let mut cleanup = Cleanup {
        group,
        config: parse_config(&config_text()?)?,
        leftovers: GroupLeftovers::default(),
    };
    let is_group_removed = remaining.is_none();
    if is_group_removed && Path::new(systemd::UNIT_DIR).join(follower_unit(group)).exists() {
        // The follower (the unit that deploys new commits of the group's repository) also removes
        // its unit by itself.
        let unit_exists = || Path::new(systemd::UNIT_DIR).join(follower_unit(group)).exists();
        baton_deploy::follow::uninstall(group)
            .or_else(|error| if unit_exists() { Err(error.message) } else { Ok(()) })?;
    }
    let remaining = remaining.unwrap_or_default();
    cleanup.leftovers.has_role = remaining.service || remaining.frontend || remaining.builds;
    let (has_site, has_frontend) = (
        remaining.service || cleanup.remove_site()?,
        remaining.frontend || cleanup.remove_frontend()?,
    );
    if !included_files(group).is_empty() && LocalMachine.has_binary("nginx") {
        cleanup.note_package("nginx");
        reload_nginx()?;
    }
    if !has_site && !has_frontend {
        cleanup.remove_included_files()?;
    }
    let snippet_paths = [
        site::snippets_directory(group),
        snippet_files::balancer_snippets_directory(group),
        snippet_files::php_snippet_file(group),
        Path::new(BACKUPS).join(group.as_str()),
    ];
    snippet_paths
        .iter()
        .filter(|path| {
            !remaining.service
                && !remaining.frontend
                && fs::remove_dir(path).is_err()
                && path.exists()
        })
        .for_each(|path| cleanup.note_kept_file(path));
    if !remaining.frontend {
        cleanup.remove_certificates()?;
    }
    if !remaining.service && !remaining.builds {
        cleanup.remove_images()?;
        cleanup.remove_caches()?;
    }
    // The daemon has deleted the releases. This removes only empty directories.
    service_directories().for_each(|service| _ = fs::remove_dir(service));
    if !remaining.service {
        cleanup.list_data();
    }
    if !cleanup.leftovers.has_role {
        delete(&UnfinishedProvisioning::path(group))?;
    }
    if is_group_removed {
        delete(&baton_host::follower_state::path(Path::new(DATA_DIR), group))?;
    }
    // As long as `node.toml` names the group, a repeated command finds this server.
    cleanup.remove_configuration(RemainingRoles { frontend: has_frontend, ..remaining })?;
    Ok(cleanup.leftovers)
}

impl Cleanup<'_> {
    fn note_kept_file(&mut self, path: &Path) {
        self.leftovers.admin_files.push(path.display().to_string());
    }

    /// Removes what builds have left, and lists what an admin has put there.
    fn remove_caches(&mut self) -> Result<(), String> {
        let cache_root = build_caches::home(self.group);
        let remaining_entries =
            build_caches::remove(self.group).map_err(path_error(&cache_root))?;
        remaining_entries
            .foreign
            .iter()
            .chain(&remaining_entries.mounts)
            .for_each(|path| self.note_kept_file(&cache_root.join(path)));
        let _ = fs::remove_dir(&cache_root); // only if it is empty, and neither a link nor a mount
        for path in caches::paths(self.group) {
            if path.is_symlink() || baton_files::remove::tree(&path).is_err() {
                self.note_kept_file(&path);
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
                if let Ok(full_text) = fs::read_to_string(&pool) {
                    replace(&pool, &pool_with_include(group, &full_text, false))
                        .map_err(path_error(&pool))?;
                }
                self.note_kept_file(&pool);
            }
        }
        if read_snippet(&site).is_some_and(|text| !site::is_unchanged(&text)) {
            self.leftovers
                .admin_files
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
        let upstream = ManagedUpstream::load(data_dir, group).map_err(path_error(data_dir))?;
        if let Some(upstream) =
            upstream.as_ref().filter(|upstream| upstream.balancer != BalancerKind::Nginx)
        {
            self.leftovers.admin_files.push(format!(
                "the backend {} in {}",
                upstream.backend,
                upstream.file.display()
            ));
            return Ok(true);
        }
        SiteGrant::remove(group)?;
        for extension in ["lock", "running", "done", "failed"] {
            delete(&self.config.run_dir.join(format!("{group}+balancer.{extension}")))?;
        }
        let site = upstream
            .and_then(|upstream| upstream.site)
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
            if let Some(referring_file) = find_referring_file(&patterns, &files)? {
                self.leftovers.admin_files.push(format!(
                    "the upstream that {referring_file} uses (/etc/nginx/baton/{group}.*, {})",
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
    fn remove_included_files(&mut self) -> Result<(), String> {
        let (group, written) = (self.group, WrittenSnippets::load(self.group)?);
        let paths = snippet_files::read_local(group)
            .0
            .into_keys()
            .chain(PRESETS.map(|preset| preset.path.to_owned()));
        let unchanged_snippets = paths.filter_map(|path| {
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
        let hops = [NginxHop::Balancer, NginxHop::Files { kind: GroupKind::Php, is_first: true }];
        let settings_files = hops
            .into_iter()
            .flat_map(|hop| {
                HopSettings { group, hop, settings: &Default::default() }.outdated_files()
            })
            .map(|(path, _)| path);
        let candidates = Vec::from_iter(
            unchanged_snippets.chain(settings_files).chain(logs).chain(included_files(group)),
        );
        // Another site of the admin, or a snippet that stays, may need one of these files, such as
        // a password file.
        let mut remaining_config =
            if candidates.is_empty() { String::new() } else { dump_nginx_config()? };
        let remaining_snippets = snippet_files::read_local(group)
            .0
            .into_iter()
            .filter(|(path, text)| !written.contains(path, &text.0));
        remaining_config.extend(remaining_snippets.map(|(_, text)| text.0));
        for file in candidates {
            if remaining_config.contains(&*file.to_string_lossy()) {
                self.note_kept_file(&file)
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
            grants.iter().flatten().all(|grant| !grant.domains.names.contains(domain))
        }) {
            let directory = certbot::certificate_files(domain).chain.with_file_name("");
            self.note_package("certbot");
            if dump_nginx_config()?.contains(&*directory.to_string_lossy()) {
                self.note_kept_file(&directory);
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
            self.note_kept_file(&certificate)
        } else {
            delete(&certificate)?
        }
        delete(&record)
    }

    fn remove_images(&mut self) -> Result<(), String> {
        let service_engine = self
            .config
            .groups
            .get(self.group)
            .and_then(|group| group.container.as_ref())
            .map(|container| container.engine);
        let Some(engine) = service_engine.or(self.config.builds.get(self.group).copied()) else {
            return Ok(());
        };
        let Ok(program) = engine.executable().map(|program| program.display().to_string()) else {
            return Ok(());
        };
        self.note_package(if engine == ContainerEngine::Docker { "docker.io" } else { "podman" });
        let services = Vec::from_iter(service_directories());
        let is_of_deleted_release = |name: &&str| {
            image::parse_release_id(name).is_some_and(|id| {
                services.iter().all(|service| !service.join(id.to_string()).exists())
            })
        };
        let list_images =
            || run_command(&[program.as_str(), "images", "--format={{.Repository}}:{{.Tag}}"]);
        // The engine keeps an image that has a container, and the daemon may remove one first.
        list_images()?
            .lines()
            .filter(is_of_deleted_release)
            .for_each(|name| _ = run_command(&[program.as_str(), "rmi", name]));
        self.leftovers.admin_files.extend(
            list_images()?
                .lines()
                .filter(is_of_deleted_release)
                .map(|name| format!("the image {name}")),
        );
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
        let (group, default_directory) =
            (self.group, group_directory(Path::new(DATA_DIR), self.group));
        let databases = GroupDirectory::new(&default_directory, &[]).user_data_path().to_owned();
        let paths = [
            default_directory.with_file_name(format!(".{group}.baton")),
            default_directory,
            databases,
            home::default_path(group),
            rescue::directory(group),
        ];
        // This removes only empty directories.
        paths.iter().for_each(|path| _ = fs::remove_dir(path));
        let configured_paths = self.config.groups.get(group).map(|settings| {
            GroupDirectory::new(&settings.unit.directory, &settings.unit.persist).data_paths()
        });
        let data_paths = std::collections::BTreeSet::from_iter(
            paths.into_iter().chain(configured_paths.unwrap_or_default()),
        );
        self.leftovers.data.extend(
            data_paths.iter().filter(|path| path.exists()).map(|path| path.display().to_string()),
        );
    }

    fn remove_configuration(&mut self, remaining: RemainingRoles) -> Result<(), String> {
        let (group, config_before) = (self.group, config_text()?);
        let to_config_error = |error| format!("{DEFAULT_CONFIG}: {error}");
        let mut config_after = config_before.clone();
        if !remaining.service && !remaining.builds {
            config_after =
                edit::without_entry(&config_after, "builds", group).map_err(to_config_error)?;
        }
        if !remaining.frontend {
            config_after = edit::without_entry(&config_after, "balancer.nginx", group)
                .map_err(to_config_error)?;
        }
        if let Some(table) = edit::extract_group(&config_before, group)
            .map_err(to_config_error)?
            .filter(|_| !remaining.service)
        {
            let kinds = [GroupKind::Static, GroupKind::Php, GroupKind::Docker, GroupKind::Podman];
            if activation::has_only_activation(&config_before, group)
                || kinds.iter().any(|kind| {
                    kind::config_table(group, *kind, site::web_user()).parse::<toml::Table>()
                        == table.parse()
                })
            {
                config_after =
                    edit::without_group(&config_after, group).map_err(to_config_error)?;
            } else {
                self.leftovers.admin_files.push(format!(
                    "[groups.{group}] in {DEFAULT_CONFIG} (delete it, then: systemctl reload baton)"
                ));
            }
        }
        if config_after == config_before {
            return Ok(());
        }
        parse_config(&config_after)?;
        replace(Path::new(DEFAULT_CONFIG), &config_after)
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
    if LocalMachine.has_binary("nginx") { run_command(&["nginx", "-T"]) } else { Ok(String::new()) }
}

/// Returns an nginx config file, other than the group's `excluded` files, in which a name ends with
/// one of `patterns`.
fn find_referring_file(
    patterns: &[String],
    excluded: &[PathBuf],
) -> Result<Option<String>, String> {
    let name_ends_here = |pattern: &str, rest: &str| {
        pattern.ends_with('.')
            || !rest.starts_with(|character: char| {
                character.is_ascii_alphanumeric() || "-_.".contains(character)
            })
    };
    let refers_to_group = |line: &str| {
        !line.trim_start().starts_with('#')
            && patterns.iter().any(|pattern| {
                line.split(pattern).skip(1).any(|rest| name_ends_here(pattern, rest))
            })
    };
    let config_dump = dump_nginx_config()?;
    let mut files =
        config_dump.split("# configuration file ").filter_map(|file| file.split_once(":\n"));
    let referring_file = files.find(|(path, text)| {
        excluded.iter().all(|file| file != Path::new(path)) && text.lines().any(refers_to_group)
    });
    Ok(referring_file.map(|(path, _)| path.to_owned()))
}
