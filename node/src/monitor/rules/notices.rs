//! Notices in the status that are not problems: activities in progress, and advice for admins.

use std::collections::BTreeMap;

use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text::shorten;

use super::{Observations, groups};
use baton_api::fix::Fix;
use baton_api::fix::ShellContext;
use baton_api::health::{FollowerState, LocalSetup};
use baton_api::shell::suggest;
use baton_api::view::{
    GroupView, LISTED_NAMES_MAX, MaintenanceState, MessageLevel, RolloutState, RolloutView,
    ServiceState, StatusMessage, first_line, list_names,
};

/// Returns the activities, and then the advice.
pub fn collect(observations: &Observations) -> Vec<StatusMessage> {
    let (status, mut notices) = (&observations.status, Notices(Vec::new()));
    status
        .node
        .as_ref()
        .and(status.level.as_ref())
        .and_then(|level| level.describe_next_raise())
        .iter()
        .for_each(|text| notices.add_advice(text));
    for group in &status.groups {
        notices.add_suspensions(group);
        notices.add_servers(group);
        notices.add_settings(group);
        notices.add_outdated_sites(group, &status.local_setups);
        group.last_rollout.iter().for_each(|rollout| notices.add_rollout(rollout));
    }
    for (group, site) in status.sites.iter().filter(|(_, site)| site.usual_status == Some(404)) {
        let address = site
            .views
            .iter()
            .filter(|view| view.status == site.usual_status)
            .find_map(|view| view.address.as_ref());
        address.iter().for_each(|address| {
            notices
                .add_advice(format!("{group}: {address} has always answered 404 with this release"))
        });
    }
    notices.add_background_work(observations);
    status.caveats().for_each(|text| notices.add_advice(text));
    notices.0.sort_by_key(|notice| notice.level);
    notices.0
}

struct Notices(Vec<StatusMessage>);

impl Notices {
    fn push(&mut self, level: MessageLevel, text: &str) {
        self.0.push(StatusMessage { level, text: shorten(first_line(text), REASON_BYTES_MAX) });
    }

    fn add_activity(&mut self, text: impl AsRef<str>) {
        self.push(MessageLevel::Activity, text.as_ref());
    }

    fn add_advice(&mut self, text: impl AsRef<str>) {
        self.push(MessageLevel::Advice, text.as_ref());
    }

    fn add_suspensions(&mut self, group: &GroupView) {
        let name = &group.name;
        for (kind, suspension) in &group.suspensions {
            let (kind, since) = (kind.name(), baton_api::view::format_local_time(suspension.since));
            self.add_activity(format!(
                "{name}: {kind} since {since}, by {}: {}. To end it: {}",
                suspension.person,
                suspension.reason,
                suggest(Fix::end_suspension(kind, name))
            ));
        }
        for (lag, servers) in &group.lags {
            self.add_activity(format!("{name}: {}", lag.describe(name, servers)));
        }
    }

    fn add_servers(&mut self, group: &GroupView) {
        let name = &group.name;
        let mut starting_servers = group
            .unavailable
            .iter()
            .filter(|(server, _)| group.states.get(*server) == Some(&ServiceState::Starting));
        for (server, reason) in starting_servers.by_ref().take(LISTED_NAMES_MAX) {
            self.add_activity(format!("{name}: {server} is {reason}"));
        }
        if let more @ 1.. = starting_servers.count() {
            self.add_activity(format!(
                "{name}: and {more} more: {}",
                suggest(Fix::show_rollout(name))
            ));
        }
        let new_server_count = group
            .members
            .saturating_sub(group.counted + group.quarantined.len() + group.absent.len());
        if new_server_count > 0 && group.version.is_some() && group.serving.is_some() {
            self.add_activity(format!(
                "{name}: new servers that are not ready yet: {new_server_count}. If that lasts: {}",
                suggest(Fix::doctor())
            ));
        }
        for server in group.front.off.iter().filter(|_| !group.watchers.is_empty()) {
            self.add_advice(format!(
                "{name}: rollouts go on without the balancer on {server}, until that server is back. For a new machine: {}",
                suggest(Fix::replace_host(format!("USER@{server}")))
            ));
        }
        if let Some(first_absent) = group.absent.first() {
            self.add_advice(format!(
                "{name}: rollouts go on without {}: an absent server catches up when it is back. If it is gone for good: {}",
                list_names(&group.absent),
                suggest(Fix::remove_server(first_absent).flag("--keep-token"))
            ));
        }
    }

