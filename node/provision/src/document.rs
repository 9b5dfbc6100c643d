//! Changes a group's document on a server, without overwriting what someone else changes meanwhile.

use baton_api::client::ApiClient;
use baton_api::document::{CONFLICT_TIMEOUT, DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, Exit};
use baton_api::wait::{Unmet, wait_until};
use baton_base::id::GroupName;
use baton_document::GroupDocument;

/// Repeats a change, which reads the document anew each time, while it ends in a conflict.
pub async fn retry_conflicts<T, F: Future<Output = Result<T, CommandError>>>(
    change: impl Fn() -> F,
) -> Result<T, CommandError> {
    let attempt = || async {
        change().await.map_err(|failed| match failed.exit {
            Exit::Conflict => Unmet::NotYet(failed),
            _ => Unmet::Failed(failed),
        })
    };
    wait_until(CONFLICT_TIMEOUT, attempt).await
}

/// Applies `edit` to the document. It provisions no server, and does not check that new servers are
/// like the others.
pub async fn edit(
    client: &ApiClient,
    group: &GroupName,
    edit: impl Fn(&mut GroupDocument),
) -> Result<(), CommandError> {
    submit(client, group, |request| edit(&mut request.document)).await
}

/// Lets each balancer check its certificates again.
pub async fn check_certificates(client: &ApiClient, group: &GroupName) -> Result<(), CommandError> {
    submit(client, group, |request| request.checks_certificates = true).await
}

async fn submit(
    client: &ApiClient,
    group: &GroupName,
    edit: impl Fn(&mut DocumentRequest),
) -> Result<(), CommandError> {
    retry_conflicts(|| async {
        let DocumentView { document, generation, .. } = client.document(group).await?;
        let mut request = DocumentRequest {
            dry_run: false,
            as_is: true,
            ..DocumentRequest::preview(document, generation)
        };
        edit(&mut request);
        client.replace_document(group, &request).await.map(drop)
    })
    .await
}
