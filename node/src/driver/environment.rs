//! Requests for the environment of a service.

use baton_protocol::id::GroupName;
use tokio::sync::oneshot;

use super::Driver;
use crate::service::environment::{ServiceEnvironment, environment};

impl Driver {
    /// Finds out the environment of a group's service, in the background.
    pub(super) fn find_environment(
        &self,
        group: GroupName,
        answer: oneshot::Sender<Result<ServiceEnvironment, String>>,
    ) {
        let Some((launcher, runner)) = self.task_runner(&group) else {
            let text = format!("this server runs no service of the group {group}");
            return drop(answer.send(Err(text)));
        };
        tokio::spawn(async move { answer.send(environment(&launcher, runner).await) });
    }
}
