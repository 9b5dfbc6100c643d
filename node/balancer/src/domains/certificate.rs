//! Parses and validates PEM certificates: their domains, their validity period, and whether a key
//! matches.
//!
//! Nothing is renewed here: certbot's own timer decides when to renew (see [`super::certbot`]).
//! [`super::manager`] obtains missing certificates, and steps in if a renewal is overdue.

use std::path::Path;

use baton_base::time::UnixTime;
use baton_traffic::site::certificate::Validity;
use baton_traffic::site::domain::Domain;
use rustls::InconsistentKeys;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use x509_parser::extensions::GeneralName;

use baton_api::view::format_local_time;
use baton_files::text_file;

pub const FILE_BYTES_MAX: u64 = 64 * 1024;

/// What baton needs to know about a site's certificate.
#[derive(Clone, Debug)]
pub struct SiteCertificate {
    pub validity: Validity,
    /// Checksum of the certificate with its chain.
    pub checksum: String,
    /// Whether another certificate issued it, so that it is not self-signed.
    has_issuer: bool,
    /// Domains, which may begin with `*.`.
    names: Vec<String>,
}

impl SiteCertificate {
    /// Reads the first certificate of a file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = text_file::read(path, FILE_BYTES_MAX).map_err(|it| it.to_string())?;
        Self::from_pem(&text)
    }

    fn from_pem(text: &str) -> Result<Self, String> {
        let der = CertificateDer::from_pem_slice(text.as_bytes()).map_err(|it| it.to_string())?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der)
            .map_err(|error| format!("a certificate is damaged: {error}"))?;
        let to_unix_time = |asn1_time: x509_parser::time::ASN1Time| {
            UnixTime(u64::try_from(asn1_time.timestamp()).unwrap_or(0))
        };
        let alternative_names = parsed.subject_alternative_name().ok().flatten();
        let names = alternative_names.iter().flat_map(|it| &it.value.general_names).filter_map(
            |general_name| match general_name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            },
        );
        Ok(Self {
            validity: Validity {
                from: to_unix_time(parsed.validity().not_before),
                until: to_unix_time(parsed.validity().not_after),
            },
            checksum: blake3::hash(String::from_iter(pem_blocks(text, "CERTIFICATE")).as_bytes())
                .to_hex()
                .chars()
                .take(16)
                .collect(),
            has_issuer: parsed.issuer() != parsed.subject(),
            names: names.collect(),
        })
    }

    /// Returns whether browsers accept the certificate for a domain.
    pub fn covers(&self, domain: &Domain) -> bool {
        let parent = domain.as_str().split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|name| name == domain.as_str() || name.strip_prefix("*.") == parent)
    }
}

/// Certificate that an admin has supplied, with its chain and its key, as one PEM text that nginx
/// can read.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("Bundle(..)")]
pub struct CertificateBundle(String);

