//! The rules for values, alone and against each other.

use super::*;
use std::collections::BTreeMap;

fn loaded(set: &[&str], nodes: &[&str]) -> Result<Config, ConfigError> {
    let pair = |text: &&str| {
        let (key, value) = text.split_once('=').unwrap();
        (key.to_owned(), value.to_owned())
    };
    let overrides = Overrides {
        file: None,
        set: set.iter().map(pair).collect(),
        nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
    };
    load(&overrides, std::iter::empty())
}

const BASE: [&str; 3] = ["node.id=2", "node.data_dir=\"d\"", "cluster.id=7"];
const NODES: [&str; 3] = ["3=c:7000", "1=a:7000", "2=b:7000"];

fn with(set: &[&str]) -> Result<Config, ConfigError> {
    loaded(&[&BASE, set].concat(), &NODES)
}

fn refused(set: &[&str]) -> ConfigError {
    with(set).expect_err("must be refused")
}

#[test]
fn a_set_has_a_shard_per_node_and_leaders_in_the_order_of_ids() {
    let config = with(&[]).unwrap();
    assert_eq!(config.cluster.shards, 3);
    let origin = OriginId(7);
    let leaders: Vec<u32> = (0..5)
        .map(ShardId)
        .map(|shard| LogId { origin, shard })
        .map(|log| config.cluster.leader(log).0)
        .collect();
    assert_eq!(leaders, [1, 2, 3, 1, 2]);
    assert_eq!(config.cluster.origins(), [origin]);
    assert_eq!(config.node.address, "b:7000");
    assert_eq!(
        config.log.max_batch_bytes,
        millrace_wire::limits::MAX_BATCH_BYTES
    );
}

/// An empty or blank key name is quoted in the error, so that it is visible.
#[test]
fn a_key_without_a_name_is_shown() {
    for (set, line) in [("=x", "\"\" = x: there is"), (" =x", "\" \" = x: there is")] {
        let shown = refused(&[set]).to_string();
        assert!(shown.starts_with(line), "{shown}");
    }
}

/// A configuration names the file of the secret, and holds no secret.
#[test]
fn the_secret_is_named_by_its_file() {
    let files = |value: &str| {
        let config = with(&[&format!("cluster.secret_file={value}")]).unwrap();
        let shown = config.values.iter();
        let shown = shown.clone().find(|one| one.key == "cluster.secret_file");
        (
            config.cluster.secret_files.clone(),
            shown.unwrap().text.clone(),
        )
    };
    let paths = |all: &[&str]| all.iter().map(PathBuf::from).collect::<Vec<_>>();
    assert_eq!(with(&[]).unwrap().cluster.secret_files, paths(&[]));
    assert_eq!(files("\"/a\""), (paths(&["/a"]), "\"/a\"".to_owned()));
    let two = "[\"/a\", \"/b\"]";
    assert_eq!(files(two), (paths(&["/a", "/b"]), two.to_owned()));
    for wrong in [
        "[]",
        "\"\"",
        "[\"/a\", \"/a\"]",
        "[\"/a\", \"/b\", \"/c\"]",
        "7",
        "[7]",
    ] {
        let error = refused(&[&format!("cluster.secret_file={wrong}")]);
        assert_eq!(error.key, "cluster.secret_file", "{error}");
    }
    let set = with(&["cluster.secret_file=\"/a\""]).unwrap();
    assert_eq!(set.fingerprint(), with(&[]).unwrap().fingerprint());
}

/// In a mesh every node leads a log of its own origin in every shard.
#[test]
fn in_a_mesh_the_origin_of_a_log_is_its_leader() {
    let mesh = with(&["cluster.kind=\"mesh\"", "cluster.shards=2"]).unwrap();
    let logs: Vec<(String, u32)> = mesh
        .cluster
        .logs()
        .map(|log| (log.to_string(), mesh.cluster.leader(log).0))
        .collect();
    let wanted = ["1-0", "2-0", "3-0", "1-1", "2-1", "3-1"];
    let wanted = wanted.into_iter().zip([1, 2, 3, 1, 2, 3]);
    let wanted: Vec<(String, u32)> = wanted.map(|(log, node)| (log.to_owned(), node)).collect();
    assert_eq!(logs, wanted);
    assert_eq!(mesh.cluster.origin_of(NodeId(2)), OriginId(2));
    let set = with(&["cluster.shards=2"]).unwrap();
    assert_ne!(mesh.fingerprint(), set.fingerprint());
    let one = with(&["cluster.kind=\"mesh\""]).unwrap();
    assert_eq!(one.cluster.shards, 1);
}

