//! `[bucket]` and `[[forward]]`: what they say, and what is refused.

use crate::config::{Config, ConfigError, Overrides, Source, Value, list, load};
use std::path::{Path, PathBuf};

const NODE: &str = "[node]\nid = 1\ndata_dir = \"data\"\n[cluster]\nid = 7\n\
                    [[cluster.nodes]]\nid = 1\naddress = \"10.0.0.1:7000\"\n";
const BUCKET: &str = "[bucket]\nname = \"edge\"\n";
const TASK: &str = "[[forward]]\nname = \"up\"\nurl = \"https://central\"\nbucket = \"all\"\n";

/// A configuration file in a folder of its own.
struct ConfigFile(tempfile::TempDir);

impl ConfigFile {
    fn new(more: &str) -> ConfigFile {
        let place = ConfigFile(tempfile::tempdir().unwrap());
        std::fs::write(place.file(), format!("{NODE}{more}")).unwrap();
        place
    }

    fn folder(&self) -> &Path {
        self.0.path()
    }

    fn file(&self) -> PathBuf {
        self.folder().join("node.toml")
    }

    fn overrides(&self, set: &[&str]) -> Overrides {
        let pair = |text: &&str| {
            let (key, value) = text.split_once('=').unwrap();
            (key.to_owned(), value.to_owned())
        };
        Overrides {
            file: Some(self.file()),
            set: set.iter().map(pair).collect(),
            nodes: Vec::new(),
        }
    }

    fn load(&self, set: &[&str]) -> Result<Config, ConfigError> {
        load(&self.overrides(set), std::iter::empty())
    }
}

fn with(more: &str) -> Result<Config, ConfigError> {
    ConfigFile::new(more).load(&[])
}

/// Loads a configuration with `lines` in its `[bucket]` section.
fn with_bucket(lines: &str) -> Result<Config, ConfigError> {
    with(&format!("{BUCKET}{lines}"))
}

/// Loads a configuration with a bucket and one task. `line` adds or replaces a key of the task.
fn with_task(line: &str) -> Result<Config, ConfigError> {
    let key = line.split(' ').next().unwrap();
    let replaced = |other: &&str| !key.is_empty() && other.starts_with(key);
    let others: Vec<&str> = TASK.lines().filter(|other| !replaced(other)).collect();
    with(&format!("{BUCKET}{}\n{line}\n", others.join("\n")))
}

fn values<'a>(values: &'a [Value], key: &str) -> Vec<&'a Value> {
    values.iter().filter(|value| value.key == key).collect()
}

#[test]
fn without_a_name_there_is_no_bucket() {
    let config = with("").unwrap();
    assert!(config.bucket.is_none() && config.forward.is_empty());
    assert_eq!(values(&config.values, "bucket.name")[0].text, "none");
    assert_eq!(values(&config.values, "bucket.listen")[0].text, "\"off\"");
    assert!(values(&config.values, "forward").is_empty());
    let bucket = with_bucket("").unwrap();
    assert_eq!(bucket.fingerprint(), config.fingerprint());
    for (more, key) in [
        ("[bucket]\nlisten = \"off\"\n", "bucket.listen"),
        ("[bucket]\ntoken_file = \"t\"\n", "bucket.token_file"),
        (TASK, "forward"),
    ] {
        let error = with(more).expect_err("needs a bucket");
        assert_eq!(error.key, format!("{key} and bucket.name"));
        assert!(error.fix.contains("set bucket.name"), "{error}");
    }
}

#[test]
fn a_bucket_listens_on_loopback_by_default() {
    let config = with_bucket("").unwrap();
    let shown = &values(&config.values, "bucket.listen")[0].text;
    assert_eq!(shown, "\"127.0.0.1:8383\"");
    let bucket = config.bucket.unwrap();
    assert_eq!(bucket.name, "edge");
    assert_eq!(bucket.listen.as_deref(), Some("127.0.0.1:8383"));
    assert_eq!(bucket.token_file, None);
    let off = with_bucket("listen = \"off\"\n").unwrap().bucket.unwrap();
    assert_eq!(off.listen, None);
}

#[test]
fn the_name_of_a_bucket_must_be_free_in_the_data_directory() {
    let long = "b".repeat(256);
    for name in [
        "",
        "a b",
        "a/b",
        "..",
        "é",
        &long,
        "spare",
        "salvaged",
        "lock",
        "disk-check-7",
        "7-0",
    ] {
        let error = with(&format!("[bucket]\nname = \"{name}\"\n")).expect_err(name);
        assert_eq!(error.key, "bucket.name", "{error}");
    }
    for name in [&long[1..], "spares", "7-", "robot-7", "7-0-0", "-"] {
        assert!(
            with(&format!("[bucket]\nname = \"{name}\"\n")).is_ok(),
            "{name}"
        );
    }
}

