//! A node's certificate and CAs, and what they say about the other side of a TLS session.
//!
//! Clients and nodes share a port but not a CA, and only the first frame tells them apart. So the
//! handshake checks just that the other side holds the key of its certificate. [`Keys::judge`] then
//! checks the certificate against both CAs, before any frame is sent or believed. A refusal can
//! then name its fix, which a TLS alert could not. A session is never resumed, so every connection
//! is judged by the current files.

use super::lifetime;
use super::reload::Contents;
use super::x509::{self, Facts};
use crate::config::{Config, ConfigError, TlsMode};
use millrace_client::transport::pem::{self, Unusable};
use millrace_client::transport::{PROVIDER, VERSIONS, dialing, host_of, refusal};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ConnectionCommon, DigitallySignedStruct, DistinguishedName,
    Error, PeerIncompatible, RootCertStore, ServerConfig, SignatureScheme,
};
use std::sync::Arc;
use std::time::Duration;

pub(super) const CERT: &str = "tls.cert_file";
pub(super) const KEY: &str = "tls.key_file";
pub(super) const NODE_CA: &str = "tls.node_ca_file";
pub(super) const CLIENT_CA: &str = "tls.client_ca_file";

/// The label of the value that binds a proof to its session (RFC 8446, section 7.5).
const EXPORTER: &[u8] = b"EXPORTER-millrace-proof";

/// The contents of a node's TLS files at one time.
#[derive(Debug)]
pub struct Keys {
    /// For connections that the node accepts.
    pub accepting: Arc<ServerConfig>,
    /// For connections to other nodes. It trusts any certificate: see the module.
    pub dialing: Arc<ClientConfig>,
    /// Whether the certificate names the node's host in `[[cluster.nodes]]`.
    names_host: bool,
    /// Whether it names that host, but not the one that Kafka's clients dial.
    lacks_kafka_host: bool,
    /// Why every client would refuse the certificate, whatever its clock and its CAs are.
    flaw: Option<Unusable>,
    /// Whether clients or other nodes check the certificate.
    is_verified: bool,
    node_ca: Option<RootCertStore>,
    client_ca: Option<Arc<dyn ClientCertVerifier>>,
    /// The certificates of each file, by the file's key.
    facts: Vec<(&'static str, Vec<Facts>)>,
}

/// What is known about the other side of a TLS session.
#[derive(Clone, Debug, Default)]
pub struct Session {
    /// A value that only the two ends of this session share.
    pub binding: [u8; 32],
    certificate: Option<CertificateDer<'static>>,
    is_of_node_ca: bool,
    is_of_client_ca: bool,
    /// The details of `WrongCertificate`: when the certificate expired or begins, if that is why
    /// the CA of clients refuses it.
    pub(super) untimely: [u64; 2],
}

impl Keys {
    pub(super) fn new(config: &Config, files: &Contents) -> Result<Keys, ConfigError> {
        let mut facts = Vec::new();
        for key in [CERT, NODE_CA, CLIENT_CA] {
            facts.extend(files.parse(key, facts_of)?.map(|facts| (key, facts)));
        }
        let chain = files.parse(CERT, pem::certificates)?.unwrap_or_default();
        let own = files.parse(KEY, |bytes| pem::key(bytes, chain))?;
        let own = Arc::new(own.map_or_else(make_certificate, Ok)?);
        let names_host = verify_own_host(config, &own.cert[0]).is_ok();
        let lacks =
            |address| host_of(address).is_ok_and(|it| verify_host(&own.cert[0], &it).is_err());
        let lacks_kafka_host =
            names_host && config.kafka.as_ref().is_some_and(|it| lacks(&it.advertise));
        let chain = certificates_of(&facts, CERT);
        let flaw = flaw_of(&own.cert, chain);
        let node_ca = files.parse(NODE_CA, pem::authorities)?;
        if let Some(roots) = &node_ca {
            let dates = |other| lifetime::of_chain(chain, lifetime::now_s()).unwrap_or(other);
            files.parse(CERT, |_| check_own(config, &own.cert, roots).map_err(dates))?;
        }
        let client_ca = files.parse(CLIENT_CA, pem::authorities)?.map(|roots| {
            let builder =
                WebPkiClientVerifier::builder_with_provider(roots.into(), PROVIDER.clone());
            builder.build().expect("there is a CA")
        });
        let verifier = Arc::new(KeyHolder {
            asks: node_ca.is_some() || client_ca.is_some(),
        });
        let own = Arc::new(SingleCertAndKey::from(own));
        let mut accepting = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(VERSIONS)
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(own.clone());
        accepting.send_tls13_tickets = 0;
        let dialing = dialing().dangerous();
        let dialing = dialing.with_custom_certificate_verifier(verifier);
        let mut dialing = dialing.with_client_cert_resolver(own);
        dialing.resumption = Resumption::disabled();
        Ok(Keys {
            accepting: accepting.into(),
            dialing: dialing.into(),
            names_host,
            lacks_kafka_host,
            flaw,
            is_verified: node_ca.is_some() || config.tls.clients != TlsMode::Off,
            node_ca,
            client_ca,
            facts,
        })
    }

