//! Lets the node change the server list of a running HAProxy, for a backend that it manages (see
//! [`ManagedUpstream`]).

use std::path::Path;

use baton_agent::server_list::ServerList;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;

use super::apply::run_reload;
use super::installation::HaProxyInstallation;
use super::managed_upstream::ManagedUpstream;
use super::trial::{RELOAD_TIMEOUT, ReloadOutcome, ReloadTrial};
use super::{BackendEdit, HaProxyRequest, resolver, server_list, settings};
use crate::haproxy::HaProxyClient;
use crate::haproxy_checks::{HealthSnapshot, config_loaded_by};
use crate::state_file::{self, NextPorts, PendingChanges};
use baton_api::client::ApiClient;
use baton_api::view::BalancerView;

/// Update of one group's server list. The caller holds the lock on the balancer's files.
pub struct ServerListUpdate<'a> {
    /// Client for the node on this machine.
    pub client: &'a ApiClient,
    /// Data directory of that node.
    pub data_dir: &'a Path,
    /// Group whose servers the backend has.
    pub group: &'a GroupName,
    /// Record as it will be stored.
    pub managed: ManagedUpstream,
}

impl ServerListUpdate<'_> {
    /// Changes the backend's servers to `new_list`. HAProxy validates the file first. If a ready
    /// server then goes down, the old file is restored. After an error, the list is unchanged.
    pub(crate) async fn update_haproxy(&mut self, new_list: &ServerList) -> Result<(), String> {
        let haproxy = HaProxyInstallation::for_file(&self.managed.file).map_err(|it| it.message)?;
        let old_text = haproxy.read().map_err(|it| it.message)?;
        let view = self.client.balancer(self.group).await.map_err(|it| it.message)?;
        // The reload would activate an admin's unfinished edit, and the text saved for an undo
        // would contain it too.
        if let Some(file) = haproxy.changed_after(config_loaded_by(&view.socket).await?) {
            return Err(format!("{} has an edit that HAProxy has not loaded", file.display()));
        }
        let view = BalancerView { servers: server_list::to_servers(new_list), ..view };
        let new_text = self.edit_file(&haproxy, &old_text, &view, new_list).await?;
        let health_before = HealthSnapshot::read(&view.socket).await?;
        let states = HaProxyClient { socket: view.socket.clone(), backends: [].into() }
            .read()
            .await?
            .servers_state;
        let check_duration =
            settings::check_duration(&haproxy.full_text(&new_text), &self.managed.backend);
        self.managed.unverified_edit = Some([old_text, new_text.clone()]);
        self.managed.unverified_ports = new_ports(&self.managed.list, new_list);
        self.store()?;
        let write_and_verify = async {
            haproxy.write(&new_text).map_err(|it| it.message)?;
            let ManagedUpstream { backend, unverified_ports: ports, .. } = &self.managed;
            state_file::write_pending(
                &view.state_file,
                &PendingChanges { backend, ports, states: &states },
            )
            .map_err(|error| format!("{}: {error}", view.state_file.display()))?;
            run_reload(&self.managed.reload)?;
            let trial = ReloadTrial {
                client: self.client,
                view: &view,
                socket: &view.socket,
                backend,
                health_before: Some(&health_before),
            };
            match trial.run(Some(health_before.pid), check_duration).await {
                ReloadOutcome::Passed(_) => Ok(()),
                ReloadOutcome::Harmful(failure) => {
                    Err(format!("with the new file, {failure}, although its service is ready"))
                }
                ReloadOutcome::NotLoaded => {
                    Err(format!("no new process of HAProxy has answered within {RELOAD_TIMEOUT:?}"))
                }
            }
        };
        if let Err(reason) = write_and_verify.await {
            return Err(match self.undo() {
                Ok(()) => format!("{reason}. The old file stays in use"),
                Err(undo_error) => {
                    format!("{reason}. The old file could not be restored: {undo_error}")
                }
            });
        }
        self.managed.list.clone_from(new_list);
        self.finish_trial()
    }

    fn finish_trial(&mut self) -> Result<(), String> {
        (self.managed.unverified_edit, self.managed.unverified_ports) = Default::default();
        self.store()
    }

    async fn edit_file(
        &self,
        haproxy: &HaProxyInstallation,
        text: &str,
        view: &BalancerView,
        new_list: &ServerList,
    ) -> Result<String, String> {
        let ManagedUpstream { backend, extra_backends: further, no_cookie, list, .. } =
            &self.managed;
        let request = HaProxyRequest {
            group: self.group.clone(),
            backend: Some(backend.clone()),
            httpchk: None,
            http2: false,
            no_cookie: *no_cookie,
            reload: None,
        };
        let groups = self.client.status().await.map_err(|it| it.message)?.groups;
        let groups = Vec::from_iter(groups.into_iter().map(|group| group.name));
        let edit = BackendEdit {
            request: &request,
            files: &haproxy.files,
            view,
            groups: &groups,
            lookup: &resolver(),
        };
        let backends = Vec::from_iter([backend].into_iter().chain(further).map(String::as_str));
        server_list::update_text(&edit, text, &backends, [list, new_list])
    }

    /// Reverts a change whose trial failed, or was interrupted when the daemon stopped. If an admin
    /// has edited the file since, it is left alone.
    pub fn undo(&mut self) -> Result<(), String> {
        let Some([old_text, new_text]) = self.managed.unverified_edit.clone() else {
            return Ok(());
        };
        let haproxy = HaProxyInstallation::for_file(&self.managed.file).map_err(|it| it.message)?;
        if haproxy.read().map_err(|it| it.message)? == new_text {
            haproxy.write(&old_text).map_err(|it| it.message)?;
            run_reload(&self.managed.reload)?;
        }
        self.finish_trial()
    }

    pub fn store(&self) -> Result<(), String> {
        let stored = self.managed.store(self.data_dir, self.group);
        stored.map_err(|error| format!("{}: {error}", self.data_dir.display()))
    }
}

/// Returns the ports that change, and the ports of the slots that are added to a server with two
/// slots.
fn new_ports(list: &ServerList, new_list: &ServerList) -> NextPorts {
    let slots = new_list.iter().flat_map(|(name, entry)| {
        entry.ports.balanced_slots().map(move |slot| (name, entry, slot))
    });
    let changed_ports = slots.filter_map(|(name, entry, slot)| {
        let port = entry.ports.for_slot(slot)?;
        let old_entry = list
            .get(name)
            .filter(|listed| listed.ports.balanced_slots().any(|other| other == slot));
        let is_new = match old_entry {
            Some(old_entry) => old_entry.ports.for_slot(slot)? != port,
            // Only the agent knows which of two slots serves.
            None => entry.ports.agent_check.is_some() && entry.ports.balanced_slots().count() > 1,
        };
        is_new.then(|| (slot.with_name(name).to_string(), port))
    });
    changed_ports.collect_map()
}
