//! Nodes that `millrace init` has made lose their disks, and join clusters that it has not made.

use crate::support::machine::Machine;
use crate::support::{
    Cluster, assert_appended, fails, feed, finish, refuses, succeeds, text, wait_until,
};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

fn three() -> [Machine; 3] {
    let [a, b, c] = Machine::cluster("");
    assert_appended(&feed(a.command("append"), "one\n"));
    [a, b, c]
}

fn assert_waits(machine: &Machine) {
    let output = feed(
        machine.command("append --level local --timeout-ms 3000"),
        "lost\n",
    );
    assert!(
        !output.status.success() && output.stdout.is_empty(),
        "{output:?}"
    );
}

fn assert_whole(machine: &Machine) {
    wait_until("all is well", || {
        text(&finish(machine.command("status")).stdout).contains("all is well")
    });
    assert_eq!(succeeds(machine.command("read")), "one\n");
}

#[test]
fn after_the_loss_of_all_disks_the_nodes_wait_for_a_restore() {
    let mut all = three();
    succeeds(all[1].command("backup --to backup"));
    all.iter_mut().for_each(Machine::wipe);
    all.iter_mut().for_each(Machine::start);
    all.iter().for_each(assert_waits);
    let [a, mut b, c] = all;
    assert!(text(&finish(a.command("status")).stdout).contains("restore --new-cluster"));
    b.wipe();
    refuses(b.command("restore --from backup"), &["--new-cluster"]);
    succeeds(b.command("restore --from backup --new-cluster"));
    b.start();
    succeeds(b.command(&format!("node add {} {}", a.address, c.address)));
    assert_whole(&a);
}

#[test]
fn a_wiped_founder_is_taken_back_until_it_is_removed() {
    let [mut a, b, mut c] = three();
    succeeds(a.command("backup --to backup"));
    a.wipe();
    fails(
        a.command("restore --from backup --new-cluster"),
        &["running cluster"],
    );
    a.start();
    assert_whole(&a);
    succeeds(b.command("node remove 1 3 --copies 1 --keep-secrets"));
    for removed in [&mut a, &mut c] {
        removed.wipe();
        removed.start();
        assert_waits(removed);
        fails(
            b.command(&format!("node add {}", removed.address)),
            &["never used again"],
        );
    }
    assert_whole(&b);
}

#[test]
fn one_of_two_nodes_is_replaced_under_its_id() {
    let a = Machine::founder("");
    let mut b = Machine::joining(&a.invitation());
    succeeds(a.command(&format!("node add {}", b.address)));
    assert_appended(&feed(a.command("append"), "one\n"));
    b.wipe();
    let c = Machine::joining(&format!("{} --node-id 2", a.invitation()));
    succeeds(c.command("replace 2"));
    assert_whole(&c);
}

#[test]
fn the_wiped_founder_of_a_star_waits() {
    let mut a = Machine::founder("");
    let mut secondary = Cluster::by_hand(1).shards(2).pool(64);
    (secondary.id, secondary.join) = (2, vec![a.address.clone()]);
    let secret = a.file("secret");
    secondary.set(&format!(
        "cluster.secret_file = {secret:?}\ntls = {{ mode = 'require', clients = 'off' }}\n\
         access.insecure = true"
    ));
    secondary.start_all();
    let clusters = [(1, a.address.clone()), (2, secondary.address(1))].map(|(id, address)| {
        format!("[[clusters]]\nid = {id}\nnodes = [{{ id = 1, address = {address:?} }}]\n")
    });
    fs::write(
        a.file("star.toml"),
        format!("primary = 1\n{}", clusters.concat()),
    )
    .unwrap();
    assert_appended(&feed(a.command("append"), "one\n"));
    succeeds(a.command("star apply star.toml --yes --token-file operator.token"));
    wait_until("it is mirrored", || {
        secondary.logs(1)[0]["committed_offset"] == 1
    });
    a.wipe();
    a.start();
    assert_waits(&a);
    a.wipe();
    secondary.promote();
    // As the manual says, it returns as a secondary.
    let file = fs::read_to_string(a.file("millrace.toml"))
        .unwrap()
        .replace("join = true", "");
    let star = format!("[star]\norigin = 1\njoin = {:?}", secondary.addresses());
    fs::write(a.file("millrace.toml"), file + &star).unwrap();
    a.start();
    wait_until("it mirrors", || {
        finish(a.command("read")).stdout == b"one\n"
    });
}

/// A hand-written cluster with a secret and TLS, which has not started.
pub fn with_secret() -> Cluster {
    let mut cluster =
        Cluster::by_hand(3).with("log = { retention = 'fifo', retention_age_s = 9999 }");
    let secret = cluster.file("secret");
    fs::write(&secret, "s".repeat(32)).unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    cluster.set(&format!(
        "cluster.secret_file = {secret:?}\ntls = {{ mode = 'require', clients = 'off' }}"
    ));
    cluster
}

#[test]
fn a_hand_written_cluster_takes_a_node_made_by_init() {
    let cluster = with_secret().started();
    assert_appended(&feed(cluster.command("append"), "one\n"));
    assert_takes_a_node_made_by_init(&cluster);
}

/// The cluster is that of [`with_secret`], and holds the record `one`.
pub fn assert_takes_a_node_made_by_init(cluster: &Cluster) {
    let secret = cluster.file("secret");
    let join = format!("--join {}", cluster.address(2));
    refuses(
        Machine::new().init(&join),
        &["--set cluster.secret_file=FILE"],
    );
    let d = Machine::joining(&format!(
        "{join} --set cluster.secret_file={}",
        secret.display()
    ));
    succeeds(cluster.command(&format!("node add {}", d.address)));
    assert_whole(&d);
}

#[test]
fn root_prepares_a_node_for_the_user_of_the_package() {
    crate::need_root();
    let a = Machine::new();
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/package.d/node.toml");
    fs::copy(example, a.file("node.toml")).unwrap();
    let said = succeeds(a.init("--system --config node.toml --data-dir lib --user nobody"));
    assert!(said.contains("systemctl enable --now millrace"), "{said}");
    assert_eq!(
        fs::read(a.file("node.toml.example")).unwrap(),
        fs::read(example).unwrap()
    );
    let is_roots = |name| fs::metadata(a.file(name)).unwrap().uid() == 0;
    assert!(["node.toml", "join.token"].into_iter().all(is_roots));
    let of_node = [
        "secret",
        "operator.token",
        "node.key",
        "access.toml",
        "lib",
        "lib/lock",
        "lib/members.toml",
    ];
    assert!(!of_node.into_iter().any(is_roots));
}
