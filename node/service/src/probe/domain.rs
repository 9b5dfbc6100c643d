//! Retries a probe with the group's domain as the host, for a service that accepts only its public
//! name or only HTTPS.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use baton_agent::service::ProbeFailure;
use baton_host::user::ProcessUser;
use baton_spec::service::{Readiness, ReadinessProbe};

use super::probe;
use crate::secrets::SecretRedactor;

/// Sends the probes of one instance. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct DomainProber {
    /// Whether the service rejects its own address but accepts the domain. This is remembered
    /// because Django logs, and may email, each request for another host.
    needs_domain: Arc<AtomicBool>,
}

impl DomainProber {
    /// Like [`probe`]. If the service rejects a probe without a `host` header, retries with the
    /// headers that a user request for `domain` would have.
    pub(crate) async fn probe(
        &self,
        ready: &Readiness,
        domain: Option<String>,
        (tree, user, secrets): (&Path, Option<ProcessUser>, &SecretRedactor),
    ) -> Result<(), ProbeFailure> {
        let Some((domain_probe, domain)) =
            domain.and_then(|domain| Some((with_domain(ready, &domain)?, domain)))
        else {
            return probe(ready, tree, user, secrets).await;
        };
        if !self.needs_domain.load(Ordering::Relaxed) {
            let result = probe(ready, tree, user.clone(), secrets).await;
            if !matches!(result, Err(ProbeFailure::Rejected(_))) {
                return result;
            }
        }
        let result = probe(&domain_probe, tree, user, secrets).await;
        let is_rejected = matches!(result, Err(ProbeFailure::Rejected(_)));
        self.needs_domain.store(!is_rejected, Ordering::Relaxed);
        result.map_err(|failure| match failure {
            ProbeFailure::Rejected(text) => {
                ProbeFailure::Rejected(format!("{text} (also under the name {domain})"))
            }
            other => other,
        })
    }
}

fn with_domain(ready: &Readiness, domain: &str) -> Option<Readiness> {
    if !matches!(ready.probe, ReadinessProbe::Http(_))
        || ready.http_options.headers.contains_key("host")
    {
        return None;
    }
    let mut domain_probe = ready.clone();
    domain_probe.http_options.headers.insert("host".to_owned(), domain.to_owned());
    domain_probe
        .http_options
        .headers
        .entry("x-forwarded-proto".to_owned())
        .or_insert("https".to_owned());
    Some(domain_probe)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn domain_only_service_gets_just_one_probe_with_another_host() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ready = Readiness {
            timeout: std::time::Duration::from_secs(30),
            ..Readiness::with_probe(ReadinessProbe::Http(format!(
                "http://{}/",
                listener.local_addr().unwrap()
            )))
        };
        let rejected = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&rejected);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let length = stream.read(&mut request).await.unwrap();
                let request = String::from_utf8_lossy(&request[..length]);
                let is_public = request.contains("shop.example") && request.contains("https");
                count.fetch_add(usize::from(!is_public), Ordering::Relaxed);
                let status = if is_public { 200 } else { 400 };
                let result = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(result.as_bytes()).await.unwrap();
            }
        });
        let (prober, secrets) = (DomainProber::default(), SecretRedactor::default());
        let ask = |domain: &str| {
            prober.probe(&ready, Some(domain.to_owned()), (Path::new("/"), None, &secrets))
        };
        assert_eq!((ask("shop.example").await, ask("shop.example").await), (Ok(()), Ok(())));
        assert_eq!(rejected.load(Ordering::Relaxed), 1);
        let failure = ask("blog.example").await.unwrap_err().to_string();
        assert_eq!(failure, "status 400 (also under the name blog.example)");
    }
}