#[test]
fn zero_and_negative_values_are_refused_by_name() {
    for key in [
        "node.id",
        "cluster.id",
        "cluster.shards",
        "cores.count",
        "log.segment_bytes",
        "log.max_block_bytes",
        "log.max_block_records",
        "log.write_depth",
        "log.batch_timeout_ms",
        "log.checkpoint_interval_ms",
        "link.initial_credit",
        "link.initial_credit_bytes",
        "link.max_batch_size",
        "link.max_batch_bytes",
        "link.rpc_timeout_ms",
        "link.retry_backoff_ms",
    ] {
        for value in ["0", "-1"] {
            let error = refused(&[&format!("{key}={value}")]);
            assert_eq!((error.key.as_str(), error.value.as_str()), (key, value));
        }
    }
}

#[test]
fn node_list_must_be_consistent() {
    let error = loaded(&BASE, &["1=a:1", "1=b:1"]).unwrap_err();
    assert_eq!(error.key, "cluster.nodes[0].id and cluster.nodes[1].id");
    let error = loaded(&BASE, &["1=a:1"]).unwrap_err();
    assert_eq!(error.key, "node.id and cluster.nodes");
    let error = loaded(&BASE, &["2=a"]).unwrap_err();
    assert_eq!(error.key, "cluster.nodes[0].address");
    let error = loaded(&BASE, &[]).unwrap_err();
    assert_eq!(error.key, "cluster.nodes");
}

#[test]
fn port_ranges_of_one_host_must_not_overlap() {
    let nodes = ["1=a:7000", "2=a:7001"];
    assert!(loaded(&BASE, &nodes).is_ok());
    let two_cores = [&BASE[..], &["cores.count=2"]].concat();
    let error = loaded(&two_cores, &nodes).unwrap_err();
    assert_eq!(
        error.key,
        "cluster.nodes[0].address and cluster.nodes[1].address"
    );
    let error = loaded(&two_cores, &["2=a:65535"]).unwrap_err();
    assert_eq!(error.key, "cores.count and cluster.nodes[0].address");
}

#[test]
fn unaligned_sizes_and_unknown_words_are_refused() {
    assert_eq!(
        refused(&["log.max_block_bytes=5000"]).key,
        "log.max_block_bytes"
    );
    assert_eq!(
        refused(&["log.segment_bytes=5000001"]).key,
        "log.segment_bytes"
    );
    assert_eq!(refused(&["log.sync=\"fast\""]).key, "log.sync");
    assert_eq!(refused(&["cluster.kind=\"ring\""]).key, "cluster.kind");
    assert_eq!(refused(&["link.zero_copy=yes"]).key, "link.zero_copy");
    assert_eq!(refused(&["node.max_clients=0"]).key, "node.max_clients");
    let little = refused(&["cores.count=2", "node.memory_bytes=40000000"]);
    assert_eq!(little.fix, "set node.memory_bytes to 67108864 or more");
    assert_eq!(
        refused(&["cores.count=3", "cores.cpus=[1]"]).key,
        "cores.count and cores.cpus"
    );
}

#[test]
fn the_sources_names_and_numbers_are_accepted() {
    let config = with(&[
        "link.initial_credit=100",
        "link.max_batch_size=100",
        "link.max_batch_bytes=1048576",
        "log.batch_timeout_ms=10",
        "link.rpc_timeout_ms=5000",
        "link.retry_backoff_ms=1000",
    ])
    .unwrap();
    assert_eq!(config.link.initial_credit, 100);
    assert_eq!(config.log.max_block_records, 100);
    assert_eq!(config.log.max_batch_bytes, 1 << 20);
}

