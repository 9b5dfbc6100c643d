//! Change of the servers in a running HAProxy by the node beside it, under a [`Mandate`].

use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::agent::server_list::ServerList;

use super::apply::run_reload;
use super::installation::Installation;
use super::mandate::Mandate;
use super::trial::{LOADS_WITHIN, Trial, Verdict};
use super::{Edit, Request, lookup, server_list, settings};
use crate::checks::{Checks, loaded_by};
use crate::haproxy::HaProxy;
use crate::state_file::{self, Coming, NextPorts};
use baton_api::client::Client;
use baton_api::view::BalancerView;

/// Backend of one group, while the lock is held.
pub struct Relisting<'a> {
    /// Client for the node on this machine.
    pub client: &'a Client,
    /// Data directory of that node.
    pub data_dir: &'a Path,
    /// Group whose servers the backend has.
    pub group: &'a GroupName,
    /// Mandate as it is to be stored.
    pub mandate: Mandate,
}

impl Relisting<'_> {
    /// Gives the backend the servers of `next`. HAProxy checks the file first. If a ready server then goes down, the old file returns.
    ///
    /// # Errors
    /// The list is as it was, for this reason.
    pub(crate) async fn change_haproxy(&mut self, next: &ServerList) -> Result<(), String> {
        let haproxy = Installation::of(&self.mandate.file).map_err(|it| it.message)?;
        let before = haproxy.read().map_err(|it| it.message)?;
        let view = self.client.balancer(self.group).await.map_err(|it| it.message)?;
        // The reload would put a person's unfinished edit into use, and the way back would have it, too.
        if let Some(file) = haproxy.changed_after(loaded_by(&view.socket).await?) {
            return Err(format!("{} has an edit that HAProxy has not loaded", file.display()));
        }
        let view = BalancerView { servers: server_list::servers(next), ..view };
        let after = self.edited(&haproxy, &before, &view, next).await?;
        let running = Checks::read(&view.socket).await?;
        let states =
            HaProxy { socket: view.socket.clone(), backends: [].into() }.read().await?.states;
        let checks_take = settings::time_of_checks(&haproxy.whole(&after), &self.mandate.backend);
        self.mandate.untried = Some([before, after.clone()]);
        self.mandate.untried_ports = new_ports(&self.mandate.list, next);
        self.store()?;
        let tried = async {
            haproxy.write(&after).map_err(|it| it.message)?;
            let Mandate { backend, untried_ports: ports, .. } = &self.mandate;
            state_file::announce(&view.state_file, &Coming { backend, ports, states: &states })
                .map_err(|error| format!("{}: {error}", view.state_file.display()))?;
            run_reload(&self.mandate.reload)?;
            let trial = Trial {
                client: self.client,
                view: &view,
                socket: &view.socket,
                backend,
                before: Some(&running),
            };
            match trial.run(Some(running.process), checks_take).await {
                Verdict::Passes(_) => Ok(()),
                Verdict::Harms(harm) => {
                    Err(format!("with the new file, {harm}, although its service is ready"))
                }
                Verdict::NotLoaded => {
                    Err(format!("no new process of HAProxy has answered within {LOADS_WITHIN:?}"))
                }
            }
        };
        if let Err(why) = tried.await {
            return Err(match self.undo() {
                Ok(()) => format!("{why}. The old file stays in use"),
                Err(second) => format!("{why}. The old file could not be restored: {second}"),
            });
        }
        self.mandate.list.clone_from(next);
        self.end_trial()
    }

    fn end_trial(&mut self) -> Result<(), String> {
        (self.mandate.untried, self.mandate.untried_ports) = Default::default();
        self.store()
    }

    async fn edited(
        &self,
        haproxy: &Installation,
        text: &str,
        view: &BalancerView,
        next: &ServerList,
    ) -> Result<String, String> {
        let Mandate { backend, further, no_cookie, list, .. } = &self.mandate;
        let request = Request {
            group: self.group.clone(),
            backend: Some(backend.clone()),
            httpchk: None,
            http2: false,
            no_cookie: *no_cookie,
            reload: None,
        };
        let groups = self.client.status().await.map_err(|it| it.message)?.groups;
        let groups = Vec::from_iter(groups.into_iter().map(|group| group.name));
        let edit = Edit {
            request: &request,
            files: &haproxy.files,
            view,
            groups: &groups,
            lookup: &lookup(),
        };
        let backends = Vec::from_iter([backend].into_iter().chain(further).map(String::as_str));
        server_list::changed(&edit, text, &backends, [list, next])
    }

    /// Takes back a change whose trial has failed, or was cut short by the end of a daemon. A person's later edit stays.
    ///
    /// # Errors
    /// HAProxy does not get the old file.
    pub fn undo(&mut self) -> Result<(), String> {
        let Some([before, after]) = self.mandate.untried.clone() else { return Ok(()) };
        let haproxy = Installation::of(&self.mandate.file).map_err(|it| it.message)?;
        if haproxy.read().map_err(|it| it.message)? == after {
            haproxy.write(&before).map_err(|it| it.message)?;
            run_reload(&self.mandate.reload)?;
        }
        self.end_trial()
    }

    /// Stores the mandate.
    pub fn store(&self) -> Result<(), String> {
        let stored = self.mandate.store(self.data_dir, self.group);
        stored.map_err(|error| format!("{}: {error}", self.data_dir.display()))
    }
}

/// Returns the ports that change, and those of the slots that are added to a server with two.
fn new_ports(list: &ServerList, next: &ServerList) -> NextPorts {
    let slots = next.iter().flat_map(|(name, entry)| {
        entry.ports.balanced_slots().map(move |slot| (name, entry, slot))
    });
    let moved = slots.filter_map(|(name, entry, slot)| {
        let port = entry.ports.for_slot(slot)?;
        let listed = list.get(name).filter(|it| it.ports.balanced_slots().any(|own| own == slot));
        let is_new = match listed {
            Some(listed) => listed.ports.for_slot(slot)? != port,
            // Only the agent knows which of two slots serves.
            None => entry.ports.agent_check.is_some() && entry.ports.balanced_slots().count() > 1,
        };
        is_new.then(|| (slot.with_name(name).to_string(), port))
    });
    moved.collect_map()
}
