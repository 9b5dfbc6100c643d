//! Delivery of an e-mail to a mail server.

use lettre::address::{Address, Envelope};
use lettre::transport::smtp::AsyncSmtpTransportBuilder;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use super::message::Message;
use crate::config::EmailConfig;
use crate::host::http_client::{cause, trusted_certificates};

/// Delivers a message. Dropping the future stops the attempt.
pub(super) async fn send(config: &EmailConfig, message: &Message<'_>) -> Result<(), String> {
    let address = |text: &String| {
        text.trim_matches(['<', '>']).parse::<Address>().map_err(|error| format!("{text}: {error}"))
    };
    let to = config.to.iter().map(address).collect::<Result<_, _>>()?;
    let envelope =
        Envelope::new(Some(address(&config.from)?), to).map_err(|error| error.to_string())?;
    let (text, (server, login)) = (message.email(config), transport(config)?);
    let attempt = async |server: AsyncSmtpTransportBuilder| {
        server.build::<Tokio1Executor>().send_raw(&envelope, text.as_bytes()).await
    };
    let sent = match login {
        None => attempt(server).await,
        Some(login) => match attempt(server.clone().credentials(login)).await {
            // A relay that knows its clients by their address offers no login. One that needs a login refuses the message.
            Err(error)
                if error.is_client() && cause(&error).contains("authentication mechanism") =>
            {
                attempt(server).await
            }
            sent => sent,
        },
    };
    sent.map(drop).map_err(|error| format!("the mail server: {}", cause(&error)))
}

fn transport(
    config: &EmailConfig,
) -> Result<(AsyncSmtpTransportBuilder, Option<Credentials>), String> {
    let url = Url::parse(&config.server).map_err(|error| format!("smtp: {error}"))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    // A password file is never sent over a connection without TLS. The mail server on this machine often has no valid certificate.
    let (tls, port) = match (url.scheme(), &config.login) {
        ("smtps", _) => (Tls::Wrapper(tls(host)?), 465),
        (_, Some(_)) => (Tls::Required(tls(host)?), 25),
        (_, None) => (Tls::None, 25),
    };
    // Mail servers refuse a client that calls itself localhost. A path in the address gives another name.
    let own = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = Some(url.path().trim_matches('/').to_owned()).filter(|name| !name.is_empty());
    let transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host)
        .port(url.port().unwrap_or(port))
        .tls(tls)
        .hello_name(ClientId::Domain(name.unwrap_or(own)));
    let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (user, password) = match (&config.login, url.password()) {
        (Some((user, path)), _) => {
            let password = std::fs::File::open(path)
                .and_then(crate::host::file::read_secret)
                .map_err(|error| format!("{}: {error}", path.display()))?;
            (user.clone(), password)
        }
        (None, Some(password)) => (decoded(url.username()), decoded(password)),
        (None, None) => return Ok((transport, None)),
    };
    Ok((transport, Some(Credentials::new(user, password))))
}

fn tls(host: &str) -> Result<TlsParameters, String> {
    // One certificate that cannot be parsed must not cost all the others.
    let is_usable = |it: &CertificateDer<'static>| RootCertStore::empty().add(it.clone()).is_ok();
    let trusted = trusted_certificates()
        .into_iter()
        .filter(is_usable)
        .filter_map(|it| Certificate::from_der(it.to_vec()).ok());
    let builder = TlsParameters::builder(host.to_owned()).certificate_store(CertificateStore::None);
    trusted
        .fold(builder, |builder, it| builder.add_root_certificate(it))
        .build_rustls()
        .map_err(|error| cause(&error))
}
