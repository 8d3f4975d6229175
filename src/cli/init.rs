//! `millrace init`: writes the configuration and the secrets of a new node.
//!
//! It founds a cluster, empty or from a backup. With `--join` or `--mirror-of`, it asks a running
//! cluster for the settings. After an error nothing is left of it. `operator/src/join/new_node.rs`
//! has the steps, and `node/src/init.rs` makes the files.

mod renew;
mod units;

use super::sockets::Sockets;
use super::{ConfigArguments, Failure, credentials, node_address, say};
use clap::Args;
use millrace::client::driver::blocking::Client;
use millrace::config::{Config, Overrides, load, open_port};
use millrace::init::{self, Files, Invitation, JoinToken, Owner, Readers, Settings};
use millrace::local::{CA, CONFIG, OPERATOR_TOKEN, SYSTEM_CONFIG};
use millrace::offline::backup::Backup;
use millrace::operator::join::new_node::{self, JOIN_TOKEN, Machine, Request, Role};
use millrace::operator::join::places::BackedUp;
use millrace::operator::{self, backup, restore};
use millrace::runtime::{preflight, secret};
use millrace::security::{Security, grants, member, openness};
use millrace::transport::{Flags, pem};
use millrace::{Credentials, Error};
use std::fs;
use std::io::ErrorKind::PermissionDenied;
use std::path::{Path, PathBuf, absolute};
use std::process::ExitCode;
use std::sync::Arc;

/// The example that the Debian package installs as its configuration.
const PACKAGED: &str = include_str!("../../scripts/package.d/node.toml");
/// The file of the nodes' secret.
const SECRET: &str = "secret";
/// The key with a further host for the certificate.
const ADVERTISE: &str = "kafka.advertise";
/// Keys that `--set` must not change, and what to do instead.
const RESERVED: [(&str, &str); 5] = [
    ("node.id", "use --node-id"),
    ("node.data_dir", "use --data-dir"),
    ("cluster.join", "leave it out"),
    ("cluster.copies", "use `millrace node add --copies`"),
    ("star.join", "use --mirror-of"),
];

/// Arguments of `init`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Where clients and other nodes reach this node. Each further core takes the next port, and
    /// the HTTP port lies 800 above.
    #[arg(long, value_name = "HOST:PORT", value_parser = node_address)]
    #[arg(required_unless_present = "renew")]
    address: Option<String>,
    /// Prepare a node for the cluster that runs at this address, instead of founding one. Pass its
    /// join.token as --token-file.
    #[arg(long, value_name = "HOST:PORT", value_parser = node_address)]
    #[arg(group = "role")]
    join: Option<String>,
    /// Prepare a node of a new site, which mirrors the cluster at this address. Pass that
    /// cluster's join.token as --token-file.
    #[arg(long, value_name = "HOST:PORT", value_parser = node_address, group = "role")]
    mirror_of: Option<String>,
    /// The --address of every machine of the new site; default: this one alone.
    #[arg(long, value_name = "HOST:PORT", value_parser = node_address, value_delimiter = ',')]
    #[arg(requires = "mirror_of", conflicts_with_all = ["join", "from_backup", "renew"])]
    site: Vec<String>,
    /// Found a cluster with the records and settings of this backup, and with new secrets.
    #[arg(long, value_name = "DIR", group = "role")]
    from_backup: Option<PathBuf>,
    /// Restore that backup, although it is known to be incomplete or damaged.
    #[arg(long, requires = "from_backup")]
    incomplete: bool,
    /// Sign a new certificate for this machine's node, with the key in join.token. With --address,
    /// move the stopped node there first.
    #[arg(long, group = "role", conflicts_with_all = ["set", "data_dir"])]
    renew: bool,
    /// Ask even the node's own user for TLS and a token, also on loopback.
    #[arg(long, conflicts_with_all = ["join", "mirror_of", "renew"])]
    secure_clients: bool,
    /// Serve Kafka's clients, on the port 1992 above that of --address. Nodes and sites that join
    /// later do so too.
    #[arg(long, conflicts_with = "renew")]
    kafka: bool,
    /// Use the paths and the user of the Debian package. Needs root.
    #[arg(long)]
    system: bool,
    /// The configuration to write. The secrets go beside it.
    #[arg(long, value_name = "FILE", default_value = CONFIG)]
    #[arg(default_value_if("system", "true", SYSTEM_CONFIG))]
    config: PathBuf,
    /// The data directory; default: `data` beside the configuration.
    #[arg(long, value_name = "DIRECTORY")]
    #[arg(default_value_if("system", "true", "/var/lib/millrace"))]
    data_dir: Option<PathBuf>,
    /// The user who will run the node; default: this one.
    #[arg(
        long,
        value_name = "NAME",
        default_value_if("system", "true", "millrace")
    )]
    user: Option<String>,
    /// Take the id of a lost node, for `millrace node replace` or `millrace recover`.
    #[arg(conflicts_with_all = ["mirror_of", "from_backup", "renew"])]
    #[arg(long, value_name = "ID", requires = "join")]
    node_id: Option<u32>,
    /// Any other key, such as --set cluster.shards=48.
    #[arg(long, value_name = "KEY=VALUE", num_args = 1)]
    set: Vec<String>,
}