impl CertificateBundle {
    /// Extracts the certificates and the key from `text`. They may come in any order, with other
    /// lines between them.
    pub fn from_pem(text: &str) -> Result<Self, String> {
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| match text.contains("ENCRYPTED") {
            true => "the key has a password, with which nginx cannot start. To remove it: openssl pkey -in KEY -out NEW",
            false => "there is no private key in PEM. Name both files: --certificate fullchain.pem,privkey.pem",
        })?;
        let key = rustls::crypto::aws_lc_rs::default_provider().key_provider.load_private_key(key);
        let key = key.map_err(
            |_| "the key is neither RSA with 2048 to 4096 bits, nor ECDSA with P-256 or P-384",
        )?;
        let (mut leaf, mut chain) = (None, Vec::new());
        for block in pem_blocks(text, "CERTIFICATE") {
            let der = CertificateDer::from_pem_slice(block.as_bytes())
                .map_err(|error| format!("a certificate is damaged: {error}"))?;
            match CertifiedKey::new(vec![der], key.clone()).keys_match() {
                Ok(()) if leaf.is_none() => leaf = Some(block),
                Ok(()) => {}
                Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {
                    return Err("the key cannot be compared with a certificate".to_owned());
                }
                Err(_) => chain.push(block),
            }
        }
        let leaf = leaf.ok_or(match chain.is_empty() {
            true => "there is no certificate in PEM. Name both files: --certificate fullchain.pem,privkey.pem",
            false => "the key does not belong to the certificate",
        })?;
        Ok(Self(
            [leaf]
                .into_iter()
                .chain(chain)
                .chain(pem_blocks(text, "PRIVATE KEY").take(1))
                .collect(),
        ))
    }

    pub fn text(&self) -> &str {
        &self.0
    }

    /// Returns whether the certificate is not self-signed, but comes without its chain.
    pub fn is_missing_chain(&self) -> bool {
        pem_blocks(&self.0, "CERTIFICATE").count() == 1
            && SiteCertificate::from_pem(&self.0).is_ok_and(|it| it.has_issuer)
    }

    /// Rejects a certificate that browsers would reject for one of these domains. Returns its
    /// expiry time.
    pub fn check(&self, domains: &[Domain], now: UnixTime) -> Result<UnixTime, String> {
        let certificate = SiteCertificate::from_pem(&self.0)?;
        let Validity { from, until } = certificate.validity;
        if !(from..until).contains(&now) {
            return Err(format!(
                "the certificate is valid only from {} to {}",
                format_local_time(from.0),
                format_local_time(until.0)
            ));
        }
        match domains.iter().find(|it| !certificate.covers(it)) {
            Some(domain) if certificate.names.is_empty() => Err(format!(
                "the certificate lacks {domain} in its subjectAltName, which browsers need"
            )),
            Some(domain) => Err(format!(
                "the certificate is for {}, and not for {domain}",
                certificate.names.join(", ").escape_debug()
            )),
            None => Ok(until),
        }
    }
}

/// Returns the PEM blocks whose label ends in `label`, with normalized white space.
fn pem_blocks(text: &str, label: &str) -> impl Iterator<Item = String> {
    text.split("-----BEGIN ").skip(1).filter_map(move |block| {
        let (name, body) = block.split_once("-----").filter(|(name, _)| name.ends_with(label))?;
        let lines = body.split_once("-----END ")?.0.split_whitespace().map(|it| format!("{it}\n"));
        Some(format!("-----BEGIN {name}-----\n{}-----END {name}-----\n", String::from_iter(lines)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a certificate for these names, and its key.
    fn issue(names: &[&str]) -> (String, String) {
        let made = rcgen::generate_simple_self_signed(Vec::from_iter(
            names.iter().map(|it| (*it).to_owned()),
        ))
        .unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    fn check(bundle: &CertificateBundle, domain: &str) -> Result<UnixTime, String> {
        bundle.check(&[domain.parse().unwrap()], UnixTime(1_800_000_000))
    }

    #[test]
    fn files_in_any_order_and_with_any_line_ends_give_the_same_bundle() {
        let ((leaf, key), (issuer, _)) = (issue(&["shop.example"]), issue(&["ca.example"]));
        let clean = CertificateBundle::from_pem(&format!("{leaf}{issuer}{key}")).unwrap();
        let saved =
            format!("Bag Attributes\n{key}\n{issuer}subject=x\n{leaf}{leaf}").replace('\n', "\r\n");
        assert_eq!(CertificateBundle::from_pem(&saved).unwrap().text(), clean.text());
        assert!(check(&clean, "shop.example").is_ok());
    }

    #[test]
    fn missing_or_mismatched_key_is_reported() {
        let ((leaf, key), (_, other)) = (issue(&["shop.example"]), issue(&["shop.example"]));
        for (text, message) in [
            (leaf.clone(), "no private key"),
            (key, "no certificate"),
            (leaf + &other, "does not belong"),
        ] {
            assert!(CertificateBundle::from_pem(&text).unwrap_err().contains(message), "{message}");
        }
    }

    #[test]
    fn a_wildcard_stands_for_one_label() {
        let (leaf, key) = issue(&["*.Shop.example"]);
        let bundle = CertificateBundle::from_pem(&(leaf + &key)).unwrap();
        assert!(check(&bundle, "www.shop.example").is_ok());
        assert!(check(&bundle, "shop.example").unwrap_err().contains("is for *.shop.example"));
        assert!(check(&bundle, "a.b.shop.example").is_err());
        assert!(bundle.check(&[], UnixTime(0)).unwrap_err().contains("valid only from"));
    }
}