#[test]
fn a_bucket_that_others_reach_needs_a_token() {
    for host in ["10.0.0.1", "0.0.0.0", "[::]", "edge.example", "127.example"] {
        let listen = format!("listen = \"{host}:8383\"\n");
        let error = with_bucket(&listen).expect_err(host);
        assert_eq!(error.key, "bucket.listen and bucket.token_file");
        assert!(with_bucket(&(listen + "token_file = \"t\"\n")).is_ok());
    }
    for host in ["localhost", "127.0.0.9", "[::1]", "::1"] {
        let listen = format!("listen = \"{host}:8383\"\n");
        assert!(with_bucket(&listen).is_ok(), "{host}");
    }
}

#[test]
fn the_port_of_a_bucket_must_be_free() {
    let place = ConfigFile::new(BUCKET);
    let two = "cores.count=2";
    let refused = |set: &[&str]| place.load(set).expect_err("a port is taken").key;
    let (node, admin) = (
        "bucket.listen and node.address",
        "bucket.listen and node.admin",
    );
    let token = "bucket.token_file=/t";
    assert_eq!(refused(&["node.address=0.0.0.0:8383"]), node);
    assert_eq!(refused(&["node.address=localhost:8382", two]), node);
    assert_eq!(refused(&["bucket.listen=10.0.0.1:7001", token, two]), node);
    assert_eq!(refused(&["node.admin=127.0.0.1:8383"]), admin);
    assert_eq!(
        refused(&["node.admin=10.0.0.1:8383", "bucket.listen=[::]:8383", token]),
        admin
    );
    assert!(place.load(&["bucket.listen=10.0.0.1:7001", token]).is_ok());
    assert!(place.load(&["node.admin=10.0.0.1:8383"]).is_ok());
    assert_eq!(
        place.load(&["bucket.listen=8383"]).unwrap_err().key,
        "bucket.listen"
    );
}

#[test]
fn a_task_has_defaults() {
    let task = with_task("").unwrap().forward.remove(0);
    assert_eq!(
        (&*task.name, &*task.url, &*task.bucket),
        ("up", "https://central", "all")
    );
    assert_eq!((task.capacity, task.max_bytes_per_s), (360_000, 0));
    assert_eq!(task.mode, super::Mode::Enabled);
    assert!(task.entries.is_empty() && task.when.is_empty() && task.prefix.is_empty());
    assert_eq!((task.token_file, task.ca_file), (None, None));
}

#[test]
fn paths_of_tokens_and_certificates_count_from_the_file() {
    let bucket = "[bucket]\nname = \"edge\"\ntoken_file = \"api\"\n";
    let place = ConfigFile::new(&format!(
        "{bucket}{TASK}token_file = \"cloud\"\nca_file = \"/ca\"\n"
    ));
    let config = place.load(&[]).unwrap();
    let beside = |name: &str| Some(place.folder().join(name));
    assert_eq!(config.bucket.unwrap().token_file, beside("api"));
    assert_eq!(config.forward[0].token_file, beside("cloud"));
    assert_eq!(config.forward[0].ca_file, Some("/ca".into()));
    let none = with_task("token_file = \"\"\nca_file = \"\"").unwrap();
    let task = &none.forward[0];
    assert_eq!((&task.token_file, &task.ca_file), (&None, &None));
    let error = with_task("token_file = \"~/t\"").unwrap_err();
    assert_eq!(error.key, "forward[0].token_file");
}

