//! `millrace init --renew`: signs a new certificate for an existing node, and may move it first.
//!
//! Each file is replaced in one step, the configuration last. An interrupted run can be repeated.

use super::{Arguments, JOIN_TOKEN, join_token, loaded};
use crate::cli::token::file::replace;
use crate::cli::{Failure, say};
use millrace::config::Config;
use millrace::datadir::identity;
use millrace::init::{Owner, Settings};
use millrace::local::CA;
use millrace::transport::Flags;
use std::fs;
use toml_edit::{DocumentMut, value};

pub(super) fn run(arguments: &Arguments, flags: &Flags) -> Result<(), Failure> {
    let refuse = |why: &str| Failure::Input(format!("nothing was changed: {why}"));
    let (path, beside) = (
        &arguments.config,
        arguments.config.with_file_name(JOIN_TOKEN),
    );
    let config = loaded(path)?;
    let token = join_token(flags.token_file().unwrap_or(&beside))?;
    let token = token.ok_or_else(|| {
        refuse("the CA's key is missing; fix: pass the cluster's join.token as --token-file")
    })?;
    let is_own =
        fs::read_to_string(path.with_file_name(CA)).is_ok_and(|it| it.contains(&token.ca()));
    let (true, Some(cert_file), Some(key_file)) =
        (is_own, &config.tls.cert_file, &config.tls.key_file)
    else {
        return Err(refuse(
            "this join.token has another CA than ca.pem; fix: pass that of this cluster",
        ));
    };
    let address = arguments
        .address
        .as_ref()
        .unwrap_or(&config.node.public_address);
    let settings = Settings::new(address)?;
    let has_moved = *address != config.node.public_address;
    let mut text = None;
    if has_moved {
        if identity::is_in_use(&config.node.data_dir) {
            return Err(refuse("the node is running; fix: stop it first"));
        }
        if !identity::node_list(&config).has_peers() {
            eprintln!("millrace: in a star, give the new address to `millrace star apply`");
        }
        let edited = moved(&fs::read_to_string(path)?, &config, address, &settings);
        let by_hand = "`init` did not write this configuration; fix: edit its addresses, \
        and leave --address out";
        text = Some(edited.ok_or_else(|| refuse(by_hand))?);
    }
    let (certificate, key) = token.certify(&[settings.host()])?;
    for (file, pem) in [(key_file, key), (cert_file, certificate)] {
        // A lost file has no owner that its replacement could keep.
        let was_lost = !file.exists();
        replace(file, &pem, true)?;
        if was_lost && let Some(owner) = Owner::of_data(&config.node.data_dir) {
            owner.take(file)?;
        }
    }
    text.map_or(Ok(()), |it| replace(path, &it, false))?;
    say(format_args!(
        "{} names {} now",
        cert_file.display(),
        settings.host()
    ))?;
    if has_moved && identity::node_list(&config).has_peers() {
        say(format_args!(
            "Start the node. Then:\n    millrace node replace {} {address}",
            config.node.id
        ))?;
    }
    Ok(())
}

/// The configuration with another address. The HTTP port and the Kafka port keep their distance
/// from the base port.
fn moved(text: &str, config: &Config, address: &str, settings: &Settings) -> Option<String> {
    let split = |it: &str| {
        it.rsplit_once(':')
            .and_then(|(host, port)| Some((host.to_owned(), port.parse::<i32>().ok()?)))
    };
    let mut document: DocumentMut = text.parse().ok()?;
    let ((old_host, old_port), (host, port)) =
        (split(&config.node.address)?, split(settings.listens())?);
    document["node"]["address"] = value(settings.listens());
    let kafka = config.kafka.as_ref().map(|it| it.listen.as_str());
    for (section, key, old) in [
        ("node", "admin", config.node.admin.as_deref()),
        ("kafka", "listen", kafka),
    ] {
        if let Some((its_host, its_port)) = old.and_then(split)
            && its_host == old_host
        {
            let its_port = u16::try_from(its_port - old_port + port).ok()?;
            document[section][key] = value(format!("{host}:{its_port}"));
        }
    }
    let id = i64::from(config.node.id.0);
    let mut nodes = document["cluster"]["nodes"]
        .as_array_of_tables_mut()?
        .iter_mut();
    nodes.find(|it| it["id"].as_integer() == Some(id))?["address"] = value(address);
    drop(nodes);
    Some(document.to_string())
}