#[test]
fn every_preset_is_accepted_and_sets_what_it_says() {
    for preset in presets::PRESETS {
        let config = with(&[&format!("link.preset={}", preset.name)]).unwrap();
        for (key, value) in preset.values {
            let found = config.values.iter().find(|found| found.key == *key);
            let found = found.expect("a preset sets known keys");
            assert_eq!(found.text, value.to_string(), "{key}");
            assert_eq!(found.source, Source::Preset(preset.name), "{key}");
        }
    }
    let numbers = |name: &str| {
        let config = with(&[&format!("link.preset={name}")]).unwrap();
        let Log {
            max_block_records,
            batch_timeout_ms,
            ..
        } = config.log;
        (max_block_records, batch_timeout_ms)
    };
    assert_eq!(numbers("shanghai"), (100, 10));
    assert_eq!(numbers("throughput"), (1000, 100));
    assert_eq!(numbers("latency"), (10, 1));
    let wan = with(&["link.preset=wan"]).unwrap().link;
    // 250 MB/s for 300 ms, in bytes and in records of 100 bytes.
    assert!(wan.initial_credit_bytes >= 2 * 75_000_000);
    assert!(wan.initial_credit >= 2 * 750_000);
}

#[test]
fn a_preset_gives_way_to_everything_else() {
    let config = with(&["link.preset=shanghai", "link.rpc_timeout_ms=70"]).unwrap();
    assert_eq!(config.link.rpc_timeout_ms, 70);
    assert_eq!(config.link.initial_credit, 100);
    // A preset's key can also be overridden through its alias.
    let config = with(&["link.preset=shanghai", "log.max_block_records=50"]).unwrap();
    assert_eq!(config.log.max_block_records, 50);
    let config = with(&["link.preset=none"]).unwrap();
    assert_eq!(config.link.preset, None);
}

#[test]
fn a_higher_layer_may_use_the_other_name_of_a_number() {
    let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let base = BASE.iter().filter_map(|text| text.split_once('='));
    let mut set: Vec<_> = base.map(|(key, value)| pair(key, value)).collect();
    set.push(pair("log.max_block_records", "60"));
    let overrides = Overrides {
        file: None,
        set,
        nodes: NODES.map(str::to_owned).to_vec(),
    };
    let lower = [pair("MILLRACE_LINK_MAX_BATCH_SIZE", "50")];
    let config = load(&overrides, lower.into_iter()).unwrap();
    assert_eq!(config.log.max_block_records, 60);
    for key in ["log.max_block_records", "link.max_batch_size"] {
        let value = config.values.iter().find(|value| value.key == key).unwrap();
        assert_eq!((&value.text[..], &value.source), ("60", &Source::Flag));
    }
}

#[test]
fn the_admin_port_is_checked() {
    let config = with(&["node.admin=\"b:7900\"", "node.admin_control=true"]).unwrap();
    assert_eq!(config.node.admin.as_deref(), Some("b:7900"));
    assert_eq!(with(&["node.admin=off"]).unwrap().node.admin, None);
    for (set, key) in [
        ("node.admin=\"b\"", "node.admin"),
        ("node.admin=\"b:7000\"", "node.admin and node.address"),
        (
            "node.admin_control=true",
            "node.admin_control and node.admin",
        ),
        ("node.log=\"xml\"", "node.log"),
    ] {
        assert_eq!(refused(&[set]).key, key);
    }
}

#[test]
fn the_fingerprint_is_about_the_cluster_and_not_about_the_node() {
    let print =
        |set: &[&str], nodes: &[&str]| loaded(&[&BASE, set].concat(), nodes).unwrap().fingerprint();
    let plain = print(&[], &NODES);
    assert_eq!(
        plain,
        print(&["cores.spin_us=5"], &["1=x:1", "2=y:1", "3=z:1"])
    );
    assert_ne!(plain, print(&["cluster.shards=4"], &NODES));
    assert_ne!(plain, print(&["log.max_block_bytes=65536"], &NODES));
    assert_ne!(plain, print(&["cluster.election=false"], &NODES));
    assert_ne!(plain, print(&[], &["1=a:1", "2=b:1"]));
}

