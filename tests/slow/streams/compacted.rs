//! Compacted streams keep every key through kills and the manual's procedures.

use crate::resize::rig::Rig;
use crate::support::tables::{Table, compacting, small};
use crate::support::{Cluster, assert_appended, fails, feed, finish, succeeds, text, wait_until};
use millrace::ReaderConfig;
use std::fs;

/// A table whose first keys are only in its snapshot.
fn cleaned_table(cluster: &Cluster) -> Table {
    let mut table = Table::create(cluster, "prices");
    table.write(cluster, 0..2_000);
    table.write_until_cleaned(cluster, 0..100, 1);
    table
}

#[test]
fn kills_lose_no_key_and_the_copies_stay_equal_and_small() {
    let mut set = compacting(3);
    let mut table = cleaned_table(&set);
    for node in set.ids() {
        // A cleaning is due or under way.
        table.write(&set, (0..100).cycle().take(10_000));
        set.kill(node);
        table.write_until_cleaned(&set, 100..200, 1);
        table.assert_read(&set);
        set.start_node(node);
    }
    set.kill_all();
    set.start_all();
    table.write_until_cleaned(&set, 0..100, 1);
    table.assert_read(&set);
    succeeds(set.command("status --wait 60"));
    let log = table.log(&set).unwrap();
    let name = format!("{}-{}", log["origin"], log["shard"]);
    wait_until("equal and small copies", || {
        let copies = Vec::from_iter(set.ids().map(|it| set.segments(it, &name)));
        (1..=8).contains(&copies[0].len()) && copies.iter().all(|it| *it == copies[0])
    });
}

#[test]
fn a_new_node_takes_the_table_over() {
    let mut rig = Rig::of(compacting(1));
    let mut table = cleaned_table(&rig.cluster);
    rig.add(1);
    rig.resize(&[2], 1);
    table.assert_read(&rig.cluster);
    table.write_until_cleaned(&rig.cluster, 0..100, 1);
    table.assert_read(&rig.cluster);
}

#[test]
fn a_site_that_is_added_from_now_has_every_key_and_cleans_after_a_switch() {
    let primary = small(Cluster::of_star(1, 1, 1)).started();
    let mut table = cleaned_table(&primary);
    let mut secondary = small(primary.secondary(2, 1)).started();
    secondary.from = "now";
    primary.apply(&[&secondary]);
    table.write_until_cleaned(&primary, 0..100, 1);
    secondary.wait_level_with(&primary);
    table.assert_read(&secondary);
    primary.switch_to(&secondary);
    table.write_until_cleaned(&secondary, 100..200, 2);
    table.assert_read(&secondary);
}

#[test]
fn a_backup_that_cleanings_have_overtaken_restores_every_key() {
    let mut node = compacting(1);
    let mut table = cleaned_table(&node);
    node.back_up();
    table.write_until_cleaned(&node, 0..100, 3);
    node.back_up();
    node.restore();
    succeeds(node.command("stream repair"));
    table.assert_read(&node);
    table.write_until_cleaned(&node, 100..200, 1);
    table.assert_read(&node);
}

#[test]
fn a_dump_undoes_the_delete_of_a_stream_and_brings_no_deleted_key_back() {
    let node = compacting(1);
    let mut table = cleaned_table(&node);
    node.back_up();
    table.write_until_cleaned(&node, 0..100, 1);
    let deleted = node.producer_of("prices").delete("1500");
    deleted.unwrap().wait().unwrap();
    table.values.remove("1500");
    table.write_until_cleaned(&node, 0..100, 2);
    node.back_up();
    node.streams().delete("prices").unwrap();
    Table::create(&node, "prices");
    node.back_up();

    let mut dump = node.operator();
    dump.arg("dump").arg(node.file("backup"));
    dump.args(["--stream", "prices", "--removed-within", "1d"]);
    assert_appended(&feed(node.command("append --format json"), succeeds(dump)));
    table.assert_read(&node);
}

#[test]
fn a_copy_without_its_snapshot_fails_its_readers_and_is_reported() {
    let mut node = compacting(1);
    let mut table = cleaned_table(&node);
    table.write_until_cleaned(&node, 0..100, 1);
    let log = table.log(&node).unwrap();
    let name = format!("{}-{}", log["origin"], log["shard"]);
    node.stop(1);
    // The log's second block is damaged, so `salvage` removes the snapshot after it.
    let first = node.segments(1, &name).into_keys().next().unwrap();
    let path = node.data(1).join(&name).join(first);
    let mut bytes = fs::read(&path).unwrap();
    let mut headers = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"MRBK"));
    let second = headers.nth(1).unwrap();
    bytes[second + 200] ^= 1;
    fs::write(&path, bytes).unwrap();
    succeeds(node.command_on(1, &format!("salvage --log {name} --yes")));
    node.start_node(1);

    let lack = "lacks the keys before offset";
    node.wait_until_status_says(lack);
    let mut reader = node.reader(ReaderConfig::new(0).stream("prices"));
    assert!(reader.next_record().is_err());
    let read = finish(node.command("read --stream prices"));
    assert!(!read.status.success(), "{}", text(&read.stdout));
    let backup = format!("backup --to {}", node.file("backup").display());
    fails(node.command(&backup), &[lack]);
    let mut dump = node.operator();
    dump.arg("dump").arg(node.file("backup"));
    fails(dump, &["lacks keys"]);
}