    /// The keys that follow these. A renewal is refused if it adds a problem.
    pub(super) fn renewed(&self, config: &Config, files: &Contents) -> Result<Keys, ConfigError> {
        let (new, now_s) = (Keys::new(config, files)?, lifetime::now_s());
        let refuse = |key, why: Option<Unusable>| files.parse(key, |_| why.map_or(Ok(()), Err));
        // With a wrong clock the old certificate has a problem too, so flaws are compared apart.
        if new.is_verified && self.flaw.is_none() {
            refuse(CERT, new.flaw.clone())?;
        }
        if self.names_host && !new.names_host {
            let why = "it does not name this node's host in [[cluster.nodes]]";
            let fix = "add the host to its subjectAltName";
            refuse(CERT, Some(Unusable::new(why, fix)))?;
        }
        let is_intermediate =
            |old: &Facts| old.subject != old.issuer && old.subject == new.issuer();
        let mut intermediates = certificates_of(&self.facts, CERT).iter().skip(1);
        if new.is_verified && intermediates.any(is_intermediate) {
            let why = "it lacks the intermediate certificate that the earlier file had";
            let fix = "append the intermediate; if no client needs it, restart the node";
            refuse(CERT, Some(Unusable::new(why, fix)))?;
        }
        for (key, _) in &new.facts {
            if self.problem(key, now_s).is_none() {
                refuse(key, new.problem(key, now_s))?;
            }
        }
        Ok(new)
    }

    /// Why the certificates of a file in force are of no use at this time.
    pub(super) fn problem(&self, key: &str, now_s: i64) -> Option<Unusable> {
        let all = certificates_of(&self.facts, key);
        match key {
            CERT if !self.is_verified => None,
            CERT => lifetime::of_chain(all, now_s).or_else(|| self.flaw.clone()),
            _ => lifetime::of_authorities(all, self.issuer(), now_s),
        }
    }

    /// A line for each file that has no problem yet, but a certificate that expires soon. Also one
    /// if Kafka's clients refuse the certificate.
    pub(super) fn warnings(&self, now_s: i64) -> impl Iterator<Item = String> {
        let of_kafka = (self.is_verified && self.lacks_kafka_host).then(|| {
            format!(
                "{CERT} does not name the host of kafka.advertise, so Kafka's clients with TLS \
                 refuse it; fix: run `millrace init --renew`, or have your own CA add that host"
            )
        });
        let expiring = self.facts.iter().filter_map(move |(key, all)| {
            let matters = *key != CERT || self.is_verified;
            let warning = lifetime::warning(all, now_s)?;
            let is_new = matters && self.problem(key, now_s).is_none();
            is_new.then(|| format!("in {key}, {warning}"))
        });
        expiring.chain(of_kafka)
    }

