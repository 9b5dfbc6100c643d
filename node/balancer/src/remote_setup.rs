//! Remote setup of a balancer, for `--balancer`. If a group's definition names this node as a
//! balancer, another node can ask it to run `baton lb … --apply` for that group.
//!
//! That command restarts the daemon, so it runs as a separate process and leaves its result in a
//! file.

use std::fs::{self};
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_base::id::GroupName;
use baton_protocol::node::Node;
use baton_rollout::legacy_text::NOT_ASSIGNED;
use serde::{Deserialize, Serialize};

use crate::domains::SiteGrant;
use baton_api::fix::Fix;
use baton_api::settings::BalancerSetup;
use baton_api::shell::suggest;
use baton_api::systemctl::systemctl;
use baton_files::access::FileAccess;
use baton_host::config::Config;
use baton_host::provisioning_records::{self, UnfinishedProvisioning};
use baton_host::snippet_files;

/// Configuration of HAProxy on Debian and on Red Hat.
const HAPROXY_FILE: &str = "/etc/haproxy/haproxy.cfg";

/// Runs the command in its arguments. The output file is renamed to `.done` or `.failed` only when
/// the command has exited.
const SCRIPT: &str = r#"if "$@" >"$0.running" 2>&1; then mv "$0.running" "$0.done"; else mv "$0.running" "$0.failed"; fi"#;

/// Request from another node for the state of a group's balancer setup. The first such request
/// starts the setup.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BalancerSetupRequest {
    /// Group for which to set up the balancer.
    pub set_up_balancer: GroupName,
}

impl BalancerSetupRequest {
    /// Rejects a setup that no admin has requested, or that would send users to a server that
    /// nobody has admitted to the group.
    pub fn check(&self, local_node: &Node) -> Result<(), String> {
        let (cluster, name) = (local_node.cluster(), &self.set_up_balancer);
        let group = cluster.groups().get(name);
        if group.is_some_and(|group| {
            group.has_external_balancer() && group.members.contains_key(&local_node.id())
        }) {
            let is_provisioned =
                SiteGrant::load(name)?.is_some_and(|it| it.external_balancer.is_some());
            return is_provisioned.then_some(()).ok_or_else(|| {
                format!(
                    "it is not prepared for an outer balancer. Run there: {}",
                    suggest(Fix::prepare(name))
                )
            });
        }
        if !group.is_some_and(|it| it.lists_balancer(local_node.id())) {
            return Err(format!("no command {NOT_ASSIGNED} {name}"));
        }
        if let Some(group) = group.filter(|group| {
            !group.watchers.contains(&local_node.id())
                && !group.snippet_targets(local_node.id()).is_empty()
        }) {
            // The CLI retries when it sees this message. Meanwhile, another server passes on the
            // key that decrypts the snippets.
            let snippets = local_node.snippets(name).ok_or_else(|| format!(
                "it cannot read your own lines, although a command {NOT_ASSIGNED} {name}. Give them again: {}",
                suggest(Fix::set_group(name).option("--lines", "DIRECTORY"))
            ))?;
            if !snippet_files::are_active(
                name,
                &snippets.for_targets(&group.snippet_targets(local_node.id())),
            ) {
                return Err(format!(
                    "your own lines are missing. Run there: {}. To do without them, run there: {}",
                    suggest(Fix::prepare(name)),
                    suggest(Fix::apply_nginx(name))
                ));
            }
        }
        match group
            .into_iter()
            .flat_map(|it| it.members.keys())
            .find(|node| !cluster.may_read(name, **node))
        {
            Some(node) => Err(format!(
                "{0} has joined {name} by itself, and would get its users. To allow that: {fix}",
                cluster.node_name(*node),
                fix = suggest(Fix::admit(cluster.node_name(*node), name))
            )),
            None => Ok(()),
        }
    }

    /// Starts the setup, or reports its progress or result. Does blocking I/O.
    pub fn respond(&self, config: &Config) -> BalancerSetup {
        self.advance(config).unwrap_or_else(|reason| BalancerSetup::Failed { why: reason })
    }

