//! Delivers a notification by SMTP.

use lettre::transport::smtp::AsyncSmtpTransportBuilder;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use super::failure::{DeliveryError, DeliveryErrorKind};
use super::message::NotificationMessage;
use baton_api::http_client::{describe_root_cause, trusted_certificates};
use baton_host::config::EmailConfig;

/// Delivers a message. Dropping the future stops the attempt.
pub(super) async fn send(
    config: &EmailConfig,
    message: &NotificationMessage<'_>,
) -> Result<(), DeliveryError> {
    let mail = message.email(config).map_err(|error| error.to_string())?;
    let result = transport(config)?.build::<Tokio1Executor>().send(mail).await.map(drop);
    result.map_err(|error| {
        let kind = match (error.is_permanent(), error.status().map(u16::from)) {
            // These codes concern the connection or the login, not the message. A retry can
            // succeed, for example with a new password file.
            (_, Some(421 | 530 | 534 | 535)) => DeliveryErrorKind::Unreachable,
            (true, _) => DeliveryErrorKind::Rejected,
            (false, None) if !error.is_client() => DeliveryErrorKind::Unreachable,
            (false, _) => DeliveryErrorKind::Failed,
        };
        DeliveryError { reason: format!("the mail server: {}", describe_root_cause(&error)), kind }
    })
}

/// Returns whether the configuration rules out a connection without TLS. The password from a file
/// is never sent unencrypted.
fn needs_tls(config: &EmailConfig) -> bool {
    config.login.is_some() || Url::parse(&config.server).is_ok_and(|url| url.scheme() == "smtps")
}

fn transport(config: &EmailConfig) -> Result<AsyncSmtpTransportBuilder, String> {
    let url = Url::parse(&config.server).map_err(|error| format!("smtp: {error}"))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let (tls, port) = match (url.scheme(), needs_tls(config)) {
        ("smtps", _) => (Tls::Wrapper(tls_parameters(host, true)?), 465),
        (_, true) => (Tls::Required(tls_parameters(host, true)?), 25),
        // As between mail servers, any certificate is better than no encryption. Many relays have
        // only a self-signed one.
        (_, false) => (Tls::Opportunistic(tls_parameters(host, false)?), 25),
    };
    // Mail servers reject a client that calls itself localhost, so use the host name. A path in the
    // URL overrides it.
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = Some(url.path().trim_matches('/').to_owned()).filter(|name| !name.is_empty());
    let transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host)
        .port(url.port().unwrap_or(port))
        .tls(tls)
        .hello_name(ClientId::Domain(name.unwrap_or(hostname)));
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (user, password) = match (&config.login, url.password()) {
        (Some((user, path)), _) => {
            let password = std::fs::File::open(path)
                .and_then(baton_files::file::read_secret)
                .map_err(|error| format!("{}: {error}", path.display()))?;
            (user.clone(), password)
        }
        (None, Some(password)) => (decode(url.username()), decode(password)),
        (None, None) => return Ok(transport),
    };
    Ok(transport.credentials(Credentials::new(user, password)))
}

fn tls_parameters(host: &str, is_verified: bool) -> Result<TlsParameters, String> {
    // One certificate that cannot be parsed must not invalidate all the others.
    let is_usable = |certificate: &CertificateDer<'static>| {
        RootCertStore::empty().add(certificate.clone()).is_ok()
    };
    let trusted = trusted_certificates()
        .into_iter()
        .filter(is_usable)
        .filter_map(|it| Certificate::from_der(it.to_vec()).ok());
    let builder = TlsParameters::builder(host.to_owned()).certificate_store(CertificateStore::None);
    trusted
        .fold(builder, |builder, it| builder.add_root_certificate(it))
        .dangerous_accept_invalid_certs(!is_verified)
        .build_rustls()
        .map_err(|error| describe_root_cause(&error))
}
