//! Nodes that take grants and revocations at the same time, and pass them on in a random order.

use crate::parts::rng::Rng;
use crate::runs::scaled;
use millrace::limits::FRAME_BODY;
use millrace::wire::grants::{Grant, Grants};
use std::collections::BTreeMap;

const NODES: usize = 6;

/// Sends all entries. The connection may end after any piece.
fn send(nodes: &mut [Grants], from: usize, to: usize, pieces: usize) {
    for piece in nodes[from]
        .news_for(&Grants::default())
        .into_iter()
        .take(pieces)
    {
        assert!(piece.iter().map(Grant::bytes).sum::<usize>() < FRAME_BODY);
        nodes[to].merge(piece);
    }
}

#[test]
fn no_change_is_lost_and_no_revoked_token_returns() {
    for seed in 0..scaled(50, 2000) {
        let mut rng = Rng::new(seed);
        let mut nodes = vec![Grants::default(); NODES];
        // Whether each token should work.
        let mut wanted = BTreeMap::new();
        for step in 0..120 {
            let (at, other) = (rng.index(NODES), rng.index(NODES));
            let known = nodes[at].iter().nth(rng.index(8)).cloned();
            match (rng.below(3), known) {
                (0, _) => {
                    let (hash, rights) = (step.to_string(), "r".repeat(rng.index(1000)));
                    wanted.insert(hash.clone(), true);
                    nodes[at].merge([Grant {
                        hash,
                        rights,
                        ..Grant::default()
                    }]);
                }
                (1, Some(known)) => {
                    nodes[at].merge([known.revoked()]);
                    wanted.insert(known.hash, false);
                }
                _ => send(&mut nodes, at, other, rng.index(4)),
            }
        }
        for at in 0..2 * NODES {
            send(&mut nodes, at % NODES, (at + 1) % NODES, usize::MAX);
        }
        for (hash, works) in wanted {
            let agrees = |it: &Grants| it.of(&hash).is_some_and(|it| it.is_valid(0)) == works;
            assert!(
                nodes.iter().all(agrees),
                "verdict: wrong_token after {seed} seeds"
            );
        }
    }
}
