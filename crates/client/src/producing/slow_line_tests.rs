//! Sessions on a line that is slow, that stalls, or that always breaks.

use crate::test_kit::World;
use crate::*;
use bytes::Bytes;
use millrace_wire::body::{Body, Progress};
use millrace_wire::frame;
use millrace_wire::types::{ConnectionId, ShardId, Time};

const SECOND_US: u64 = 1_000_000;

fn seeds() -> Vec<String> {
    vec!["host:100".to_owned()]
}

/// The correlation and the body of a frame.
fn decode(head: &[u8]) -> (u64, Body) {
    let (header, body) = head.split_first_chunk().unwrap();
    let header = frame::read_header(header).unwrap();
    let body = Body::decode(header.kind, body).unwrap();
    (header.correlation, body.unwrap())
}

/// Takes a session's actions. Returns the names of its frames and `Close`, with their connections.
fn take(session: &mut impl Session) -> Vec<(&'static str, ConnectionId)> {
    let name = |action| match action {
        Action::Send {
            connection, head, ..
        } => Some((decode(&head).1.name(), connection)),
        Action::Close(connection) => Some(("Close", connection)),
        Action::Connect { .. } => None,
    };
    let actions = std::iter::from_fn(|| session.poll_action());
    actions.filter_map(name).collect()
}

fn settle(world: &mut World, session: &mut impl Session) {
    session.handle(world.now, Event::Tick);
    world.act(session);
    while world.step(session) {
        world.act(session);
    }
}

/// A producer whose one large record is in flight, and the connection that it is on.
fn sending() -> (Producing<()>, ConnectionId, Time) {
    let mut world = World::new(1, 1);
    let mut session = Producing::new(seeds(), ProducerOptions::new(77));
    settle(&mut world, &mut session);
    let record = NewRecord::new(vec![7; 100_000]);
    session.push(world.now, &record, ()).unwrap();
    session.flush(world.now);
    let sent = take(&mut session);
    let [.., ("Progress", _), ("Append", connection)] = sent[..] else {
        panic!("reports are not asked for: {sent:?}");
    };
    (session, connection, world.now)
}

fn progress(connection: ConnectionId) -> Event {
    Event::Frame {
        connection,
        correlation: 0,
        body: Progress {}.into(),
        payload: Bytes::new(),
    }
}

#[test]
fn an_append_times_out_only_after_its_last_progress() {
    let (mut session, connection, began) = sending();
    let at = |second| began.plus_us(second * SECOND_US);
    for second in 1..=300 {
        session.handle(at(second), progress(connection));
        assert_eq!((session.poll_done(), take(&mut session)), (None, vec![]));
    }
    let mut closed_in = None;
    let failed_in = (301..400).find(|second| {
        session.handle(at(*second), Event::Tick);
        if take(&mut session).contains(&("Close", connection)) {
            closed_in = Some(*second);
        }
        session.poll_done().is_some()
    });
    assert_eq!((closed_in, failed_in), (Some(307), Some(330)));
}

#[test]
fn a_read_times_out_only_after_its_last_bytes() {
    let mut world = World::new(1, 1);
    let mut session = Reading::new(seeds(), ReaderOptions::new(ShardId(0)));
    settle(&mut world, &mut session);
    session.want(world.now);
    let (_, connection) = *take(&mut session).last().unwrap();
    let at = |second| world.now.plus_us(second * SECOND_US);
    for second in 1..=300 {
        session.receiving(at(second), connection);
        session.handle(at(second), Event::Tick);
        assert_eq!(session.take(at(second)), None);
    }
    assert_eq!(take(&mut session), [("Progress", connection); 299]);
    let failed_in = (301..400).find(|second| {
        session.handle(at(*second), Event::Tick);
        session.take(at(*second)).is_some()
    });
    assert_eq!(failed_in, Some(330));
}

/// Answers a session's dials and requests for metadata until it appends. Returns that connection.
fn reconnect(session: &mut Producing<()>, now: Time) -> ConnectionId {
    let known = session.cluster().cloned().unwrap();
    loop {
        let event = match session.poll_action().expect("the append is repeated") {
            Action::Connect { connection, .. } => Event::Connected(connection),
            Action::Send {
                connection, head, ..
            } => match decode(&head) {
                (_, Body::Append(_)) => return connection,
                (correlation, Body::Metadata(_)) => Event::Frame {
                    connection,
                    correlation,
                    body: known.clone().into(),
                    payload: Bytes::new(),
                },
                _ => continue,
            },
            Action::Close(_) => continue,
        };
        session.handle(now, event);
    }
}

#[test]
fn a_line_that_always_breaks_within_an_append_ends_in_an_error() {
    let (mut session, mut connection, began) = sending();
    let failed_in = (1..1000).find(|second| {
        let now = began.plus_us(second * SECOND_US);
        session.handle(now, progress(connection));
        if second % 20 == 0 {
            session.handle(now, Event::Lost(connection, "reset".to_owned()));
            connection = reconnect(&mut session, now);
        }
        session.poll_done().is_some()
    });
    // Three attempts of 20 s, and the timeout.
    assert_eq!(failed_in, Some(90));
}

#[test]
fn a_queue_whose_batches_are_acked_does_not_time_out() {
    let mut world = World::new(1, 1);
    let options = ProducerOptions {
        max_batch_records: 1,
        ..ProducerOptions::new(77)
    };
    let mut session = Producing::new(seeds(), options);
    settle(&mut world, &mut session);
    let began = world.now;
    for _ in 0..200 {
        session.push(began, &NewRecord::new("small"), ()).unwrap();
    }
    world.act(&mut session);
    while world.step(&mut session) {
        world.now = world.now.plus_us(SECOND_US / 5);
        world.act(&mut session);
    }
    assert!(world.now.since_us(began) > 60 * SECOND_US);
    let outcomes = std::iter::from_fn(|| session.poll_done());
    assert_eq!(outcomes.filter(|done| done.outcome.is_ok()).count(), 200);
}
