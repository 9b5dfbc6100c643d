//! Single attempt to deliver a message.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd as _;

use rustix::fs::{MemfdFlags, memfd_create};
use tokio::process::Command;

use super::message::Message;
use crate::config::{Channel, EmailConfig, WebhookFormat};
use crate::curl::CurlOptions;
use crate::service::command;
use crate::service::secrets::Secrets;

/// Delivers a message. Dropping the future stops the attempt.
pub(super) async fn send(channel: &Channel, message: &Message<'_>) -> Result<(), String> {
    match channel {
        Channel::Webhook { address, format, headers } => {
            post(address, *format, headers, message).await
        }
        Channel::Email(config) => mail(config, message).await,
        Channel::Command(words) => run(words, message).await,
    }
}

async fn post(
    address: &str,
    format: WebhookFormat,
    headers: &[String],
    message: &Message<'_>,
) -> Result<(), String> {
    let options = CurlOptions::default()
        .with("url", address)
        .with_flag("globoff")
        .with("header", "Content-Type: application/json")
        .with("data-raw", &message.json(format).to_string())
        .with("output", "/dev/null")
        .with("write-out", "%{http_code}");
    let options = headers.iter().fold(options, |options, header| options.with("header", header));
    // curl takes a redirect for a success, although nothing was delivered.
    let status = options.answer().await?;
    status
        .starts_with('2')
        .then_some(())
        .ok_or_else(|| format!("the server answers with status {status}"))
}

async fn mail(config: &EmailConfig, message: &Message<'_>) -> Result<(), String> {
    // The standard input of curl has the password, so the text comes from a file. That file is in memory, as the disk may be full.
    let file = memfd_create("e-mail", MemfdFlags::CLOEXEC)
        .map(File::from)
        .map_err(|error| error.to_string())?;
    (&file).write_all(message.email(config).as_bytes()).map_err(|error| error.to_string())?;
    let mut options = CurlOptions::default()
        .with("url", &config.server)
        .with("mail-from", &config.from)
        .with("upload-file", &format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
    options = config.to.iter().fold(options, |options, to| options.with("mail-rcpt", to));
    if let Some((user, path)) = &config.login {
        let password = std::fs::read_to_string(path)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        // A password never goes over a connection without TLS.
        options =
            options.with("user", &format!("{user}:{}", password.trim_end())).with_flag("ssl-reqd");
    }
    options.answer().await.map(drop)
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