    fn advance(&self, config: &Config) -> Result<BalancerSetup, String> {
        let (group, directory) = (&self.set_up_balancer, &config.run_dir);
        let base = directory.join(format!("{group}+balancer"));
        let file = |extension: &str| PathBuf::from(format!("{}.{extension}", base.display()));
        let describe_error = |error: std::io::Error| format!("{}: {error}", base.display());
        FileAccess::Private.ensure_directory(directory).map_err(describe_error)?;
        // The child inherits the lock as its stdin, and so holds it until it exits.
        let lock = FileAccess::Private.create_file(file("lock")).map_err(describe_error)?;
        if lock.try_lock().is_err() {
            return Ok(BalancerSetup::Working);
        }
        let take_output = |extension| {
            let text = fs::read_to_string(file(extension)).ok()?;
            fs::remove_file(file(extension)).ok().map(|()| text.trim().to_owned())
        };
        if let Some(words) = take_output("done") {
            return Ok(BalancerSetup::Done { words });
        }
        if let Some(reason) = take_output("failed") {
            return Err(reason.replace("baton: ", ""));
        }
        // A leftover `running` file means that an earlier setup was interrupted, so it runs again.
        if config.balancer.groups().any(|(it, _)| it == group) && take_output("running").is_none() {
            return Ok(BalancerSetup::Done { words: format!("its balancer has {group} already") });
        }
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", SCRIPT])
            .arg(&base)
            .arg(std::env::current_exe().map_err(describe_error)?);
        command.arg("--data-dir").arg(&config.data_dir).arg("--socket").arg(&config.api_socket);
        command.args(["lb"]).args(lb_arguments(config, group)?).args(["-g", group.as_str()]);
        let mut child = command.stdin(lock).spawn().map_err(describe_error)?;
        std::thread::spawn(move || child.wait());
        Ok(BalancerSetup::Working)
    }
}

/// Returns the arguments of `baton lb` for the balancer that runs here. A remote request must not
/// replace configuration that an admin has written.
fn lb_arguments(config: &Config, group: &GroupName) -> Result<Vec<&'static str>, String> {
    let manual_commands = format!("{}, or: {}", Fix::apply_nginx(group), Fix::apply_haproxy(group));
    match (is_unit_active("nginx"), is_unit_active("haproxy")) {
        (true, _) if SiteGrant::load(group)?.is_some_and(|it| it.external_balancer.is_some()) => {
            Ok(vec!["nginx", "--apply"])
        }
        _ if !config.balancer.manages_backends => {
            Err(format!("its node.toml has follow = false. Run there: {manual_commands}"))
        }
        (true, false) => Ok(vec!["nginx", "--apply"]),
        (false, true) if has_backend(Path::new(HAPROXY_FILE), group) => Err(format!(
            "HAProxy has a backend {group} already. To let baton take it over, run there: baton lb haproxy -g {group} --apply {HAPROXY_FILE}"
        )),
        (false, true) => Ok(vec!["haproxy", "--apply", HAPROXY_FILE]),
        (true, true) => Err(format!(
            "both nginx and HAProxy run there. Choose one, and run there: {manual_commands}"
        )),
        (false, false) => Err(format!(
            "neither nginx nor HAProxy runs there. Start one of them, and repeat this command. Or let baton set up nginx: {}",
            suggest(Fix::create_group(group).flag("--default-server"))
        )),
    }
}

fn is_unit_active(unit: &str) -> bool {
    systemctl(&["is-active", "--quiet", unit]).is_ok()
}

/// Returns whether baton may set up nginx for a group, because this server runs no balancer that an
/// admin has set up. Does blocking I/O.
pub fn has_no_custom_balancer(group: &GroupName) -> bool {
    // An earlier command may have been interrupted after it started nginx.
    let started_by_baton = || {
        let unfinished = provisioning_records::load::<UnfinishedProvisioning>(
            &UnfinishedProvisioning::path(group),
        );
        unfinished.ok().flatten().is_some_and(|record| record.has_new_nginx)
            || SiteGrant::load(group).ok().flatten().is_some_and(|grant| grant.is_default_server)
    };
    !is_unit_active("haproxy") && (!is_unit_active("nginx") || started_by_baton())
}

fn has_backend(file: &Path, group: &GroupName) -> bool {
    let text = String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
    text.lines().map(str::split_whitespace).any(|mut words| {
        matches!(words.next(), Some("backend" | "listen")) && words.next() == Some(group.as_str())
    })
}