#[test]
fn sets_of_three_elect_their_leaders() {
    let election = |set: &[&str], nodes: &[&str]| {
        let config = loaded(&[&BASE, set].concat(), nodes);
        config.map(|config| config.cluster.election)
    };
    let two = ["1=a:1", "2=b:1"];
    assert_eq!(election(&[], &NODES), Ok(true));
    assert_eq!(election(&["cluster.election=false"], &NODES), Ok(false));
    assert_eq!(election(&[], &two), Ok(false));
    assert_eq!(election(&["cluster.kind=\"mesh\""], &NODES), Ok(false));
    for set in [
        &["cluster.election=true"][..],
        &["cluster.election=true", "cluster.kind=\"mesh\""],
    ] {
        let nodes = if set.len() == 1 { &two[..] } else { &NODES[..] };
        let error = election(set, nodes).expect_err("no election there");
        assert_eq!(error.key, "cluster.election");
    }
    assert_eq!(
        refused(&["cluster.election_timeout_ms=100"]).key,
        "cluster.election_timeout_ms"
    );
}

#[test]
fn a_refusal_is_one_line() {
    let error = ConfigError::new("key", "a\nvalue", "a\n  rule", "fix");
    assert_eq!(error.to_string(), "key = a value: a rule; fix: fix");
}

#[test]
fn retention_and_its_bounds_go_together() {
    assert_eq!(with(&[]).unwrap().log.retention, Retention::default());
    let bytes = "log.retention_bytes=268435456";
    let fifo = with(&["log.retention=fifo", bytes, "log.retention_age_s=60"]).unwrap();
    let expected = Retention {
        trim_bytes: Some(256 << 20),
        refuse_bytes: None,
        age_s: Some(60),
    };
    assert_eq!(fifo.log.retention, expected);
    let hard = with(&["log.retention=hard", bytes]).unwrap().log.retention;
    assert_eq!(
        (hard.trim_bytes, hard.refuse_bytes),
        (None, Some(256 << 20))
    );
    for (set, word) in [
        (&["log.retention=fifo"][..], "needs a bound"),
        (
            &["log.retention=hard", "log.retention_age_s=60"],
            "in bytes",
        ),
        (&[bytes], "keeps everything"),
        (&["log.retention=lifo", bytes], "hard"),
        (
            &["log.retention=fifo", "log.retention_bytes=1000"],
            "must be from",
        ),
        (
            &["log.retention=fifo", "log.retention_age_s=0"],
            "must be from",
        ),
    ] {
        let error = refused(set);
        assert!(error.rule.contains(word), "{set:?}: {error}");
        assert!(error.key.contains("log.retention"), "{set:?}: {error}");
    }
}

/// Kubernetes sets variables for each Service, and one may be called millrace.
#[test]
fn variables_of_a_kubernetes_service_are_passed_over() {
    let with = |name: &str, text: &str| {
        let environment = std::iter::once((name.to_owned(), text.to_owned()));
        list(&Overrides::default(), environment)
    };
    for (name, text) in [
        ("MILLRACE_SERVICE_HOST", "10.96.0.7"),
        ("MILLRACE_SERVICE_PORT", "7100"),
        ("MILLRACE_SERVICE_PORT_DATA", "7100"),
        ("MILLRACE_PORT", "tcp://10.96.0.7:7100"),
        ("MILLRACE_PORT_7100_TCP", "tcp://10.96.0.7:7100"),
        ("MILLRACE_PORT_7100_TCP_PROTO", "tcp"),
        ("MILLRACE_PORT_7100_TCP_ADDR", "10.96.0.7"),
        ("MILLRACE_ADMIN_SERVICE_HOST", "10.96.0.8"),
        ("MILLRACE_ADMIN_PORT_7900_TCP_PORT", "7900"),
    ] {
        assert!(with(name, text).is_ok(), "{name}");
    }
    for (name, text) in [
        ("MILLRACE_PORT", "7100"),
        ("MILLRACE_SERVICE", "x"),
        ("MILLRACE_PORT_HTTP", "7900"),
    ] {
        assert_eq!(with(name, text).expect_err("a mistake").key, name);
    }
}

