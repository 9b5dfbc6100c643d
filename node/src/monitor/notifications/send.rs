//! A single attempt to deliver a notification by webhook, e-mail or command.

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use tokio::process::Command;

use super::failure::{DeliveryError, DeliveryErrorKind};
use super::mail;
use super::message::NotificationMessage;
use baton_api::http_client;
use baton_host::config::{NotificationChannel, WebhookFormat};
use baton_service::command;
use baton_service::secrets::SecretRedactor;

/// A longer reason from a destination is not shown.
const REASON_BYTES_MAX: usize = 64;

/// Delivers a message. Dropping the future stops the attempt.
pub(super) async fn send(
    channel: &NotificationChannel,
    message: &NotificationMessage<'_>,
) -> Result<(), DeliveryError> {
    match channel {
        NotificationChannel::Webhook { address, format, headers } => {
            post_webhook(address, *format, headers, message).await
        }
        NotificationChannel::Email(config) => mail::send(config, message).await,
        NotificationChannel::Command(argv) => run_command(argv, message).await,
    }
}

async fn post_webhook(
    address: &str,
    format: WebhookFormat,
    headers: &[String],
    message: &NotificationMessage<'_>,
) -> Result<(), DeliveryError> {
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
    let response = request.send().await.map_err(http_client::describe_error)?;
    // A redirect counts as a failure, because nothing was delivered.
    if response.status().is_success() {
        return Ok(());
    }
    let status = response.status().as_u16();
    let kind = DeliveryErrorKind::from_status(status, http_client::retry_after(response.headers()));
    let body = http_client::read_text(response).await.unwrap_or_default();
    let reason = safe_reason(&body).map(|it| format!(" ({it})")).unwrap_or_default();
    Err(DeliveryError { reason: format!("the server answers with status {status}{reason}"), kind })
}

/// Returns the body if it is an error code like Slack's `channel_is_archived`. Any other text could
/// contain the secret URL.
fn safe_reason(body: &str) -> Option<&str> {
    let is_error_code = |text: &&str| text.bytes().all(|it| it.is_ascii_lowercase() || it == b'_');
    Some(body.trim())
        .filter(|text| (1..=REASON_BYTES_MAX).contains(&text.len()))
        .filter(is_error_code)
}

async fn run_command(
    argv: &[String],
    message: &NotificationMessage<'_>,
) -> Result<(), DeliveryError> {
    let [program, arguments @ ..] = argv else { return Ok(()) };
    let detail = message.event.detail.clone().unwrap_or_default().replace('\0', " ");
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("BATON_EVENT", message.event.kind.to_string())
        .env("BATON_SUMMARY", message.title())
        .env("BATON_DETAIL", detail)
        .env("BATON_JSON", message.json(WebhookFormat::Event).to_string());
    let output = command::run_logged(command, &SecretRedactor::default())
        .await
        .map_err(|error| format!("{program}: {error}"))?;
    // Everybody in the mesh can read the error, and the output may contain a secret.
    let exit_error = || {
        let message_text = format!(
            "{program} has ended with {}; its output is in journalctl -u baton",
            output.status
        );
        DeliveryError { reason: message_text, kind: DeliveryErrorKind::Failed }
    };
    output.status.success().then_some(()).ok_or_else(exit_error)
}
