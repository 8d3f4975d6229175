//! Security: certificates and keys, the access file, and tokens in HTTP headers.

use millrace::admin::gate;
use millrace::client::driver::Credentials;
use millrace::security::rules::{Need, Rule, Rules};
use millrace::security::{grants, x509};
use millrace::transport::pem;
use millrace::wire::grants::{Grant, Grants};
use millrace::wire::sealed;

/// Every parser gets all the bytes, because each format has its own look.
pub fn play(bytes: &[u8]) {
    check_grants(bytes);
    if let Some(facts) = x509::facts(bytes) {
        assert!(facts.serial.bytes().all(|digit| digit.is_ascii_hexdigit()));
    }
    if let Ok(chain) = pem::certificates(bytes) {
        assert!(!chain.is_empty());
        chain.iter().for_each(|der| drop(x509::facts(der)));
        let _ = pem::key(bytes, chain);
    }
    if let Ok(roots) = pem::authorities(bytes) {
        assert!(!roots.is_empty());
    }
    match Rules::parse(bytes) {
        Ok(rules) => check(&rules),
        Err(refusal) => assert!(!refusal.why.is_empty() && !refusal.fix.is_empty()),
    }
    assert!(gate::token(bytes).is_none_or(|token| token.len() < bytes.len()));
    // What a client takes as a token, a node finds again in the header.
    if let Ok(credentials) = Credentials::default().token(&String::from_utf8_lossy(bytes)) {
        let token = credentials.bearer().expect("it was just set");
        let found = gate::token(format!("Bearer {token}").as_bytes());
        assert_eq!(found.as_deref(), Some(token.as_bytes()));
    }
}

fn check(rules: &Rules) {
    for rule in rules.all() {
        // A name goes into metrics and errors as it is.
        assert!(
            rule.name()
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it))
        );
        for identity in rule.identities() {
            assert_eq!(rules.of(identity).map(|it| it.name()), Some(rule.name()));
        }
        assert!(rule.rights().all(|right| rule.allows(right)));
        assert!(rule.rights().next().is_some() || !rule.allows(Need::Any));
    }
}

/// Any text is a file of grants or is refused, and any grant survives its file.
fn check_grants(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut all: Grants = grants::parse(sealed::write(&text).as_bytes()).unwrap_or_default();
    for line in text.lines().take(16) {
        let grant = Grant {
            hash: line.to_owned(),
            rights: line.replace(" = ", "="),
            ..Grant::default()
        };
        let has_control = Rule::of_grant(&grant).allows(Need::Control);
        assert!(!has_control || line.contains("control"));
        all.merge([grant]);
    }
    assert_eq!(grants::parse(grants::text_of(&all).as_bytes()), Some(all));
}