#[test]
fn a_wrong_value_of_a_task_is_refused_by_its_key() {
    let name = format!("name = \"{}\"", "n".repeat(201));
    let when = format!("when = \"{}\"", " ".repeat(16_385));
    for line in [
        "name = \"a b\"",
        "name = \"\"",
        "name = \"a/b\"",
        "name = \"..\"",
        &name,
        "bucket = \"\"",
        "bucket = \"a/b\"",
        "token_file = 7",
        "entries = \"camera-*\"",
        "entries = [7]",
        &when,
        "prefix = \"/a\"",
        "prefix = \"a//b\"",
        "prefix = \"a.b\"",
        "capacity = 0",
        "capacity = 100000001",
        "capacity = 99999999999999999999",
        "capacity = \"many\"",
        "mode = \"on\"",
        "max_bytes_per_s = -1",
        "max_bytes_per_s = 1099511627777",
    ] {
        let error = with_task(line).expect_err(line);
        let key = line.split(' ').next().unwrap();
        assert_eq!(error.key, format!("forward[0].{key}"), "{error}");
        assert!(error.to_string().len() < 500, "{error}");
    }
    for line in [
        "prefix = \"robots/robot-7\"",
        "capacity = 100_000_000",
        "max_bytes_per_s = 1099511627776",
        "max_bytes_per_s = '1TiB'",
        "mode = \"paused\"",
        "entries = [\"camera-*\", \"!camera-9\"]",
    ] {
        assert!(with_task(line).is_ok(), "{line}");
    }
}

#[test]
fn name_url_and_bucket_are_needed() {
    for key in ["name", "url", "bucket"] {
        let others = TASK.lines().filter(|line| !line.starts_with(key));
        let others: Vec<&str> = others.collect();
        let error = with(&format!("{BUCKET}{}\n", others.join("\n"))).expect_err(key);
        assert_eq!(error.key, format!("forward[0].{key}"));
        assert_eq!(error.value, "(not set)");
    }
}

#[test]
fn the_address_of_a_target_is_checked() {
    let url = |url: &str| with_task(&format!("url = \"{url}\""));
    for (written, kept) in [
        (
            "https://central.example:8383",
            "https://central.example:8383",
        ),
        ("http://10.0.0.1/", "http://10.0.0.1"),
        (
            "https://[::1]:80/store/a%20b/",
            "https://[::1]:80/store/a%20b",
        ),
        ("http://[::1]", "http://[::1]"),
    ] {
        assert_eq!(url(written).expect(written).forward[0].url, kept);
    }
    for wrong in [
        "",
        "central:8383",
        "ftp://central",
        "https://",
        "https:///a",
        "https://:80",
        "https://a:0",
        "https://a:65536",
        "https://a:+1",
        "https://a:",
        "https://a b",
        "https://[a]",
        "https://a/b c",
    ] {
        let error = url(wrong).expect_err(wrong);
        assert_eq!(error.key, "forward[0].url", "{error}");
    }
    let error = with_task("url = \"http://central\"\nca_file = \"ca\"").unwrap_err();
    assert_eq!(error.key, "forward[0].ca_file and forward[0].url");
}

/// A token belongs in a token file. If a user writes it into the configuration instead, no error
/// message or list of values shows it.
#[test]
fn secrets_in_the_wrong_place_are_not_shown() {
    for line in [
        "url = \"https://user:hush@central\"",
        "url = \"https://central/?token=hush\"",
        "url = \"https://central/#hush\"",
        "url = [\"https://user:hush@central\"]",
        "token = \"hush\"",
    ] {
        let error = with_task(line).expect_err(line).to_string();
        assert!(!error.contains("hush"), "{error}");
        assert!(
            line.contains('[') || error.contains("token_file"),
            "{error}"
        );
        let place = ConfigFile::new(&format!("{BUCKET}[[forward]]\n{line}\n"));
        let listed = list(&place.overrides(&[]), std::iter::empty());
        let listed = listed.map(|values| format!("{values:?}"));
        assert!(!listed.unwrap_or_default().contains("hush"), "{line}");
    }
    let error = with_bucket("token = \"hush\"\n").unwrap_err();
    assert!(!error.to_string().contains("hush"), "{error}");
    assert!(error.fix.contains("bucket.token_file"), "{error}");
}

#[test]
fn tasks_have_different_names_and_there_are_64_at_most() {
    let error = with(&format!("{BUCKET}{TASK}{TASK}")).unwrap_err();
    assert_eq!(error.key, "forward[0].name and forward[1].name");
    let tasks = |count: usize| {
        let task = |number| TASK.replace("\"up\"", &format!("\"up-{number}\""));
        let tasks: String = (0..count).map(task).collect();
        with(&format!("{BUCKET}{tasks}"))
    };
    assert_eq!(tasks(64).unwrap().forward.len(), 64);
    assert_eq!(tasks(65).unwrap_err().key, "forward");
}

#[test]
fn unknown_keys_of_a_task_are_refused_with_their_line() {
    let error = with_task("prefx = \"a\"").unwrap_err();
    assert_eq!((&*error.key, &*error.value), ("forward[0].prefx", "\"a\""));
    assert!(error.rule.contains("node.toml:15"), "{error}");
    assert!(error.fix.contains("did you mean prefix?"), "{error}");
}

