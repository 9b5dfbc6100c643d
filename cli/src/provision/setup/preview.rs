//! Computes provisioning plans for machines that do not have baton yet, so that the admin can
//! confirm before anything is installed.

use std::fs::File;
use std::io::{self, Cursor, Read as _};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use baton_api::exit::CommandError;
use baton_provision::provisioning::{PlanSummary, ProvisionRequest};
use serde_json::json;

use super::ServerSetup;
use crate::package::{PackageSet, ServerPlatform};
use crate::provision::parallel::run_on_all;
use crate::ssh::{Input, SshSession, without_user};

impl ServerSetup {
    /// Returns each machine with the changes that these requests would make there.
    pub async fn preview(
        &self,
        requests: &[ProvisionRequest],
    ) -> Result<Vec<(String, PlanSummary)>, CommandError> {
        let plan = |(_, remote): &(_, SshSession)| {
            let (packages, remote, requests) =
                (Arc::clone(&self.packages), remote.clone(), requests.to_vec());
            async move {
                Ok((without_user(&remote.host).to_owned(), plan(&packages, &remote, requests)?))
            }
        };
        run_on_all(self.servers.iter().map(plan).collect(), "Nothing was changed").await
    }
}

/// Computes the plan by running the package's binary from a temporary directory.
fn plan(
    packages: &PackageSet,
    remote: &SshSession,
    mut requests: Vec<ProvisionRequest>,
) -> Result<PlanSummary, CommandError> {
    let mut combined_plan = PlanSummary::default();
    requests.retain(ProvisionRequest::needs_provisioning);
    if requests.is_empty() {
        return Ok(combined_plan);
    }
    // A request may hold secrets. It is sent on standard input ahead of the package, so it reaches
    // neither the disk nor the process list.
    let json_line = format!("{}\n", json!(requests));
    let package = packages.choose(&remote.host, &ServerPlatform::detect_remote(remote)?)?;
    let (mut input, (reader, mut writer)) =
        (Cursor::new(json_line).chain(package.open()?), io::pipe().map_err(CommandError::error)?);
    std::thread::spawn(move || io::copy(&mut input, &mut writer));
    // `/tmp` may be mounted with `noexec`.
    let command = r#"printf %s "$requests" | "$program" plan-provisioning || exit"#;
    let script =
        format!("IFS= read -r requests\n{}", package.kind.unpack_script("/var/lib", command));
    let output = remote.run(&script, Input::File(File::from(OwnedFd::from(reader))))?;
    if !output.succeeded {
        return Err(output.to_error(&remote.host));
    }
    let plans: Vec<PlanSummary> =
        serde_json::from_slice(output.stdout.as_bytes()).map_err(|error| {
            CommandError::error(format!("{}: its plan cannot be read: {error}", remote.host))
        })?;
    for mut request_plan in plans {
        request_plan.changes.retain(|change| !combined_plan.changes.contains(change));
        combined_plan.changes.extend(request_plan.changes);
        combined_plan.snippet_hashes.extend(request_plan.snippet_hashes);
        combined_plan.notes.extend(request_plan.notes);
    }
    Ok(combined_plan)
}