    /// The name of the CA that the node's certificates lead to.
    fn issuer(&self) -> &[u8] {
        let chain = certificates_of(&self.facts, CERT);
        let issuer_of = |it: &&Facts| chain.iter().find(|next| next.subject == it.issuer);
        // The intermediates may be in any order, and a root is its own issuer.
        let path = std::iter::successors(chain.first(), issuer_of).take(chain.len());
        path.last().map_or(&[], |top| &top.issuer)
    }

    pub(super) fn names_host(&self) -> bool {
        self.names_host
    }

    pub(super) fn facts(&self) -> &[(&'static str, Vec<Facts>)] {
        &self.facts
    }

    /// Judges the other side of a session whose handshake is complete.
    pub fn judge<Side>(&self, tls: &ConnectionCommon<Side>) -> Session {
        let binding = tls.export_keying_material([0; 32], EXPORTER, None);
        Session {
            binding: binding.expect("the handshake is complete"),
            ..self.judge_chain(tls.peer_certificates().unwrap_or_default())
        }
    }

    /// [`Keys::judge`] for a session that either side has dialed.
    pub fn judge_either(&self, tls: &rustls::Connection) -> Session {
        match tls {
            rustls::Connection::Client(tls) => self.judge(tls),
            rustls::Connection::Server(tls) => self.judge(tls),
        }
    }

    fn judge_chain(&self, chain: &[CertificateDer<'static>]) -> Session {
        let Some((own, rest)) = chain.split_first() else {
            return Session::default();
        };
        let ca = self.client_ca.as_ref();
        let as_client = ca.map(|ca| ca.verify_client_cert(own, rest, UnixTime::now()));
        let signs_node = |roots| verify_chain(chain, roots, UnixTime::now()).is_ok();
        Session {
            certificate: Some(own.clone()),
            is_of_node_ca: self.node_ca.as_ref().is_some_and(signs_node),
            is_of_client_ca: matches!(as_client, Some(Ok(_))),
            untimely: match as_client {
                Some(Err(Error::InvalidCertificate(why))) => dates_of(&why),
                _ => [0, 0],
            },
            ..Session::default()
        }
    }
}

impl Session {
    /// Whether the CA of nodes has signed a certificate for the host of this address.
    pub fn is_node_at(&self, address: &str) -> bool {
        let names = |own| host_of(address).is_ok_and(|host| verify_host(own, &host).is_ok());
        self.is_of_node_ca && self.certificate.as_ref().is_some_and(names)
    }

    /// Whether the CA of nodes has signed the certificate, or that of clients if it counts.
    pub(super) fn is_signed(&self, client_ca_counts: bool) -> bool {
        self.is_of_node_ca || client_ca_counts && self.is_of_client_ca
    }

    /// The DNS names of the certificate; `None` if there is none. The list is empty unless the CA
    /// of clients has signed it, or `is_node` and the CA of nodes has.
    pub(super) fn names(&self, is_node: bool) -> Option<Vec<String>> {
        let own = webpki::EndEntityCert::try_from(self.certificate.as_ref()?);
        let is_signed = self.is_of_client_ca || is_node && self.is_of_node_ca;
        let names = own.iter().flat_map(|own| own.valid_dns_names());
        let names = names.map(str::to_ascii_lowercase);
        Some(if is_signed { names.collect() } else { vec![] })
    }
}

fn dates_of(error: &CertificateError) -> [u64; 2] {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => [not_after.as_secs(), 0],
        CertificateError::NotValidYetContext { not_before, .. } => [0, not_before.as_secs()],
        _ => [0, 0],
    }
}

fn verify_chain(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    time: UnixTime,
) -> Result<(), Error> {
    let own = ParsedCertificate::try_from(&chain[0])?;
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&own, roots, &chain[1..], time, algorithms)
}

fn verify_host(own: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    verify_server_name(&ParsedCertificate::try_from(own)?, host)
}

fn verify_own_host(config: &Config, own: &CertificateDer<'_>) -> Result<(), Error> {
    let address = &config.node.public_address;
    verify_host(
        own,
        &host_of(address).map_err(|_| Error::UnsupportedNameType)?,
    )
}

/// Refuses a certificate that the other nodes would refuse.
fn check_own(
    config: &Config,
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
) -> Result<(), Unusable> {
    let checked = verify_chain(chain, roots, UnixTime::now());
    let checked = checked.and_then(|()| verify_own_host(config, &chain[0]));
    checked.map_err(|error| {
        let Unusable { why, fix } = unusable(&error);
        let fix = match error {
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                "list its CA in tls.node_ca_file, and put any intermediate after the certificate"
            }
            _ => fix,
        };
        Unusable::new(format!("other nodes would refuse it ({why})"), fix)
    })
}