#[test]
fn tasks_are_a_list_of_tables() {
    let single = TASK.replace("[[forward]]", "[forward]");
    for wrong in [&single, &format!("{single}{single}")] {
        let error = with(&format!("{BUCKET}{wrong}")).unwrap_err();
        assert!(error.fix.contains("write [[forward]]"), "{error}");
    }
    let error = with("[[forwards]]\nname = \"up\"\n").unwrap_err();
    assert!(error.fix.contains("[bucket] or [[forward]]"), "{error}");
    let place = ConfigFile::new(BUCKET);
    let file = std::fs::read_to_string(place.file()).unwrap();
    for wrong in ["forward = 7\n", "forward = [7]\n"] {
        std::fs::write(place.file(), format!("{wrong}{file}")).unwrap();
        assert_eq!(place.load(&[]).unwrap_err().key, "forward");
    }
}

#[test]
fn tasks_are_set_in_the_file_only() {
    let place = ConfigFile::new(BUCKET);
    for key in ["forward", "forward.url"] {
        let error = place.load(&[&format!("{key}=hush")]).expect_err(key);
        assert_eq!(error.key, format!("--set {key}"));
        assert!(error.fix.contains("[[forward]]"), "{error}");
    }
    let variable = |name: &str, text: &str| {
        let environment = std::iter::once((name.to_owned(), text.to_owned()));
        load(&place.overrides(&[]), environment)
    };
    for name in ["MILLRACE_FORWARD", "MILLRACE_FORWARD_TOKEN"] {
        let error = variable(name, "hush").expect_err(name);
        assert_eq!((&*error.key, &*error.value), (name, "(not shown)"));
    }
    // Kubernetes sets this one for a service called millrace-forward.
    assert!(variable("MILLRACE_FORWARD_SERVICE_HOST", "10.96.0.7").is_ok());
    let renamed = variable("MILLRACE_BUCKET_NAME", "other").unwrap();
    assert_eq!(renamed.bucket.unwrap().name, "other");
}

/// Each task is listed as one line of TOML, which parses back to the same task.
#[test]
fn tasks_are_listed_with_their_lines() {
    let more = "entries = [\"a\", \"!b\"]\nwhen = \"\"\"\n'\\u007f'\nb\"\"\"\n";
    let other = TASK.replace("\"up\"", "\"other\"");
    let place = ConfigFile::new(&format!("{BUCKET}{TASK}{more}{other}"));
    let config = place.load(&[]).unwrap();
    let listed = values(&config.values, "forward");
    let lines = listed.iter().map(|value| match &value.source {
        Source::File { line, .. } => *line,
        other => panic!("{other}"),
    });
    assert_eq!(lines.collect::<Vec<_>>(), [11, 19]);
    assert_eq!(
        listed[1].text,
        "{ name = \"other\", url = \"https://central\", bucket = \"all\", \
         capacity = 360000, mode = \"enabled\" }"
    );
    assert_eq!(config.values.last().unwrap().key, "forward");
    let texts: Vec<&str> = listed.iter().map(|value| &*value.text).collect();
    assert!(texts.iter().all(|text| !text.contains('\n')), "{texts:?}");
    let again = format!("forward = [{}]\n{NODE}{BUCKET}", texts.join(", "));
    std::fs::write(place.file(), again).unwrap();
    let again = place.load(&[]).unwrap().forward;
    assert_eq!(format!("{again:?}"), format!("{:?}", config.forward));
}

#[test]
fn a_token_crosses_the_network_only_encrypted() {
    let task = |url: &str, more: &str| with_task(&format!("url = {url:?}\n{more}"));
    let token = "token_file = \"t\"";
    for url in [
        "http://central:8383",
        "http://10.0.0.1/localhost",
        "http://127.0.0.1.example",
    ] {
        let error = task(url, token).unwrap_err();
        assert_eq!(error.key, "forward[0].url");
        assert!(error.fix.contains("insecure_http = true"), "{error}");
        assert!(task(url, &format!("{token}\ninsecure_http = true")).is_ok());
        assert!(task(url, "").is_ok());
    }
    for url in [
        "https://central",
        "http://localhost:1",
        "http://127.0.0.2/a",
        "http://[::1]:1",
    ] {
        assert!(task(url, token).is_ok(), "{url}");
    }
}
