//! The file of `millrace resize`, as people save and mistype it.

use super::parse;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed};

fn written(nodes: u32, copies: u32, [has_mark, has_crlf, has_racks]: [bool; 3]) -> Vec<u8> {
    let mark = if has_mark { "\u{feff}" } else { "" };
    let mut text = format!("{mark}copies = {copies}\n");
    for id in (1..=nodes).rev() {
        text += &format!("[[nodes]]\nid = {id}\naddress = 'n{id}.invalid:7100'\n");
        if has_racks {
            text += &format!("rack = 'r{}'\n", id % 3);
        }
    }
    let end = if has_crlf { "\r\n" } else { "\n" };
    text.replace('\n', end).into_bytes()
}

proptest! {
    #![proptest_config(Config {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn a_cluster_file_reads_the_same_however_it_is_saved(
        nodes in 1..=17u32,
        copies in 0..=17u32,
        style in any::<[bool; 3]>(),
    ) {
        let read = parse(&written(nodes, copies, style)).ok();
        let read = read.map(|it| (it.copies(), Vec::from_iter(it.nodes.iter().map(|it| it.id))));
        let is_sound = nodes <= 16 && (1..=nodes).contains(&copies);
        prop_assert_eq!(read, is_sound.then(|| (copies as usize, Vec::from_iter(1..=nodes))));
    }

    #[test]
    fn a_damaged_cluster_file_is_a_cluster_or_is_refused_with_a_fix(
        style in any::<[bool; 3]>(),
        edits in vec(any::<(Index, u8)>(), 1..3),
    ) {
        let mut bytes = written(4, 3, style);
        for (at, byte) in edits {
            *at.get_mut(&mut bytes) = byte;
        }
        match parse(&bytes) {
            Ok(wanted) => {
                prop_assert!((1..=wanted.nodes.len()).contains(&wanted.copies()));
                prop_assert!(wanted.nodes.is_sorted_by(|one, next| one.id < next.id));
            }
            Err(why) => prop_assert!(why.contains("; fix: "), "{}", why),
        }
    }
}
