//! Tests the star file with generated stars, damaged files and common mistakes.

use super::*;
use crate::plans::FILE_BYTES;
use millrace_engine::star::change::{Order, OrderError, next};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

fn plans() -> impl Strategy<Value = (Plan, OriginId)> {
    (vec((any::<bool>(), 1..4_u32), 1..6), any::<Index>()).prop_map(|(shapes, centre)| {
        let primary = OriginId(1 + centre.index(shapes.len()) as u32);
        let mut plan = Plan::default();
        for (id, (from_now, nodes)) in (1..).map(OriginId).zip(shapes) {
            let node = |node| Node {
                id: NodeId(node),
                address: format!("site-{id}.invalid:{node}"),
            };
            let nodes = (1..=nodes).map(node).collect();
            plan.clusters.push(Planned {
                id,
                shards: 0,
                from_now,
                nodes,
            });
            plan.edges.extend((id != primary).then_some((primary, id)));
        }
        (plan, primary)
    })
}

fn written(plan: &Plan, primary: OriginId, [edges, bom, crlf]: [bool; 3]) -> Vec<u8> {
    let mut text = String::from(if bom { "\u{feff}" } else { "" });
    if edges {
        for (source, target) in &plan.edges {
            text += &format!("[[edges]]\nsource = {source}\ntarget = {target}\n");
        }
    } else {
        text += &format!("primary = {primary} # Zürich\n\n");
    }
    for cluster in &plan.clusters {
        let from = if cluster.from_now { "from = 'now'" } else { "" };
        text += &format!("[[clusters]]\nid = {}\n{from}\n", cluster.id);
        for Node { id, address } in &cluster.nodes {
            text += &format!("\t[[clusters.nodes]]\n\tid = {id} \n\taddress = {address:?}\n");
        }
    }
    text.replace('\n', if crlf { "\r\n" } else { "\n" })
        .into_bytes()
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_star_file_reads_the_same_however_it_is_saved(
        (plan, primary) in plans(),
        style in any::<[bool; 3]>(),
    ) {
        prop_assert_eq!(parse(&written(&plan, primary, style)), Ok(plan));
    }

    #[test]
    fn a_written_star_file_asks_for_no_change((plan, primary) in plans()) {
        let topology = next(None, primary, &Order::Apply(plan)).unwrap();
        let again = Order::Apply(parse(write(&topology).as_bytes()).unwrap());
        prop_assert_eq!(next(Some(&topology), primary, &again), Err(OrderError::Unchanged));
    }

    #[test]
    fn a_damaged_star_file_is_a_star_or_is_refused_with_a_fix(
        (plan, primary) in plans(),
        style in any::<[bool; 3]>(),
        edits in vec(any::<(Index, u8)>(), 1..3),
    ) {
        let mut bytes = written(&plan, primary, style);
        for (at, byte) in edits {
            *at.get_mut(&mut bytes) = byte;
        }
        match parse(&bytes) {
            Ok(plan) => prop_assert_eq!(plan.edges.len() + 1, plan.clusters.len()),
            Err(why) => prop_assert!(why.contains("; fix: "), "{}", why),
        }
    }
}

#[test]
fn mistakes_in_a_star_file_are_named() {
    let one = "[[clusters]]\nid = 1\nnodes = [{ id = 1, address = 'a.invalid:1' }]\n";
    let two = one.replace('1', "2");
    for (text, words) in [
        (format!("{one}[[cluster]]"), "line 4: unknown field"),
        (format!("{one}from = 'end'"), "`start` or `now`"),
        (format!("{one}{two}"), "primary = ID"),
        (format!("primary = 3\n{one}"), "cluster 3 is not part"),
        (format!("primary = 1\n{one}{one}"), "listed twice"),
        (
            format!("primary = 1\n{one}[[edges]]\nsource = 1\ntarget = 2"),
            "both",
        ),
        (one.replace(":1", ""), "malformed"),
        (one.to_owned() + &" ".repeat(FILE_BYTES), "at most"),
    ] {
        let why = parse(text.as_bytes()).unwrap_err();
        assert!(why.contains(words), "{words}: {why}");
    }
}
