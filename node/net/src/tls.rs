//! libp2p's TLS, changed to prefer AES if the CPU has instructions for it.
//!
//! libp2p prefers ChaCha20, and has no setting for that. The dialer's cipher order decides, so only
//! the dialer's configuration is custom.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::{AsyncRead, AsyncWrite};
use futures_rustls::TlsConnector;
use futures_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use futures_rustls::rustls::crypto::CryptoProvider;
use futures_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use futures_rustls::rustls::{
    CipherSuite, ClientConfig, DigitallySignedStruct, Error, SignatureScheme, version,
};
use libp2p::PeerId;
use libp2p::core::upgrade::InboundConnectionUpgrade as _;
use libp2p::identity::Keypair;
use libp2p::tls::{self, TlsStream, UpgradeError, certificate};

/// The authenticated peer and the encrypted connection.
type HandshakeResult<C> = Result<(PeerId, TlsStream<C>), UpgradeError>;

/// TLS configuration in which both ends authenticate with their node keys.
#[derive(Clone)]
pub(super) struct Tls {
    listener: tls::Config,
    dialer: TlsConnector,
}

impl Tls {
    pub(super) fn new(key: &Keypair) -> io::Result<Self> {
        let default_config = tls::make_client_config(key, None).map_err(io::Error::other)?;
        let mut provider = CryptoProvider::clone(default_config.crypto_provider());
        if has_aes_instructions() {
            let suites = &mut provider.cipher_suites;
            suites.sort_by_key(|cipher_suite| {
                cipher_suite.suite() == CipherSuite::TLS13_CHACHA20_POLY1305_SHA256
            });
        }
        let mut dialer = ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[&version::TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(KeyVerifier))
            .with_client_cert_resolver(default_config.client_auth_cert_resolver);
        dialer.alpn_protocols = default_config.alpn_protocols;
        let listener = tls::Config::new(key).map_err(io::Error::other)?;
        Ok(Self { listener, dialer: Arc::new(dialer).into() })
    }

    /// Runs the handshake as the listener.
    pub(super) async fn accept<C>(self, socket: C) -> HandshakeResult<C>
    where
        C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.listener.upgrade_inbound(socket, "").await
    }

    /// Runs the handshake as the dialer.
    pub(super) async fn connect<C: AsyncRead + AsyncWrite + Unpin>(
        self,
        socket: C,
    ) -> HandshakeResult<C> {
        // libp2p forbids a server name, and rustls sends none for an address.
        let connecting = self.dialer.connect(ServerName::from(Ipv4Addr::UNSPECIFIED), socket);
        let stream = connecting.await.map_err(UpgradeError::ClientUpgrade)?;
        let Some([peer_certificate]) = stream.get_ref().1.peer_certificates() else {
            return Err(UpgradeError::ClientUpgrade(io::Error::other("not one certificate")));
        };
        let peer = certificate::parse(peer_certificate)?.peer_id();
        Ok((peer, stream.into()))
    }
}

fn has_aes_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

/// Delegates every check to libp2p's certificate functions. It exists because libp2p's own verifier
/// is private.
#[derive(Debug)]
struct KeyVerifier;

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        peer_certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Parsing also verifies that the node's key has signed the key of the certificate.
        certificate::parse(peer_certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("nodes use only TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        peer_certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::parse(peer_certificate)?.verify_signature(
            signed.scheme,
            message,
            signed.signature(),
        )?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::ED25519]
    }
}

#[cfg(test)]
mod tests {
    use futures_rustls::TlsAcceptor;
    use futures_rustls::rustls::ServerConfig;
    use futures_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    /// Returns the key that a dialer sees, and the cipher.
    async fn dial(listener: ServerConfig) -> Result<(PeerId, CipherSuite), UpgradeError> {
        let (here, there) = tokio::io::duplex(65_536);
        let _accepting = tokio::spawn(TlsAcceptor::from(Arc::new(listener)).accept(there.compat()));
        let dialer = Tls::new(&Keypair::generate_ed25519()).unwrap();
        let (peer, stream) = dialer.connect(here.compat()).await?;
        Ok((peer, stream.get_ref().1.negotiated_cipher_suite().unwrap().suite()))
    }

    #[tokio::test]
    async fn dialer_learns_the_peer_id_and_uses_aes_if_the_cpu_has_it() {
        let key = Keypair::generate_ed25519();
        let (peer, cipher) = dial(tls::make_server_config(&key).unwrap()).await.unwrap();
        assert_eq!(peer, key.public().to_peer_id());
        assert_eq!(cipher == CipherSuite::TLS13_AES_256_GCM_SHA384, has_aes_instructions());
    }

    #[tokio::test]
    async fn a_listener_with_the_certificate_of_another_node_is_refused() {
        let (victim, thief) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let mut listener = tls::make_server_config(&thief).unwrap();
        let stolen = certificate::generate(&victim).unwrap().0;
        let thief_key = certificate::generate(&thief).unwrap().1;
        let thief_key =
            listener.crypto_provider().key_provider.load_private_key(thief_key).unwrap();
        listener.cert_resolver =
            Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![stolen], thief_key)));
        assert!(dial(listener).await.is_err());
    }
}
