//! Runs certbot to obtain a certificate from the certificate authority. certbot's own timer, not
//! baton, decides when to renew it.

use std::fs::{File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::process::Stdio;

use baton_base::text::shorten;
use baton_traffic::site::domain::Domain;
use tokio::process::Command;

use super::CertificateFiles;
use super::challenge::WEBROOT;

/// File in which an admin can set another authority, an e-mail address or a key type.
const SETTINGS_FILE: &str = "/etc/letsencrypt/cli.ini";

/// Log with the authority's responses, and how much of its end is read.
const LOG: &str = "/var/log/letsencrypt/letsencrypt.log";
const LOG_BYTES_MAX: u64 = 256 * 1024;

const TIMEOUT_SECONDS: &str = "150";

/// Maximum length of certbot's output in an error message.
const QUOTED_BYTES_MAX: usize = 300;

/// Returns certbot's name for the certificate of a domain. The prefix keeps it apart from an
/// admin's own certificates.
pub fn certificate_name(domain: &Domain) -> String {
    format!("baton-{domain}")
}

pub fn certificate_files(domain: &Domain) -> CertificateFiles {
    let file =
        |stem| format!("/etc/letsencrypt/live/{}/{stem}.pem", certificate_name(domain)).into();
    CertificateFiles { chain: file("fullchain"), key: file("privkey") }
}

/// Describes the terms of service that the admin agrees to.
pub fn terms() -> String {
    let settings = std::fs::read_to_string(SETTINGS_FILE).unwrap_or_default();
    let server = settings.lines().rev().find_map(|line| {
        let (key, value) = line.split_once(['=', ':'])?;
        (key.trim() == "server").then(|| value.trim())
    });
    match server {
        Some(server) => format!("the terms of the certificate authority at {server}"),
        None => "the terms of Let's Encrypt (https://letsencrypt.org/repository/)".to_owned(),
    }
}

/// Gets the certificate of a domain, or renews it if that is due.
pub async fn obtain(domain: &Domain) -> Result<(), String> {
    let program = crate::binary::find("certbot").ok_or("certbot is not installed")?;
    let mut command = Command::new("timeout");
    command.arg(TIMEOUT_SECONDS).arg(program).args([
        "certonly",
        "--non-interactive",
        "--agree-tos",
    ]);
    command.args([
        "--register-unsafely-without-email",
        "--keep-until-expiring",
        "--webroot",
        "--webroot-path",
        WEBROOT,
    ]);
    // certbot stores the hook, so nginx loads each renewed certificate even while baton is down.
    command.args(["--deploy-hook", "systemctl try-reload-or-restart nginx"]);
    command.args(["--cert-name", &certificate_name(domain), "--domain", domain.as_str()]);
    let log_before = std::fs::metadata(LOG).ok();
    let output =
        command.stdin(Stdio::null()).output().await.map_err(|error| format!("certbot: {error}"))?;
    match output.status.code() {
        Some(0) => Ok(()),
        // The exit code of `timeout` when the time is up.
        Some(124) => Err(format!("certbot has not ended within {TIMEOUT_SECONDS} s")),
        _ => Err(acme_problem(&log_since(log_before.as_ref()).unwrap_or_default()).unwrap_or_else(
            || failure_reason(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat())),
        )),
    }
}

/// Returns what certbot has appended to its log since the metadata `before` was taken.
fn log_since(before: Option<&Metadata>) -> io::Result<String> {
    let (mut log, mut bytes) = (File::open(LOG)?, Vec::new());
    let metadata = log.metadata()?;
    let start = before.filter(|before| before.ino() == metadata.ino()).map_or(0, Metadata::len);
    log.seek(SeekFrom::Start(start.max(metadata.len().saturating_sub(LOG_BYTES_MAX))))?;
    log.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Describes the authority's last problem document (RFC 8555, section 6.7), with the likely fix. It
/// reads the log, because certbot's output may omit the document.
fn acme_problem(log: &str) -> Option<String> {
    let (kind, after_kind) = log.rsplit_once("\"urn:ietf:params:acme:error:")?.1.split_once('"')?;
    let detail = serde_json::Deserializer::from_str(after_kind.split_once("\"detail\":")?.1)
        .into_iter::<String>()
        .next()?
        .ok()?;
    let fix = match kind {
        // certbot retries such a request by itself.
        "badNonce" => return None,
        "connection" => ". Open tcp/80 to everybody, also in your provider's firewall",
        "dns" => ". Give the domain a record in public DNS",
        "unauthorized" | "incorrectResponse" => {
            ". Another server answers: check the records A and AAAA, and any CDN"
        }
        "caa" => ". Allow the certificate authority in the domain's record CAA",
        "rateLimited" => ". Wait for the end of that limit, or use --certificate",
        "rejectedIdentifier" => ". Use a public domain, or --certificate",
        _ => "",
    };
    // Remove the token. It differs in each attempt, and would make a repeated failure look new.
    let words = detail.split_whitespace().map(|word| {
        word.split_once(".well-known/").map_or(word, |(site, _)| site.trim_start_matches('"'))
    });
    let detail = shorten(Vec::from_iter(words).join(" ").trim_end_matches('.'), QUOTED_BYTES_MAX);
    Some(format!("the certificate authority says \"{detail}\"{fix}"))
}

/// Chooses the line of certbot's output that says why it has failed.
fn failure_reason(output: &str) -> String {
    let lines = || {
        output
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with("Ask for help"))
    };
    let line = lines().find_map(|it| it.strip_prefix("Detail: ")).or_else(|| lines().next_back());
    match line.unwrap_or("certbot has failed") {
        // The line contains a Python object's address, which would make a repeated failure look
        // new.
        line if line.contains("ConnectionError")
            || line.contains("Max retries")
            || line.starts_with("ValueError: Requesting") =>
        {
            let reason = line.rsplit([':', ']']).next().unwrap_or_default();
            format!(
                "certbot cannot reach the certificate authority ({})",
                reason.trim_matches([' ', '\'', ')', '('])
            )
        }
        line => shorten(line.trim_end_matches('.'), QUOTED_BYTES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_yields_the_acme_problem_and_a_fix() {
        let log = r#"{"type": "urn:ietf:params:acme:error:connection",
            "detail": "Fetching http://a.example/.well-known/acme-challenge/x7: Timeout during connect", "status": 400}"#;
        let message = acme_problem(log).unwrap();
        insta::assert_snapshot!(message, @r#"the certificate authority says "Fetching http://a.example/ Timeout during connect". Open tcp/80 to everybody, also in your provider's firewall"#);
        assert_eq!(acme_problem(&log.replace("connection", "badNonce")), None);
    }

    #[test]
    fn failure_reason_is_the_acme_detail_or_the_last_line() {
        let refused = "Certbot failed to authenticate some domains\n  Type:   connection\n  Detail: Timeout during connect\n\nSome challenges have failed.\n";
        assert_eq!(failure_reason(refused), "Timeout during connect");
        let limited = "An unexpected error occurred:\ntoo many certificates already issued.\nAsk for help or search for solutions\n";
        assert_eq!(failure_reason(limited), "too many certificates already issued");
        let down =
            "An unexpected error occurred:\nValueError: Requesting ca/dir: Connection refused\n";
        assert_eq!(
            failure_reason(down),
            "certbot cannot reach the certificate authority (Connection refused)"
        );
    }
}
