//! Commands that end after any step leave nodes that accept each other, also after a restart.

use super::*;
use crate::config::{Overrides, load};
use crate::runtime::secret;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::time::{Duration, SystemTime};

const NODES: usize = 3;

fn node(folder: &Path) -> Config {
    fs::create_dir_all(folder.join("data")).unwrap();
    // A first secret need not be text.
    fs::write(folder.join("secret"), [0xFF; 100]).unwrap();
    fs::set_permissions(folder.join("secret"), Permissions::from_mode(0o600)).unwrap();
    fs::write(folder.join(OPERATOR_TOKEN), "first").unwrap();
    let text = "node = { id = 1, data_dir = 'data' }\n[cluster]\nid = 1\nsecret_file = 'secret'\n\
                nodes = [{ id = 1, address = '127.0.0.1:7100' }]\n";
    fs::write(folder.join("millrace.toml"), text).unwrap();
    let overrides = Overrides {
        file: Some(folder.join("millrace.toml")),
        ..Overrides::default()
    };
    load(&overrides, std::iter::empty()).unwrap()
}

/// The secrets with which the node would start.
fn secrets(node: &Config) -> Secrets {
    secret::read(node).unwrap().unwrap()
}

fn accepts(node: &Secrets, other: &Secrets) -> bool {
    node.check_voucher(None, &other.voucher(None)).is_ok()
}

/// Takes at most `steps` steps, in the order of `millrace secrets replace` on the node `own`.
fn replace(nodes: &[Config], own: usize, new: NewSecret, steps: usize) {
    let unfinished = Change::stored(&nodes[own]).unwrap().map(|it| it.new);
    let order = [
        (SecretStep::Accept, 0),
        (SecretStep::Use, 0),
        (SecretStep::Retire, 1),
    ];
    let all = unfinished.into_iter().chain([new]).flat_map(|secret| {
        let each = move |(step, first)| (0..NODES).map(move |it| (secret, step, first + it));
        order.into_iter().flat_map(each)
    });
    for (secret, step, turn) in all.take(steps) {
        let node = &nodes[(own + turn) % NODES];
        let running = take(node, step, secret).unwrap();
        assert_eq!(running.voucher(None), secrets(node).voucher(None));
        for other in nodes.iter().map(secrets) {
            assert!(accepts(&running, &other) && accepts(&secrets(node), &other));
            assert!(accepts(&other, &running));
        }
    }
}

fn let_time_pass(nodes: &[Config]) {
    let earlier = SystemTime::now() - Duration::from_secs(SECRET_CHANGE_S);
    for file in nodes
        .iter()
        .flat_map(|it| File::open(it.node.data_dir.join(FILE)))
    {
        file.set_modified(earlier).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        cases: 40,
        ..Default::default()
    })]

    #[test]
    fn interrupted_changes_lock_no_node_out(commands in vec((0..NODES, 0..6 * NODES), 1..5)) {
        let top = tempfile::tempdir().unwrap();
        let nodes = Vec::from_iter((0..NODES).map(|it| node(&top.path().join(it.to_string()))));
        let mut former = vec![secrets(&nodes[0])];
        for ((own, steps), number) in commands.into_iter().zip(1..) {
            replace(&nodes, own, [number; 32], steps);
            former.extend(nodes.iter().map(secrets));
            let_time_pass(&nodes);
        }
        replace(&nodes, 0, [0; 32], usize::MAX);
        for node in &nodes {
            prop_assert!(former.iter().all(|it| !accepts(&secrets(node), it)));
            let token = node.cluster.secret_files[0].with_file_name(OPERATOR_TOKEN);
            prop_assert_eq!(fs::read_to_string(token).unwrap(), operator_token(&[0; 32]) + "\n");
        }
    }
}

#[test]
fn a_second_command_waits_for_the_first() {
    let top = tempfile::tempdir().unwrap();
    let node = node(top.path());
    take(&node, SecretStep::Accept, [1; 32]).unwrap();
    let refusal = take(&node, SecretStep::Accept, [2; 32]).unwrap_err();
    assert!(refusal.contains("under way"), "{refusal}");
    assert!(take(&node, SecretStep::Use, [2; 32]).is_err());
    assert!(take(&node, SecretStep::Retire, [1; 32]).is_err());
}
