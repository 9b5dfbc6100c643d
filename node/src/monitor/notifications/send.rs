//! Single attempt to deliver a message.

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use tokio::process::Command;

use super::mail;
use super::message::Message;
use crate::config::{Channel, WebhookFormat};
use crate::host::http_client;
use crate::service::command;
use crate::service::secrets::Secrets;

/// Delivers a message. Dropping the future stops the attempt.
pub(super) async fn send(channel: &Channel, message: &Message<'_>) -> Result<(), String> {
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
) -> Result<(), String> {
    let mut fields = HeaderMap::new();
    for header in headers {
        // The value may be a secret, so the error does not quote it.
        let field = header.split_once(':').and_then(|(name, value)| {
            Some((name.trim().parse::<HeaderName>().ok()?, value.trim().parse().ok()?))
        });
        let (name, value) = field.ok_or("one of the headers is not NAME: VALUE")?;
        fields.append(name, value);
    }
    fields.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
    let request =
        http_client::client()?.post(address).headers(fields).body(message.json(format).to_string());
    // A redirect counts as a failure, because nothing was delivered.
    match request.send().await.map_err(http_client::reason)?.status().as_u16() {
        200..300 => Ok(()),
        status => Err(format!("the server answers with status {status}")),
    }
}

async fn run(words: &[String], message: &Message<'_>) -> Result<(), String> {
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
        format!("{program} has ended with {}; its output is in journalctl -u baton", ended.status)
    };
    ended.status.success().then_some(()).ok_or_else(failed)
}