    fn add_outdated_sites(&mut self, group: &GroupView, setups: &BTreeMap<String, LocalSetup>) {
        let name = &group.name;
        let servers = setups
            .iter()
            .filter(|(_, setup)| setup.outdated_sites.iter().any(|site| site.as_str() == name));
        let servers = Vec::from_iter(servers.map(|(server, _)| server.clone()));
        // The update of a site of baton 0.5 has the same command.
        if !servers.is_empty() && group.front.old_sites.is_empty() {
            self.add_advice(format!(
                "{name}: the site in nginx on {} is that of baton 0.6, and can give the service a wrong scheme or port; {}",
                list_names(&servers),
                groups::site_update_fix(group).to_text(&ShellContext::default())
            ));
        }
    }

    fn add_settings(&mut self, group: &GroupView) {
        let (name, restart_steps) = (
            &group.name,
            Vec::from_iter(
                groups::restart_fixes(group)
                    .iter()
                    .map(|fix| fix.to_text(&ShellContext::default())),
            )
            .join("; "),
        );
        for server in &group.settings.leaving {
            self.add_advice(format!(
                "{name}: {server} is to leave, and serves until its turn: {}",
                suggest(Fix::restart_server(name, server))
            ));
        }
        if !group.outdated.is_empty() {
            let names = list_names(&group.outdated);
            let text = format!(
                "{name}: settings have changed since the service was started on {names}; to apply them: {restart_steps}"
            );
            self.add_advice(text);
        }
        if !group.settings.pending.is_empty() && !group.has_aborted_change() {
            let names = list_names(&Vec::from_iter(group.settings.pending.iter().cloned()));
            self.add_advice(format!("{name}: a change of {names} waits for the next deployment; to apply it now: {restart_steps}"));
        }
        if !group.overrides.is_empty() {
            let servers = Vec::from_iter(
                group
                    .overrides
                    .iter()
                    .map(|(server, names)| format!("{server} ({})", names.join(", "))),
            );
            self.add_advice(format!(
                "{name}: node.toml or its env_file overrides settings of the group on {}",
                list_names(&servers)
            ));
        }
    }

    fn add_rollout(&mut self, rollout: &RolloutView) {
        let (RolloutView { group: name, version, .. }, title) = (rollout, rollout.title());
        match rollout.phase {
            RolloutState::Forward | RolloutState::RollingBack => {
                self.add_activity(format!("{name}: {title}: {}", rollout.describe_progress()));
                if let Some(reason) = &rollout.suspicion {
                    self.add_activity(format!("{name}: it waits for more requests: {reason}"));
                }
            }
            RolloutState::Paused if rollout.awaits_approval => {
                self.add_activity(format!(
                    "{name}: {title}: {}",
                    rollout.reason.as_deref().unwrap_or_default()
                ));
            }
            RolloutState::RolledBack => {
                let subject = if rollout.settings_only_change().is_some() {
                    &format!("the {title}")
                } else {
                    version
                };
                self.add_advice(format!(
                    "{name}: {subject} was rolled back. For the reason: {}",
                    suggest(Fix::show_rollout(name))
                ));
            }
            _ => {}
        }
    }

    fn add_background_work(&mut self, observations: &Observations) {
        let status = &observations.status;
        for (group, servers) in &status.uncleared {
            let servers = list_names(&Vec::from_iter(servers.iter().map(String::as_str)));
            let cause = if status.groups.iter().any(|view| view.name == *group) {
                "has lost servers"
            } else {
                "was removed"
            };
            self.add_activity(format!(
                "{group} {cause}, and its service has not stopped yet on {servers}"
            ));
        }
        for release in &status.spreading {
            self.add_activity(format!(
                "{} {} is spreading: {}",
                release.service, release.version, release.spread
            ));
        }
        let mut open_maintenance =
            Vec::from_iter(status.maintenance.iter().filter(|work| !work.is_stuck()));
        // Many servers may wait for the same reason, so they share one notice.
        while let Some(first) = open_maintenance.first().copied() {
            let is_similar = |work: &mut &baton_api::view::MaintenanceView| {
                work.id == first.id
                    || (first.state == MaintenanceState::Waiting
                        && (work.state, &work.work, &work.reason)
                            == (first.state, &first.work, &first.reason))
            };
            let similar_servers = Vec::from_iter(
                open_maintenance.extract_if(.., is_similar).skip(1).map(|work| work.node.as_str()),
            );
            self.add_activity(first.to_string());
            if !similar_servers.is_empty() {
                self.add_activity(format!("the same for {}", list_names(&similar_servers)));
            }
        }
        let followers = observations.per_server(&status.followers, |node| &node.followers);
        for (server, FollowerState { group, source, waits, .. }) in
            followers.filter(|(_, state)| state.obstacle.is_none() && !state.is_held_up)
        {
            let server =
                if status.node.as_deref() == Some(server) { "this server" } else { server };
            match waits {
                Some(reason) => {
                    self.add_activity(format!("{group}: {server} follows {source}; {reason}"))
                }
                None => self.add_advice(format!("{group}: {server} follows {source}")),
            }
        }
    }
}