pub(super) fn run(arguments: &Arguments, flags: Flags) -> Result<ExitCode, Failure> {
    if arguments.renew {
        return renew::run(arguments, &flags).map(|()| ExitCode::SUCCESS);
    }
    let mut settings = Settings::new(arguments.address())?;
    if arguments.kafka {
        settings.listen_for_kafka();
    }
    let chosen = arguments.chosen_settings()?;
    // The certificate is made before the other keys are set.
    for (key, value) in chosen.iter().filter(|(key, _)| key == ADVERTISE) {
        settings.set(key, value)?;
    }
    let backup = open_backup(arguments)?;
    let path = absolute(&arguments.config)?;
    let mut files = begin(arguments, &path, &mut settings)?;
    let role = match (&arguments.join, &arguments.mirror_of) {
        (Some(asked), _) => Role::Member(asked, arguments.node_id),
        (_, Some(asked)) => Role::Mirror(asked, &arguments.site),
        _ => Role::Founder(backup.as_ref().map(backed_up).transpose()?),
    };
    let request = Request {
        address: arguments.address(),
        role,
        chosen: &chosen,
    };
    let mut machine = NewFiles {
        arguments,
        flags: &flags,
        files: &mut files,
        path: &path,
        has_config: false,
    };
    let world = &mut Sockets::new();
    let (config, invitation) = new_node::run(world, &mut machine, &request, settings)?;
    files.claim_data()?;
    let (invitation, backup) = (invitation.as_ref(), backup.as_ref());
    fill_data(arguments, &config, invitation, backup, &mut files)?;
    // Only the grants in the data directory tell whether the cluster was closed.
    let security = Security::load(&config, None)?;
    openness::check(&security)?;
    files.keep()?;
    report(&config, &path, security.is_open())?;
    say(format_args!(
        "\n{}",
        next_steps(arguments, &config, invitation)
    ))?;
    if backup.is_some() {
        restore::print_repair(world, &config)?;
    }
    Ok(ExitCode::SUCCESS)
}

struct NewFiles<'a> {
    arguments: &'a Arguments,
    flags: &'a Flags,
    files: &'a mut Files,
    /// That of the configuration.
    path: &'a Path,
    has_config: bool,
}

impl Machine for NewFiles<'_> {
    fn make_secrets(&mut self, settings: &mut Settings) -> Result<(), operator::Failure> {
        Ok(make_secrets(self.arguments, self.files, settings)?)
    }

    fn take_secrets(&mut self, settings: &mut Settings) -> Result<(), operator::Failure> {
        credentials::set(take_secrets(self.flags, self.files, settings)?);
        Ok(())
    }

    fn write_rules(
        &mut self,
        rules: &str,
        settings: &mut Settings,
    ) -> Result<(), operator::Failure> {
        Ok(write_rules(rules, self.files, settings)?)
    }

    fn write_config(&mut self, text: &str) -> Result<Config, operator::Failure> {
        if std::mem::replace(&mut self.has_config, true) {
            fs::remove_file(self.path)?;
        }
        self.files.write(self.path, text, Readers::All)?;
        Ok(checked(self.path)?)
    }

    fn is_secret_refused(
        &mut self,
        config: &Config,
        address: &str,
    ) -> Result<bool, operator::Failure> {
        let Some(secrets) = secret::read(config)? else {
            return Ok(false);
        };
        let security = Arc::new(Security::load(config, Some(secrets))?);
        let connected = Client::connect_with(address, &member::credentials(&security));
        Ok(matches!(connected, Err(Error::Io(_, error)) if error.kind() == PermissionDenied))
    }
}

fn open_backup(arguments: &Arguments) -> Result<Option<Backup>, Failure> {
    let Some(path) = &arguments.from_backup else {
        return Ok(None);
    };
    Ok(Some(
        restore::open(&mut Sockets::new(), path, arguments.incomplete)?.0,
    ))
}

