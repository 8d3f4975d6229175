//! The client as a new user meets it: through the names at the crate root, against real nodes.

use crate::support::{Cluster, PATIENCE, noise};
use base64::Engine;
use futures_lite::{StreamExt, future};
use millrace::{
    Credentials, ErrorKind, Level, NewRecord, Producer, ProducerConfig, Reader, ReaderConfig,
    blocking,
};
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Runs a program as a spawned task, so its future must be `Send`.
fn on_tokio(program: impl Future<Output = Outcome> + Send + 'static) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let task = runtime.spawn(async { tokio::time::timeout(2 * PATIENCE, program).await });
    let outcome = runtime.block_on(task).unwrap();
    outcome.expect("the program ends").unwrap();
}

/// Written as a user of other Rust clients would write it.
async fn first_program(nodes: String) -> Outcome {
    let config = ProducerConfig::default().level(Level::Quorum);
    let producer = Producer::connect(&nodes, &config).await?;
    let first = producer.send("text".into()).await?.await?;
    assert_eq!(format!("{first}"), "shard 0 offset 0");
    producer.send(String::from("string").into()).await?;
    producer.send(b"bytes".into()).await?;
    let clone = producer.clone();
    let task = tokio::spawn(async move { clone.send(vec![b'v'].into()).await?.await });
    let last = task.await??;
    assert!(format!("{producer:?}").contains("127.0.0.1"));
    producer.finish().await?;

    let reader = Reader::connect(nodes.as_str(), &config.reader_at(&first)).await?;
    let mut stream = reader.into_stream();
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await {
        messages.push(message?);
    }
    let values = messages.iter().map(|it| String::from_utf8_lossy(&it.value));
    assert_eq!(values.collect::<Vec<_>>(), ["text", "string", "bytes", "v"]);

    let mut rest = Reader::connect([&nodes], &ReaderConfig::after(&messages[2])).await?;
    assert_eq!(rest.next_record().await?.unwrap().offset, last.offset);
    assert_eq!(rest.next_record().await?, None);
    Ok(())
}

#[test]
fn a_first_program_compiles_and_runs() {
    let cluster = Cluster::new(3).shards(1).started();
    on_tokio(first_program(cluster.addresses().join(",")));
}

#[test]
fn a_stream_loses_no_record_when_it_is_created_or_cancelled() {
    let cluster = Cluster::start(1);
    let address: SocketAddr = cluster.address(1).parse().unwrap();
    on_tokio(async move {
        let producer = Producer::connect(address, &ProducerConfig::new()).await?;
        let mut transaction = producer.transaction(0);
        transaction.push("one".into());
        transaction.push("two".into());
        transaction.commit().await?;
        let mut reader = Reader::connect(address, &ReaderConfig::new(0).follow()).await?;
        assert_eq!(reader.next_record().await?.unwrap().value, b"one");
        let mut stream = reader.into_stream();
        assert_eq!(stream.next().await.unwrap()?.value, b"two");
        assert!(future::poll_once(stream.next()).await.is_none());
        producer.send("three".into()).await?;
        assert_eq!(stream.next().await.unwrap()?.value, b"three");
        Ok(())
    });
}

#[test]
fn a_stream_outlasts_an_outage_and_ends_at_a_lasting_error() {
    let mut cluster = Cluster::start(1);
    on_tokio(async move {
        let node = cluster.address(1);
        let beyond = Reader::connect(&node, &ReaderConfig::new(0).from_offset(9)).await?;
        let items: Vec<_> = beyond.into_stream().collect().await;
        assert!(matches!(&items[..], [Err(error)] if error.kind() == ErrorKind::OutOfRange));

        let config = ReaderConfig::new(0).timeout(Duration::from_millis(300));
        let mut stream = Reader::connect(&node, &config).await?.into_stream();
        let producer = blocking::Producer::connect(&node, &ProducerConfig::new())?;
        producer.send("kept".into())?.wait()?;
        cluster.stop(1);
        let error = stream.next().await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        cluster.start_node(1);
        assert_eq!(stream.find_map(Result::ok).await.unwrap().value, b"kept");
        Ok(())
    });
}

