//! Tests of a mirror's answers. `tests/sim/star` tests whole stars.

use super::*;
use crate::replica::test_kit::{Net, Node};
use crate::replica::{self, empty_run};
use crate::star::Output;
use millrace_wire::body::Body;
use millrace_wire::types::{NodeId, OriginId, padded};

#[test]
fn a_block_that_arrives_twice_is_acknowledged_and_not_written() {
    let mut net = Net::founded(1);
    net.append(1, &[5]);
    net.run();
    let Node { replica, log, .. } = net.node(1);
    let (mut mirror, mut out) = (Mirror::new(replica.config()), Outputs::default());
    let peer = Peer {
        cluster: OriginId(2),
        node: NodeId(1),
    };
    mirror.start(peer, ConnectionId(1), replica, log, &mut out);
    out.pop().expect("its position");
    let end = log.log_end();
    let last = log.range(end.0 - 1, end.0);
    let run = Replicate {
        count: 1,
        records: 5,
        padded_len: padded(1) as u32,
        ..empty_run(log.last_epoch(), last[0].block, end, log)
    };
    for _ in 0..2 {
        let place = Mirror::place(&run, Some(last), false, replica, log);
        let verdict = mirror.on_run(Time(0), &run, place, log, &mut out);
        assert_eq!(verdict, Ok(Verdict::AckAgain));
        mirror.advance(Time(0), replica, log, &mut out);
        let Some(Output::Common(replica::Output::Send { body, .. })) = out.pop() else {
            panic!("no answer");
        };
        assert!(matches!(body, Body::ReplicateOk(ack) if ack.durable_end == end));
    }
}
