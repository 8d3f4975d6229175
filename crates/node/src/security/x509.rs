//! Reads the facts of a certificate that operators watch: serial number, lifetime and issuer.
//!
//! Only the node's own files are read here. rustls decides whether a certificate is valid. The
//! layout is that of RFC 5280, section 4.1.

use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag};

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
    let certificate = |parts: &mut BERReaderSeq<'_, '_>| {
        let facts = parts.next().read_sequence(signed_part)?;
        skip_rest(parts).map(|()| facts)
    };
    yasna::parse_der(der, |all| all.read_sequence(certificate)).ok()
}

fn signed_part(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Facts> {
    let _version = fields.read_optional(|it| it.read_tagged(Tag::context(0), |it| it.read_u8()))?;
    let serial = fields.next().read_tagged_der()?;
    let (_algorithm, issuer) = (fields.next().read_der()?, fields.next().read_der()?);
    let lifetime =
        |times: &mut BERReaderSeq<'_, '_>| Ok((seconds(times.next())?, seconds(times.next())?));
    let (begins_at_s, expires_at_s) = fields.next().read_sequence(lifetime)?;
    let subject = fields.next().read_der()?;
    skip_rest(fields)?;
    // A leading zero only keeps the number positive.
    let digits = match serial.value() {
        [0, rest @ ..] if !rest.is_empty() => rest,
        all => all,
    };
    Ok(Facts {
        serial: digits.iter().map(|byte| format!("{byte:02X}")).collect(),
        begins_at_s,
        expires_at_s,
        subject,
        issuer,
    })
}

fn seconds(time: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(if time.lookahead_tag()? == TAG_UTCTIME {
        time.read_utctime()?.datetime().unix_timestamp()
    } else {
        time.read_generalized_time()?.datetime().unix_timestamp()
    })
}

fn skip_rest(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
    while fields.read_optional(|it| it.read_der())?.is_some() {}
    Ok(())
}
