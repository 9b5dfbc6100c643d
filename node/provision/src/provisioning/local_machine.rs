//! Observes this server for a provisioning plan. All of it does blocking I/O.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::{Path, PathBuf};

use baton_api::systemctl::{is_disabled, systemctl};
use baton_balancer::domains::manager::CertificateManager;
use baton_balancer::domains::{SiteGrant, certbot};
use baton_balancer::nginx::{NginxSurvey, preview};
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::time::UnixTime;
use baton_files::engine::ContainerEngine;
use baton_files::paths::DATA_DIR;
use baton_host::config::Config;
use baton_host::{clock, processes, site, tcp_table};
use baton_traffic::site::domain::Domain;

use super::apt;
use super::change::{
    DEFAULT_SITE, FileOwnership, getent, nginx_processes, path_error, run_command,
};
use super::machine::{EntryKind, Machine, PortUser, UnitFact};

const BINARY_DIRECTORIES: [&str; 4] =
    ["/usr/local/sbin", "/usr/sbin", "/usr/local/bin", "/usr/bin"];

/// A longer file is cut off. It is longer than any that a plan would accept.
const FILE_BYTES_MAX: u64 = 4 << 20;

pub(super) struct LocalMachine;

fn entry_kind(metadata: io::Result<Metadata>) -> Option<EntryKind> {
    Some(match metadata.ok()?.file_type() {
        kind if kind.is_symlink() => EntryKind::Symlink,
        kind if kind.is_dir() => EntryKind::Directory,
        _ => EntryKind::File,
    })
}

impl Machine for LocalMachine {
    fn entry(&self, path: &Path) -> Option<EntryKind> {
        entry_kind(path.symlink_metadata())
    }

    fn target(&self, path: &Path) -> Option<EntryKind> {
        entry_kind(path.metadata())
    }

    fn read(&self, path: &Path) -> Result<Option<String>, String> {
        // Opening a pipe would block.
        match path.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Ok(metadata) if !metadata.is_file() => {
                return Err(format!("{} is no plain file", path.display()));
            }
            _ => {}
        }
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(path_error(path))?;
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    fn list(&self, directory: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        Vec::from_iter(entries.map(|entry| entry.path()).collect_set())
    }

    fn ownership(&self, path: &Path) -> Option<FileOwnership> {
        path.metadata().ok().map(|metadata| FileOwnership::from_metadata(&metadata))
    }

    fn has_account(&self, database: &str, key: &str) -> bool {
        getent(database, key).is_some()
    }

    fn has_binary(&self, name: &str) -> bool {
        BINARY_DIRECTORIES.iter().any(|it| Path::new(it).join(name).is_file())
            || baton_balancer::binary::find(name).is_some()
    }

    fn is_package_configured(&self, package: &str) -> bool {
        apt::is_configured(package)
    }

    fn is_dpkg_interrupted(&self) -> bool {
        apt::is_interrupted()
    }

    fn unit_is(&self, unit: &str, fact: UnitFact) -> bool {
        let command = match fact {
            UnitFact::Exists => "cat",
            UnitFact::Active => "is-active",
            UnitFact::Enabled => "is-enabled",
            UnitFact::Disabled => return is_disabled(unit),
        };
        systemctl(&[command, "--", unit]).is_ok()
    }

    /// Goes by nginx's sockets, because it may not have read its current files.
    fn port_user(&self, port: u16) -> PortUser {
        if TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok() {
            return PortUser::Nobody;
        }
        let inodes =
            nginx_processes().into_iter().filter_map(processes::sockets).flatten().collect_set();
        let sockets = tcp_table::listening().unwrap_or_default();
        match sockets.iter().any(|it| it.local.port() == port && inodes.contains(&it.inode)) {
            true => PortUser::Nginx,
            false => PortUser::Other,
        }
    }

    fn has_ipv6(&self) -> bool {
        TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    }

    fn now(&self) -> UnixTime {
        clock::wall()
    }

    fn has_engine(&self, engine: ContainerEngine) -> Result<bool, String> {
        engine.blocker().map_or(Ok(engine.executable().is_ok()), Err)
    }

    fn ping_engine(&self, engine: ContainerEngine) -> Result<(), String> {
        run_command(&["timeout", "60", &engine.executable()?.to_string_lossy(), "ps", "--quiet"])
            .map(drop)
    }

    fn has_php_fpm(&self) -> bool {
        site::php_fpm().is_some()
    }

    fn open_files_max(&self) -> u64 {
        baton_host::nginx::limits::open_files_max()
    }

    fn web_user(&self) -> &'static str {
        site::web_user()
    }

    fn survey_nginx(&self, group: &GroupName, domains: &[Domain]) -> Result<NginxSurvey, String> {
        NginxSurvey::read(group, domains)
    }

    fn nginx_config(&self) -> Result<String, String> {
        if self.has_binary("nginx") { run_command(&["nginx", "-T"]) } else { Ok(String::new()) }
    }

    fn certified_domains(&self, group: &GroupName) -> (Vec<Domain>, PathBuf) {
        CertificateManager::new(Path::new(DATA_DIR), group).into_record()
    }

    fn has_welcome_page(&self) -> bool {
        let pages = self.list(Path::new("/var/www/html"));
        Path::new(DEFAULT_SITE).is_symlink()
            && pages.iter().all(|page| page.ends_with("index.nginx-debian.html"))
            && run_command(&["dpkg", "--verify", "nginx-common"])
                .is_ok_and(|it| !it.contains("sites-available/default"))
    }

    fn preview_site(&self, group: &GroupName, grant: &SiteGrant) -> String {
        preview(group, grant)
    }

    fn certificate_terms(&self) -> String {
        certbot::terms()
    }

    fn config_text(&self) -> Result<String, String> {
        super::config_text()
    }

    fn parse_config(&self, text: &str) -> Result<Config, String> {
        super::parse_config(text)
    }
}
