//! Whom a node trusts: its TLS keys, its secret and its access rules.
//!
//! One [`Security`] serves the cores and both HTTP ports. A thread follows the changes of its files
//! (`security/reload.rs`). `security/keys.rs` judges certificates, `security/rules.rs` parses the
//! access file, and `security/pass.rs` applies it to a caller. `docs/operating/security.md` says
//! what is protected against whom.

mod doubts;
mod expiries;
pub mod grants;
mod keys;
mod lifetime;
pub mod member;
pub mod openness;
mod pass;
mod reload;
pub mod rules;
pub mod secret_change;
pub mod visitors;
pub mod x509;

pub use keys::{Keys, Session};
pub use openness::Source;
pub use pass::{Denial, Pass};
pub use rules::Need;

use crate::config::{Config, ConfigError, NodeList, Tls, TlsMode};
use crate::counter::SplitCounter;
use crate::datadir::identity;
use crate::status_json::{self, Certificate, Denials, PlainConnections};
use millrace_client::transport::pem::Unusable;
use millrace_wire::body::SecretStep;
use millrace_wire::code::Code;
use millrace_wire::grants::Grant;
use millrace_wire::message::Message;
use millrace_wire::trust::{Secret, Secrets};
use reload::{Contents, Followed, lock};
use rules::Rules;
use secret_change::NewSecret;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io, thread};

const ACCESS: &str = "access.file";
/// The fix for a certificate of another host.
pub const RENEW: &str =
    "run `millrace init --renew`, or with your own CA, add the host to its subjectAltName";
/// Time between two reads of the files. A change takes effect at the second read.
const RELOAD_INTERVAL: Duration = Duration::from_millis(200);

/// The keys, the secret and the access rules that are in force on a node.
pub struct Security {
    config: Config,
    secrets: Mutex<Option<Arc<Secrets>>>,
    /// Held during a step of `millrace secrets replace`.
    changing: Mutex<()>,
    /// Stands in for the secret on a single node, where only this process needs to know it.
    own_secret: Option<Arc<Secrets>>,
    keys: Option<Followed<Keys>>,
    rules: Option<Followed<Rules>>,
    grants: grants::Store,
    /// Grows with each change of the rules.
    version: AtomicU64,
    /// The addresses of the cluster's nodes.
    members: Mutex<Vec<String>>,
    /// The warnings of the last read of the files.
    warnings: Mutex<Vec<String>>,
    /// By name and right. A caller cannot add a name, and a name goes with its last rule or token.
    denials: Mutex<BTreeMap<(String, &'static str), u64>>,
    failed_handshakes: AtomicU64,
    plain_requests: AtomicU64,
    /// Requests that the rule for `anonymous` allowed.
    anonymous_requests: SplitCounter,
    visitors: visitors::Visitors,
}

impl Security {
    /// Reads the files that the configuration names.
    pub fn load(config: &Config, secrets: Option<Secrets>) -> Result<Security, ConfigError> {
        let tls = &config.tls;
        let files = tls_files(tls);
        let keys = || Followed::new(Contents::read(files), |files| Keys::new(config, files));
        let rules = |path| Followed::new(Contents::read([(ACCESS, path)].into_iter()), rules_of);
        let list = identity::node_list(config);
        let is_alone = secrets.is_none() && !list.has_peers();
        Ok(Security {
            config: config.clone(),
            own_secret: is_alone.then(random_secret).transpose()?.map(Arc::new),
            secrets: Mutex::new(secrets.map(Arc::new)),
            changing: Mutex::default(),
            keys: tls.is_on().then(keys).transpose()?,
            rules: config.access_file.as_deref().map(rules).transpose()?,
            grants: grants::Store::load(&config.node.data_dir)?,
            version: AtomicU64::new(0),
            members: Mutex::new(addresses_of(&list)),
            warnings: Mutex::default(),
            denials: Mutex::default(),
            failed_handshakes: AtomicU64::new(0),
            plain_requests: AtomicU64::new(0),
            anonymous_requests: SplitCounter::default(),
            visitors: visitors::Visitors::default(),
        })
    }