/// A path in the file is relative to the file's folder. A path in a flag is relative to the working
/// directory.
#[test]
fn relative_paths_of_a_file_count_from_its_folder() {
    let place = tempfile::tempdir().unwrap();
    let file = place.path().join("node.toml");
    let write = |data: &str| {
        let text = format!(
            "[node]\nid = 1\ndata_dir = {data:?}\n\
             [cluster]\nid = 7\nsecret_file = [\"a\", \"/b\"]\n\
             [[cluster.nodes]]\nid = 1\naddress = \"a:1\"\n"
        );
        std::fs::write(&file, text).unwrap();
    };
    let load = |set: &[(&str, &str)]| {
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let overrides = Overrides {
            file: Some(file.clone()),
            set: set.iter().map(pair).collect(),
            nodes: Vec::new(),
        };
        load(&overrides, std::iter::empty())
    };
    write("data");
    let config = load(&[]).unwrap();
    assert_eq!(config.node.data_dir, place.path().join("data"));
    let secrets = [place.path().join("a"), PathBuf::from("/b")];
    assert_eq!(config.cluster.secret_files, secrets);
    let shown = config.values.iter().find(|one| one.key == "node.data_dir");
    let whole = format!("{:?}", place.path().join("data"));
    assert_eq!(shown.unwrap().text, whole);
    let config = load(&[("node.data_dir", "\"data\"")]).unwrap();
    assert_eq!(config.node.data_dir, PathBuf::from("data"));
    for home in ["~/data", "~", "~user/data"] {
        write(home);
        let error = load(&[]).expect_err("no shell reads this");
        assert_eq!(error.key, "node.data_dir");
    }
}

const SECONDARY: [&str; 2] = ["star.origin=1", "star.join=[\"p:7000\"]"];

#[test]
fn a_secondary_has_the_logs_of_its_founder() {
    let alone = with(&[]).unwrap();
    assert_eq!((alone.star.join.len(), alone.star.lease_ms), (0, 0));
    let secondary = with(&SECONDARY).unwrap();
    assert_eq!(secondary.cluster.id, OriginId(7));
    assert_eq!(secondary.cluster.origins(), [OriginId(1)]);
    assert_eq!(secondary.star.join, ["p:7000"]);
    assert_ne!(secondary.fingerprint(), alone.fingerprint());
    // Adding `[star]` to the founder (the star's first primary) keeps its fingerprint, so the
    // section can be added in a rolling restart.
    let founder = with(&["star.origin=7", SECONDARY[1], "star.lease_ms=1000"]).unwrap();
    assert_eq!(founder.fingerprint(), alone.fingerprint());
}

#[test]
fn clusters_of_a_star_share_origin_shards_and_block_limits() {
    let founder = [&BASE[..], &["cluster.id=1", "cluster.shards=3"]].concat();
    let founder = loaded(&founder, &["2=p:7000"]).unwrap();
    for (set, fits) in [
        ("log.segment_bytes=8388608", true),
        ("star.lease_ms=1000", true),
        ("star.origin=2", false),
        ("cluster.shards=2", false),
        ("log.max_block_bytes=65536", false),
        ("log.max_block_records=10", false),
        ("link.max_batch_bytes=65536", false),
    ] {
        let secondary = with(&[SECONDARY[0], SECONDARY[1], set]).unwrap();
        let same = secondary.star_fingerprint() == founder.star_fingerprint();
        assert_eq!(same, fits, "{set}");
    }
}

#[test]
fn bad_star_settings_are_refused_by_name() {
    assert_eq!(refused(&SECONDARY[..1]).key, "star.join");
    assert_eq!(refused(&SECONDARY[1..]).key, "star.origin");
    let many = format!("star.join={:?}", ["p:7000"; 17]);
    for (set, key) in [
        ("star.origin=0", "star.origin"),
        ("star.origin=4294967296", "star.origin"),
        ("star.join=[]", "star.join"),
        ("star.join=[\"p\"]", "star.join"),
        ("star.join=[7]", "star.join"),
        (&many, "star.join"),
        ("cluster.kind=mesh", "star.join"),
        ("star.lease_ms=-1", "star.lease_ms"),
        ("star.lease_ms=999", "star.lease_ms"),
        ("star.lease_ms=86400001", "star.lease_ms"),
    ] {
        assert_eq!(
            refused(&[SECONDARY[0], SECONDARY[1], set]).key,
            key,
            "{set}"
        );
    }
}