fn backed_up(backup: &Backup) -> Result<BackedUp, Failure> {
    let (logs, mut has_star) = (backup.logs()?, false);
    for log in &logs {
        has_star = has_star || backup.topology(*log)?.is_some();
    }
    Ok(BackedUp {
        logs,
        shards: backup.shards(),
        settings: backup.noted_settings()?.map(|it| it.shared),
        has_star,
    })
}

fn fill_data(
    arguments: &Arguments,
    config: &Config,
    invitation: Option<&Invitation>,
    backup: Option<&Backup>,
    files: &mut Files,
) -> Result<(), Failure> {
    if let Some(invitation) = invitation {
        // The node must refuse revoked tokens, and know the operator's, before it meets a peer.
        if let Some(text) = &invitation.grants {
            files.write(config.node.data_dir.join(grants::FILE), text, Readers::Node)?;
        }
    } else if let Some(backup) = backup {
        let world = &mut Sockets::new();
        restore::restore_all(world, backup, config, arguments.incomplete)?;
        backup::print_age(world, backup)?;
    } else {
        init::found(config)?;
    }
    Ok(())
}

impl Arguments {
    fn address(&self) -> &str {
        self.address.as_ref().expect("only --renew lacks one")
    }

    fn chosen_settings(&self) -> Result<Vec<(String, String)>, Failure> {
        let chosen = ConfigArguments::pairs(&self.set)?;
        for (key, fix) in RESERVED {
            if chosen.iter().any(|(name, _)| name == key) {
                return Err(Failure::Input(format!(
                    "`init` does not take {key}; fix: {fix}"
                )));
            }
        }
        Ok(chosen)
    }
}

fn begin(arguments: &Arguments, path: &Path, settings: &mut Settings) -> Result<Files, Failure> {
    let owner = arguments.user.as_deref().map(|name| {
        let text = format!("there is no user {name}; fix: create it, or pass another to --user");
        Owner::named(name).ok_or(Failure::Input(text))
    });
    let is_example = fs::read(path).is_ok_and(|it| it == PACKAGED.as_bytes());
    if path.exists() && !is_example {
        return Err(Failure::Failed(format!(
            "{} exists, and `init` never overwrites; fix: start that node with `millrace serve`, \
             or use another folder",
            path.display()
        )));
    }
    let folder = path.parent().unwrap_or(path);
    let data = absolute(arguments.data_dir.clone().unwrap_or(folder.join("data")))?;
    settings.set_path("node.data_dir", &data)?;
    let mut files = Files::begin(folder, &data, owner.transpose()?)?;
    if arguments.system && path == Path::new(SYSTEM_CONFIG) {
        units::allow(&data, &mut files)?;
    }
    if is_example {
        files.set_aside(path, &path.with_added_extension("example"))?;
    }
    Ok(files)
}

fn make_secrets(
    arguments: &Arguments,
    files: &mut Files,
    settings: &mut Settings,
) -> Result<(), Failure> {
    let token = JoinToken::generate()?;
    files.write(JOIN_TOKEN, &(token.word() + "\n"), Readers::Operator)?;
    unpack(&token, [None, None], files, settings)?;
    settings.set("tls.clients", "require")?;
    if arguments.secure_clients {
        settings.set("access.own_user", "false")?;
    }
    write_rules(&token.rules(), files, settings)
}

/// The credentials with which to ask the cluster. One that `init` did not found has no join token.
fn take_secrets(
    flags: &Flags,
    files: &mut Files,
    settings: &mut Settings,
) -> Result<Credentials, Failure> {
    let Some((path, token)) = flags
        .token_file()
        .zip(flags.token_file().map(join_token).transpose()?.flatten())
    else {
        // It also explains a file that cannot be read.
        return flags.clone().load().map_err(Failure::Input);
    };
    // Both may have been replaced since the join token was made.
    let beside = |name| {
        let path = Some(path.with_file_name(name)).filter(|it| it.exists());
        path.map(|it| super::token::token_in(&it)).transpose()
    };
    let secret = beside(SECRET).ok().flatten();
    unpack(&token, [secret, beside(OPERATOR_TOKEN)?], files, settings)
}

/// None if the file holds something else, or cannot be read.
fn join_token(path: &Path) -> Result<Option<JoinToken>, Failure> {
    JoinToken::parse(&pem::read(path).unwrap_or_default())
        .map_err(|why| Failure::Input(format!("--token-file: {why}")))
}