    /// Starts the thread that follows the files, if there are any. It runs until the process ends.
    pub fn follow_files(self: &Arc<Security>) -> io::Result<()> {
        let mut problems = Vec::new();
        self.report(&mut problems);
        if self.rules.is_none() && self.keys.is_none() {
            return Ok(());
        }
        let security = self.clone();
        let follow = move || {
            let mut version = None;
            loop {
                thread::sleep(RELOAD_INTERVAL);
                security.reload();
                security.grants.settle();
                if version != security.rules_version() {
                    version = security.rules_version();
                    security.forget_retired_names();
                }
                security.report(&mut problems);
            }
        };
        let thread = thread::Builder::new().name("security".to_owned());
        thread.spawn(follow).map(drop)
    }

    fn reload(&self) {
        if let Some(keys) = &self.keys {
            // A certificate that is not valid yet becomes usable without a change.
            keys.reload("certificates", true, |files| {
                keys.get().renewed(&self.config, files)
            });
        }
        if let Some(rules) = &self.rules
            && rules.reload("access rules", false, rules_of)
        {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Certificates and tokens that expire soon, and settings and rules that work but are probably
    /// not what the operator meant. Each line has its fix.
    pub fn warnings(&self) -> Vec<String> {
        let (keys, rules) = (self.keys(), self.rules());
        let mut all = doubts::doubts(&self.config, keys.as_deref(), rules.as_deref());
        all.extend(doubts::openness(
            &self.config,
            rules.as_deref(),
            self.is_closed(),
        ));
        all.extend(keys.iter().flat_map(|it| it.warnings(lifetime::now_s())));
        let granted = self.grants.in_force();
        all.extend(granted.expiries.warnings(lifetime::now_s()));
        let access_file = self.config.access_file.as_deref();
        all.extend(access_file.and_then(|path| granted.warning(path)));
        all
    }

    /// Certificates in force that are of no use now. The node runs on, because its other
    /// connections may still work, and because the clock may be at fault.
    pub fn problems(&self) -> impl Iterator<Item = ConfigError> {
        let files = tls_files(self.tls());
        files.filter_map(|(key, _)| self.problem_of(key))
    }

    fn problem_of(&self, key: &str) -> Option<ConfigError> {
        // The clients of a hand-written cluster may know the node by another name.
        let has_moved = key == keys::CERT && self.config.cluster.join && self.names_other_host();
        let moved = has_moved.then(|| Unusable::new("it does not name this node's host", RENEW));
        let problem = self.keys()?.problem(key, lifetime::now_s()).or(moved)?;
        let (_, path) = tls_files(self.tls()).find(|(known, _)| *known == key)?;
        let path = path.display();
        Some(ConfigError::new(key, path, problem.why, problem.fix))
    }

    /// Publishes the warnings, and logs the new warnings and problems. `known` holds the problems
    /// of the last call.
    fn report(&self, known: &mut Vec<String>) {
        let warnings = self.warnings();
        let before = std::mem::replace(&mut *lock(&self.warnings), warnings.clone());
        for warning in warnings.iter().filter(|it| !before.contains(it)) {
            tracing::warn!(id = Message::DoubtfulSecurity.name(), "{warning}");
        }
        let problems: Vec<String> = self.problems().map(|it| it.to_string()).collect();
        for problem in problems.iter().filter(|it| !known.contains(it)) {
            tracing::error!(id = Message::CertificateUnusable.name(), "{problem}");
        }
        *known = problems;
    }

    /// The settings of TLS.
    pub fn tls(&self) -> &Tls {
        &self.config.tls
    }

    /// The secrets with which nodes authenticate each other, if there are any.
    pub fn secrets(&self) -> Option<Arc<Secrets>> {
        lock(&self.secrets).clone()
    }

    /// New connections use these secrets.
    pub fn set_secrets(&self, secrets: Secrets) {
        *lock(&self.secrets) = Some(Arc::new(secrets));
    }

    /// Takes a step towards a new secret. An error has its fix. Blocks.
    pub(crate) fn change_secret(&self, step: SecretStep, new: NewSecret) -> Result<(), String> {
        let _alone = lock(&self.changing);
        secret_change::take(&self.config, step, new).map(|it| self.set_secrets(it))
    }

    fn voucher_secrets(&self) -> Option<Arc<Secrets>> {
        self.secrets().or_else(|| self.own_secret.clone())
    }

    /// The current keys; `None` without TLS.
    pub fn keys(&self) -> Option<Arc<Keys>> {
        self.keys.as_ref().map(Followed::get)
    }

    fn rules(&self) -> Option<Arc<Rules>> {
        self.rules.as_ref().map(Followed::get)
    }

    pub(crate) fn grants(&self) -> &grants::Store {
        &self.grants
    }

    /// The tokens of the access file, as if they were granted.
    pub(crate) fn tokens_of_file(&self) -> Vec<Grant> {
        self.rules().map(|it| it.tokens()).unwrap_or_default()
    }

    /// Whether clients with TLS would refuse the node's certificate for the host that it names.
    pub fn names_other_host(&self) -> bool {
        self.tls().clients != TlsMode::Off && self.keys().is_some_and(|it| !it.names_host())
    }

    /// A number that grows with each change of the rules; `None` without rules.
    pub fn rules_version(&self) -> Option<u64> {
        let version = || self.version.load(Ordering::Acquire) + self.grants.version();
        self.rules.is_some().then(version)
    }

    /// Whether `millrace close` has closed the cluster.
    fn is_closed(&self) -> bool {
        self.rules.is_some() && self.grants.in_force().is_closed
    }

    /// Whether strangers are served without a token.
    pub fn is_open(&self) -> bool {
        self.config.admits.strangers && !self.is_closed()
    }

    /// Whether a caller from there gets nothing until it has proved who it is.
    pub fn is_stranger(&self, source: Source) -> bool {
        !source.is_own_user && !self.is_open()
    }

    /// Whether a client from there must use TLS.
    pub fn requires_tls(&self, source: Source) -> bool {
        !source.is_own_user && (self.tls().clients == TlsMode::Require || self.is_closed())
    }

    /// The hosts that have relied on the node being open.
    pub(crate) fn visitors(&self) -> Vec<visitors::Visitor> {
        self.visitors.list()
    }

    /// Refuses a dialing node that neither the secret nor a certificate will identify.
    pub fn check_dialer(&self, session: Option<&Session>, source: Source) -> Result<(), Code> {
        let is_proved = self.secrets().is_some() || session.is_some() && self.has_node_ca();
        let is_admitted = is_proved || !self.is_stranger(source);
        is_admitted.then_some(()).ok_or(Code::NotANode)
    }

    fn has_node_ca(&self) -> bool {
        self.tls().node_ca_file.is_some()
    }

    /// Whether the other side has the certificate of one of the cluster's nodes.
    pub fn is_member(&self, session: &Session) -> bool {
        lock(&self.members).iter().any(|it| session.is_node_at(it))
    }

    /// The cluster has these nodes from now on.
    pub fn set_members(&self, list: &NodeList) {
        *lock(&self.members) = addresses_of(list);
    }

    /// A member has named these further nodes.
    pub fn add_members(&self, addresses: impl Iterator<Item = String>) {
        lock(&self.members).extend(addresses);
    }

    /// Whether the other side may go on as a node, and prove the secret if there is one. `address`
    /// is where that node listens; it is unknown if a node of another cluster has dialed.
    pub fn check_node(&self, session: Option<&Session>, address: Option<&str>) -> Result<(), Code> {
        let requires = self.tls().mode == TlsMode::Require;
        if requires && session.is_none() {
            return Err(Code::TlsRequired);
        }
        let is_certified = session.is_some_and(|session| match address {
            Some(address) => session.is_node_at(address),
            // Only a rule can make a client's certificate that of a mirror.
            None => session.is_signed(self.rules.is_some()),
        });
        let needs_certificate = session.is_some() && self.has_node_ca()
            || self.secrets().is_none() && (requires || self.rules.is_some());
        if needs_certificate && !is_certified {
            return Err(Code::NotANode);
        }
        Ok(())
    }

    fn count_denial(&self, name: &str, need: Need) {
        let key = (name.to_owned(), need.name());
        *lock(&self.denials).entry(key).or_default() += 1;
    }

    /// Drops the denials of names that have neither a rule in the access file nor a valid token.
    fn forget_retired_names(&self) {
        let (of_file, granted) = (self.rules(), self.grants.in_force());
        let mut names = BTreeSet::from([rules::ANONYMOUS, rules::UNKNOWN]);
        for rule in of_file.iter().flat_map(|it| it.all()) {
            names.insert(rule.name());
        }
        names.extend(granted.rules.values().map(|rule| rule.name()));
        lock(&self.denials).retain(|(name, _), _| names.contains(name.as_str()));
    }

    fn count_anonymous(&self) {
        self.anonymous_requests.add(1);
    }

    /// Counts a TLS handshake that an accepted connection did not complete.
    pub fn count_failed_handshake(&self) {
        self.failed_handshakes.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an HTTP request without TLS.
    pub fn count_plain_request(&self) {
        self.plain_requests.fetch_add(1, Ordering::Relaxed);
    }

    /// The part `security` of the node's status.
    pub fn status(&self, plain_connections: PlainConnections) -> status_json::Security {
        let keys = self.keys();
        let certificates = keys.iter().flat_map(|keys| keys.facts());
        let certificates = certificates.map(|(key, all)| Certificate {
            file: (*key).to_owned(),
            serial: all[0].serial.clone(),
            expires_at_s: all.iter().map(|it| it.expires_at_s).min().unwrap_or(0),
            problem: self.problem_of(key).map(|problem| problem.to_string()),
        });
        let denials = lock(&self.denials).clone().into_iter();
        let denials = denials.map(|((name, right), count)| Denials {
            name,
            right: right.to_owned(),
            count,
        });
        let problems = [
            self.keys.as_ref().and_then(Followed::problem),
            self.rules.as_ref().and_then(Followed::problem),
        ];
        let granted = self.grants.in_force();
        let has_grants = granted.grants.iter().next().is_some();
        status_json::Security {
            tls_mode: self.tls().mode.name().to_owned(),
            tls_clients: self.tls().clients.name().to_owned(),
            certificates: certificates.collect(),
            failed_handshakes: self.failed_handshakes.load(Ordering::Relaxed),
            plain_connections,
            plain_http_requests: self.plain_requests.load(Ordering::Relaxed),
            anonymous_requests: self.anonymous_requests.load(Ordering::Relaxed),
            rules_version: self.rules_version(),
            rules_digest: self.rules().map(|rules| rules.digest().to_owned()),
            clients_digest: self.rules().map(|rules| rules.clients_digest().to_owned()),
            grants_digest: has_grants.then(|| rules::hex(&granted.digest[..8])),
            token_expiries: granted
                .expiries
                .reported(lifetime::now_s())
                .cloned()
                .collect(),
            own_grants: self.has_node_ca(),
            grants_problem: self.grants.problem(),
            warnings: lock(&self.warnings).clone(),
            denials: denials.collect(),
            problems: problems.into_iter().flatten().collect(),
        }
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Security")
    }
}

/// The TLS files that are set, each with its key.
fn tls_files(tls: &Tls) -> impl Iterator<Item = (&'static str, &Path)> {
    let files = [
        (keys::CERT, &tls.cert_file),
        (keys::KEY, &tls.key_file),
        (keys::NODE_CA, &tls.node_ca_file),
        (keys::CLIENT_CA, &tls.client_ca_file),
    ];
    let files = files.into_iter();
    files.filter_map(|(key, path)| Some((key, path.as_deref()?)))
}

fn rules_of(files: &Contents) -> Result<Rules, ConfigError> {
    let rules = files.parse(ACCESS, Rules::parse_for_node)?;
    Ok(rules.unwrap_or_default())
}

fn addresses_of(list: &NodeList) -> Vec<String> {
    list.known()
        .map(|(_, address)| address.to_owned())
        .collect()
}

fn random_secret() -> Result<Secrets, ConfigError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| {
        let rule = "a node needs random numbers";
        ConfigError::new("getrandom", error, rule, "allow this system call")
    })?;
    Ok(Secrets {
        first: Secret::new(&bytes).expect("the length fits"),
        second: None,
    })
}
