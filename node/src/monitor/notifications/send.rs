//! Single attempt to deliver a message.

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use tokio::process::Command;

use super::failure::{Kind, Undelivered};
use super::mail;
use super::message::Message;
use baton_api::http_client;
use baton_host::config::{Channel, WebhookFormat};
use baton_service::command;
use baton_service::secrets::Secrets;

/// Longest reason of a destination that is shown.
const REASON_BYTES_MAX: usize = 64;

/// Delivers a message. Dropping the future stops the attempt.
pub(super) async fn send(channel: &Channel, message: &Message<'_>) -> Result<(), Undelivered> {
    match channel {
        Channel::Webhook { address, format, headers } => {
            post(address, *format, headers, message).await
        }
        Channel::Email(config) => mail::send(config, message).await,
        Channel::Command(words) => run(words, message).await,
    }
}

async fn post(
    address: &str,
    format: WebhookFormat,
    headers: &[String],
    message: &Message<'_>,
) -> Result<(), Undelivered> {
    let mut fields = HeaderMap::new();
    for header in headers {
        // The value may be a secret, so the error does not quote it.
        let field = header.split_once(':').and_then(|(name, value)| {
            Some((name.trim().parse::<HeaderName>().ok()?, value.trim().parse().ok()?))
        });
        let (name, value) =
            field.ok_or_else(|| "one of the headers is not NAME: VALUE".to_owned())?;
        fields.append(name, value);
    }
    fields.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
    let request =
        http_client::client()?.post(address).headers(fields).body(message.json(format).to_string());
    let answer = request.send().await.map_err(http_client::reason)?;
    // A redirect counts as a failure, because nothing was delivered.
    if answer.status().is_success() {
        return Ok(());
    }
    let status = answer.status().as_u16();
    let kind = Kind::of_status(status, http_client::retry_after(answer.headers()));
    let said = http_client::text(answer).await.unwrap_or_default();
    let reason = reason_in(&said).map(|it| format!(" ({it})")).unwrap_or_default();
    Err(Undelivered { why: format!("the server answers with status {status}{reason}"), kind })
}

/// Returns a reason as Slack gives one, such as `channel_is_archived`. Any other text may repeat the secret address.
fn reason_in(body: &str) -> Option<&str> {
    let is_word = |text: &&str| text.bytes().all(|it| it.is_ascii_lowercase() || it == b'_');
    Some(body.trim()).filter(|it| (1..=REASON_BYTES_MAX).contains(&it.len())).filter(is_word)
}

async fn run(words: &[String], message: &Message<'_>) -> Result<(), Undelivered> {
    let [program, arguments @ ..] = words else { return Ok(()) };
    let detail = message.event.detail.clone().unwrap_or_default().replace('\0', " ");
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("BATON_EVENT", message.event.kind.to_string())
        .env("BATON_SUMMARY", message.title())
        .env("BATON_DETAIL", detail)
        .env("BATON_JSON", message.json(WebhookFormat::Event).to_string());
    let ended = command::run_logged(command, &Secrets::default())
        .await
        .map_err(|error| format!("{program}: {error}"))?;
    // Everybody in the mesh can read the error, and the output may contain a secret.
    let failed = || {
        let why = format!(
            "{program} has ended with {}; its output is in journalctl -u baton",
            ended.status
        );
        Undelivered { why, kind: Kind::Failed }
    };
    ended.status.success().then_some(()).ok_or_else(failed)
}