#[test]
fn only_the_last_clone_closes_a_producer() {
    let cluster = Cluster::start(1);
    let node = cluster.address(1);
    let config = ProducerConfig::new()
        .linger(10 * PATIENCE)
        .timeout(20 * PATIENCE);
    let producer = blocking::Producer::connect(&node, &config).unwrap();
    let (closed, dropped) = (producer.clone(), producer.clone());
    let first = producer.send("one".into()).unwrap();
    drop(dropped);
    assert!(first.poll().is_none(), "the batch still lingers");
    closed.close().unwrap();
    assert!(first.poll().is_some_and(|outcome| outcome.is_ok()));
    let second = producer.send("two".into()).unwrap();
    drop(producer);
    assert_eq!(second.poll().unwrap().unwrap().offset.0, 1);
}

#[test]
fn finish_reports_the_failure_of_a_dropped_pending() {
    let mut cluster = Cluster::start(1);
    let config = ProducerConfig::new().timeout(Duration::from_millis(300));
    let producer = blocking::Producer::connect(cluster.address(1), &config).unwrap();
    cluster.stop(1);
    drop(producer.clone().send("lost".into()).unwrap());
    let error = producer.clone().finish().unwrap_err();
    let kinds = [ErrorKind::Unavailable, ErrorKind::UnknownOutcome];
    assert_eq!(error.kind(), kinds[usize::from(error.is_unknown())]);
    assert_eq!(producer.finish().unwrap_err().kind(), error.kind());
}

#[test]
fn errors_have_a_kind() {
    let mut cluster = Cluster::start(1);
    let node = cluster.address(1);
    let producer = blocking::Producer::connect(&node, &ProducerConfig::new()).unwrap();
    let refusal = |record| producer.send(record).unwrap_err().kind();
    assert_eq!(refusal(NewRecord::new("").shard(1)), ErrorKind::NotFound);
    assert_eq!(refusal(noise(2 << 20).into()), ErrorKind::TooLarge);
    let empty = producer.transaction(0).commit().unwrap_err();
    assert_eq!(empty.kind(), ErrorKind::InvalidInput);
    producer.finish().expect("no record was accepted");

    let connect = |nodes: &str| {
        let config = ReaderConfig::new(0).connect_timeout(Duration::from_millis(100));
        blocking::Reader::connect(nodes, &config)
            .unwrap_err()
            .kind()
    };
    cluster.stop(1);
    assert_eq!(connect(&node), ErrorKind::Unavailable);
    assert_eq!(connect("127.0.0.1"), ErrorKind::InvalidInput);
    let missing = millrace::Error::from(Credentials::tls(cluster.file("none")).unwrap_err());
    assert_eq!(missing.kind(), ErrorKind::InvalidInput);
    assert_eq!(missing.to_string().matches("; fix: ").count(), 1);
    assert!(
        format!("{missing:?}").contains("; fix: "),
        "as `main` prints it"
    );
}

fn write_pem(path: PathBuf, kind: &str, der: &[u8]) -> PathBuf {
    let base64 = base64::engine::general_purpose::STANDARD.encode(der);
    let pem = format!("-----BEGIN {kind}-----\n{base64}\n-----END {kind}-----\n");
    fs::write(&path, pem).unwrap();
    path
}

/// `ClientConfig::builder` panics if the program was built with two crypto providers.
#[test]
fn an_applications_own_rustls_works_beside_the_client() {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let cluster = Cluster::by_hand(1);
    let cert = write_pem(cluster.file("cert.pem"), "CERTIFICATE", made.cert.der());
    let key = made.signing_key.serialize_der();
    let key = write_pem(cluster.file("key.pem"), "PRIVATE KEY", &key);
    let tls = format!("[tls]\nmode = \"require\"\ncert_file = {cert:?}\nkey_file = {key:?}");
    let cluster = cluster.with(&tls).started();
    let node = cluster.address(1);

    let config = ProducerConfig::new().credentials(Credentials::tls(cert).unwrap());
    let producer = blocking::Producer::connect(&node, &config).unwrap();
    producer.send("secret".into()).unwrap().wait().unwrap();

    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    #[allow(deprecated, reason = "applications still call it")]
    let own = rustls::ClientConfig::builder().with_root_certificates(roots);
    let own = Arc::new(own.with_no_client_auth());
    let mut own = rustls::ClientConnection::new(own, "127.0.0.1".try_into().unwrap()).unwrap();
    let mut socket = TcpStream::connect(&node).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    own.complete_io(&mut socket).unwrap();
    let group = own.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), rustls::NamedGroup::X25519MLKEM768);
}