/// Verifies a chain as far as that is possible without the client's CAs and clock. `facts` is
/// empty if the node made the certificate.
fn flaw_of(chain: &[CertificateDer<'static>], facts: &[Facts]) -> Option<Unusable> {
    use CertificateError::{ExpiredContext, UnknownIssuer};
    let begins_s = facts.iter().map(|it| it.begins_at_s).max()?;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(begins_s.max(0).cast_unsigned()));
    // Clients do not judge the extensions of a root.
    let is_root = |at: usize| at > 0 && facts[at].subject == facts[at].issuer;
    let path = (0..chain.len()).filter(|at| !is_root(*at));
    let path: Vec<_> = path.map(|at| chain[at].clone()).collect();
    let mut issuers = RootCertStore::empty();
    issuers.add_parsable_certificates(chain[1..].iter().cloned());
    // The first run checks the extensions of the whole path, the second the signature.
    let runs = [
        verify_chain(&path, &RootCertStore::empty(), time),
        verify_chain(&chain[..1], &issuers, time),
    ];
    runs.into_iter().find_map(|run| match run.err()? {
        Error::InvalidCertificate(UnknownIssuer | ExpiredContext { .. }) => None,
        error => {
            let Unusable { why, fix } = unusable(&error);
            let why = format!("clients refuse it ({why})");
            Some(Unusable::new(why, fix))
        }
    })
}

fn unusable(error: &Error) -> Unusable {
    match error {
        Error::InvalidCertificate(error) => refusal(error),
        other => Unusable::new(other, "use a DNS name or an address in [[cluster.nodes]]"),
    }
}

fn facts_of(bytes: &[u8]) -> Result<Vec<Facts>, Unusable> {
    let all = pem::certificates(bytes)?;
    let all: Option<Vec<Facts>> = all.iter().map(|der| x509::facts(der)).collect();
    all.ok_or_else(pem::damaged_certificate)
}

/// Empty if the key is not set.
fn certificates_of<'a>(files: &'a [(&str, Vec<Facts>)], key: &str) -> &'a [Facts] {
    let found = files.iter().find(|(known, _)| *known == key);
    found.map_or(&[], |(_, all)| all)
}

/// A certificate that nobody verifies. The cluster's secret authenticates its sessions.
fn make_certificate() -> Result<CertifiedKey, ConfigError> {
    let made = rcgen::generate_simple_self_signed(["millrace".to_owned()]).map_err(|error| {
        let rule = "the node must be able to make a key";
        ConfigError::new(
            "tls.mode",
            error,
            rule,
            "set tls.cert_file and tls.key_file",
        )
    })?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let own = CertifiedKey::from_der(vec![made.cert.der().clone()], key, &PROVIDER);
    Ok(own.expect("the key was made for the certificate"))
}

/// Accepts any certificate whose key has signed the handshake.
#[derive(Debug)]
struct KeyHolder {
    /// Whether a dialing side is asked for a certificate.
    asks: bool,
}

/// The part that the verifiers of both sides share.
macro_rules! verifies_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &PROVIDER.signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
}

impl ServerCertVerifier for KeyHolder {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verifies_signatures!();
}

impl ClientCertVerifier for KeyHolder {
    fn offer_client_auth(&self) -> bool {
        self.asks
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verifies_signatures!();
}