/// Reads the tables under `heading` in `docs/reference/configuration.md`. Maps each name in a row's
/// first cell to that row's second cell.
fn reference(heading: &str) -> BTreeMap<&'static str, &'static str> {
    let mut sections = include_str!("../../../../docs/reference/configuration.md").split("\n## ");
    let section = sections.find(|section| section.starts_with(heading));
    let lines = section.expect("the heading exists").lines();
    let mut rows = BTreeMap::new();
    for line in lines.filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        for name in cells[1].split('`').skip(1).step_by(2) {
            rows.insert(name, cells[2]);
        }
    }
    rows
}

#[test]
fn the_reference_lists_exactly_the_keys_and_presets() {
    let scalars = super::KEYS.iter().map(|key| key.name);
    let presets = super::presets::PRESETS.iter().map(|preset| preset.name);
    let sections: [(&str, Vec<&str>); 3] = [
        ("Keys", scalars.chain([super::keys::NODES]).collect()),
        ("Forwarding", super::forward::KEYS.to_vec()),
        ("Presets", presets.collect()),
    ];
    for (heading, mut names) in sections {
        names.sort_unstable();
        let listed: Vec<&str> = reference(heading).into_keys().collect();
        assert_eq!(listed, names, "docs/reference/configuration.md, {heading}");
    }
}

#[test]
fn the_reference_gives_the_real_defaults() {
    let listed = reference("Keys");
    for key in super::KEYS {
        let default = (key.default)();
        // The other defaults are descriptions, such as "no bound".
        let is_value = format!("key = {default}").parse::<toml::Table>().is_ok();
        if is_value {
            assert_eq!(listed[key.name], format!("`{default}`"), "{}", key.name);
        }
    }
}

const KAFKA: [&str; 4] = [
    "cluster.stream_shards=2",
    "node.admin=b:7900",
    "node.admin_control=true",
    "kafka.listen=b:9092",
];

#[test]
fn an_address_in_another_form_is_refused_with_the_right_one() {
    for key in ["kafka.advertise", "kafka.listen", "node.address"] {
        let set = |value| with(&[&KAFKA[..], &[&format!("{key}={value}")]].concat());
        for (value, words) in [
            ("PLAINTEXT://h:9092", "write \"h:9092\""),
            ("h:9092,i:9092", "write \"h:9092\""),
            ("SSL://h:9093,PLAINTEXT://h:9092", "write \"h:9093\""),
            (" h:9092", "write \"h:9092\""),
            ("PLAINTEXT://:9092", "without a protocol"),
            ("${HOSTNAME}:9092", "or set MILLRACE_"),
            ("${HOSTNAME}", "or set MILLRACE_"),
            ("two words:9092", "must be host:port"),
        ] {
            let error = set(value).expect_err(value);
            assert_eq!(error.key, key);
            assert!(error.to_string().contains(words), "{error}");
        }
        for value in [
            "h-1.a_b.:9",
            "10.0.0.1:9",
            "[::1]:9",
            "::1:9",
            "[fe80::1%eth0]:9",
        ] {
            set(value).expect(value);
        }
    }
}

#[test]
fn every_size_takes_the_units_of_the_flags() {
    let sizes = KEYS.iter().filter(|key| key.name.contains("bytes"));
    for key in sizes.map(|key| key.name) {
        let set = |value: &str| {
            let limited = ["log.retention=fifo", "log.retention_age_s=9"];
            let loaded = with(&[&KAFKA[..], &limited, &[&format!("{key}={value}")]].concat());
            loaded.map(|it| format!("{:?}", (it.node, it.log, it.link, it.kafka)))
        };
        let (with_unit, bytes) = match key {
            "log.max_block_bytes" | "link.max_batch_bytes" => ("2MiB", "2097152"),
            _ => ("256 mib", "268435456"),
        };
        assert_eq!(set(with_unit).expect(key), set(bytes).expect(key));
        for value in [
            "256M",
            "1.5GiB",
            "1.5",
            "-1MB",
            "99999999TiB",
            "MiB",
            "true",
        ] {
            let error = set(value).expect_err(value);
            assert_eq!(error.key, key);
            assert!(error.to_string().contains("500MB or 10GiB"), "{error}");
        }
    }
    assert_eq!(refused(&["node.max_clients=1kB"]).key, "node.max_clients");
}