/// Writes this node's part of the secrets. Returns the operator's credentials.
fn unpack(
    token: &JoinToken,
    [secret, operator]: [Option<String>; 2],
    files: &mut Files,
    settings: &mut Settings,
) -> Result<Credentials, Failure> {
    let (certificate, key) = token.certify(&settings.hosts()?)?;
    let secret = secret.unwrap_or_else(|| token.secret());
    let operator = operator.unwrap_or_else(|| token.operator_token());
    // `millrace secrets replace` has the node write both.
    files.write_or_adopt(SECRET, &secret)?;
    files.write_or_adopt(OPERATOR_TOKEN, &format!("{operator}\n"))?;
    settings.set_path("cluster.secret_file", &files.path(SECRET))?;
    for (setting, name, text) in [
        ("tls.cert_file", "node.pem", certificate),
        ("tls.key_file", "node.key", key),
    ] {
        settings.set_path(setting, &files.write(name, &text, Readers::Node)?)?;
    }
    let tls = Credentials::tls(files.write(CA, &token.ca(), Readers::All)?);
    tls.and_then(|it| it.token(&operator))
        .map_err(|error| Failure::Input(error.to_string()))
}

fn write_rules(rules: &str, files: &mut Files, settings: &mut Settings) -> Result<(), Failure> {
    Ok(settings.set_path(
        "access.file",
        &files.write("access.toml", rules, Readers::Node)?,
    )?)
}

fn loaded(path: &Path) -> Result<Config, Failure> {
    let overrides = Overrides {
        file: Some(path.to_owned()),
        ..Overrides::default()
    };
    Ok(load(&overrides, std::iter::empty())?)
}

/// Loads the written configuration, and tries what a start would refuse because of it.
fn checked(path: &Path) -> Result<Config, Failure> {
    let config = loaded(path)?;
    Security::load(&config, secret::read(&config)?)?;
    preflight::lasting_directory(&config.node.data_dir, config.node.allow_tmpfs)?;
    preflight::existing_directory(&config.node.data_dir)?;
    preflight::cpus(&config)?;
    for address in preflight::addresses(&config)? {
        preflight::bind(address)?;
    }
    millrace::admin::bind(&config)?;
    if let Some(kafka) = &config.kafka {
        open_port("kafka.listen", &kafka.listen)?;
    }
    Ok(config)
}

fn report(config: &Config, path: &Path, is_open: bool) -> Result<(), Failure> {
    let (id, shards, cores) = (config.node.id, config.cluster.shards, config.cores.count);
    say(format_args!(
        "wrote {}: node {id}, shards: {shards}, cores: {cores}",
        path.display()
    ))?;
    if let Some(kafka) = &config.kafka {
        say(format_args!(
            "Kafka's clients connect to {}",
            kafka.advertise
        ))?;
    }
    let is_local = preflight::addresses(config)?[0].ip().is_loopback();
    let line = if is_open {
        "the node is OPEN (access.insecure): it does not insist on TLS and a token"
    } else if is_local && config.admits.own_user {
        "the node's own user needs no token; for all other clients, see `millrace token new`"
    } else {
        "clients need a token: see `millrace token new`"
    };
    Ok(say(format_args!("{line}"))?)
}

fn next_steps(arguments: &Arguments, config: &Config, invitation: Option<&Invitation>) -> String {
    let (address, id) = (arguments.address(), config.node.id.0);
    let mut flag = String::new();
    if ![CONFIG, SYSTEM_CONFIG]
        .iter()
        .any(|it| arguments.config == Path::new(it))
    {
        let quoted = arguments
            .config
            .display()
            .to_string()
            .replace('\'', r"'\''");
        flag = format!(" --config '{quoted}'");
    }
    let (start, system) = if arguments.system {
        ("systemctl enable --now millrace".to_owned(), " --system")
    } else {
        (format!("millrace serve{flag}"), "")
    };
    let then = match invitation {
        None => format!(
            "For each further machine, copy {} there (it holds all secrets), and run:\n    \
             millrace init{system} --join {address} --address HOST:PORT --token-file {JOIN_TOKEN}",
            arguments.config.with_file_name(JOIN_TOKEN).display()
        ),
        Some(_) if arguments.mirror_of.is_some() => format!(
            "Once all nodes of this site run, on a machine of the primary:\n    \
             millrace star add {address} --yes"
        ),
        Some(it) if it.nodes.contains_key(&id) => format!(
            "Then, on any machine of the cluster:\n    millrace node replace {id} {address}\n\
             If most nodes are lost, give all new addresses to `millrace recover` instead."
        ),
        Some(_) => format!("Then, on any machine of the cluster:\n    millrace node add {address}"),
    };
    format!("Start the node:\n    {start}\n{then}")
}
