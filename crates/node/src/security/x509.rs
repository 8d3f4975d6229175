//! Reads the facts of a certificate that operators watch: serial number, lifetime and issuer.
//!
//! Only the node's own files are read here. rustls decides whether a certificate is valid.

/// What operators watch of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// In hex, as `openssl x509 -serial` prints it.
    pub serial: String,
    /// Seconds since the Unix epoch.
    pub begins_at_s: i64,
    /// Seconds since the Unix epoch.
    pub expires_at_s: i64,
    /// The name of its holder, in DER.
    pub subject: Vec<u8>,
    /// The name of the CA that signed it, in DER.
    pub issuer: Vec<u8>,
}

/// The facts of a certificate in DER; `None` if it is no certificate.
pub fn facts(der: &[u8]) -> Option<Facts> {
    let ([], certificate) = x509_parser::parse_x509_certificate(der).ok()? else {
        return None;
    };
    let serial = certificate.serial.to_bytes_be();
    Some(Facts {
        serial: serial.iter().map(|byte| format!("{byte:02X}")).collect(),
        begins_at_s: certificate.validity().not_before.timestamp(),
        expires_at_s: certificate.validity().not_after.timestamp(),
        subject: certificate.subject().as_raw().to_vec(),
        issuer: certificate.issuer().as_raw().to_vec(),
    })
}
