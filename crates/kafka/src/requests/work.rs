//! Books the memory of a request that the library decodes, and runs its handler.
//!
//! The booking covers the decoded request and the structures of its answer. It follows from the
//! number of the request's fields. A request whose answer can be much longer than that says so in
//! its [`Load`]. The encoded answer is booked by its exact length.

use super::metered::{self, Decoded, Undecoded};
use super::{Answer, Body, Close, Head};
use crate::caller::Asked;
use crate::limits::{
    COMMIT_TEXT_BYTES, FIELD_BYTES, HANDOVER_TIME, ITEM_BYTES, ITEMS, LIGHT_BYTES,
    OWN_REQUEST_BYTES, OWN_WORK_BYTES, SETTINGS_BYTES, SHORT_ANSWER_BYTES,
};
use futures_lite::future::{or, poll_once};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::{Decodable, Encodable};
use millrace_http::room::{Room, shrink};
use tokio::sync::OwnedSemaphorePermit;

/// A request that needs more than it has booked is decoded again with so many times as much.
const GROWTH: usize = 4;
/// A shorter request always fits into the connection's own memory.
const SHORTEST_BOOKED: usize = OWN_WORK_BYTES / (FIELD_BYTES + ITEM_BYTES);

/// What a request takes beyond its fields.
#[derive(Clone, Copy)]
pub enum Load {
    Usual,
    /// The settings of so many topics.
    Settings(usize),
    /// A group's commits, and their copy in the answer.
    Commits,
    /// A copy of any number of groups.
    Groups,
    /// The handler gives the request to the coordinator, which counts it, and waits for a group.
    HandedOver,
}

impl Load {
    fn bytes(self, asked: &Asked) -> usize {
        match self {
            Load::Usual | Load::Groups | Load::HandedOver => 0,
            Load::Settings(topics) => topics * SETTINGS_BYTES,
            Load::Commits => {
                let topics = asked.shared().catalog.known();
                let partitions = topics.by_stream.values().map(|it| it.logs.len());
                partitions.sum::<usize>() * (2 * COMMIT_TEXT_BYTES + ITEM_BYTES)
            }
        }
    }
}

struct Held<'a> {
    _permit: OwnedSemaphorePermit,
    of: &'a Room,
    bytes: usize,
}

struct Booked<'a, T> {
    request: T,
    load: Load,
    /// None if the connection's own memory is enough.
    room: Option<Held<'a>>,
}

pub async fn serve<T: Decodable, A: Encodable, F: Future<Output = Result<A, Close>>>(
    asked: &Asked,
    head: Head,
    body: Body,
    weigh: fn(&mut T) -> Load,
    handle: impl Fn(T) -> F,
) -> Result<Answer, Close> {
    let memory = &asked.worker().memory;
    // Most Metadata requests wait for nothing, and then hold no memory while another request runs.
    let is_crowded = || {
        let most = body.bytes.len() * (FIELD_BYTES + ITEM_BYTES);
        let is_full = |bytes: usize| memory.for_work(bytes).try_take(bytes as u64).is_none();
        is_full(most.min(LIGHT_BYTES)) || is_full(most) || asked.worker().has_queue()
    };
    let may_book = (SHORTEST_BOOKED..=OWN_REQUEST_BYTES).contains(&body.bytes.len());
    if head.key == ApiKey::Metadata && may_book && is_crowded() {
        let request = head.decode(body.bytes.clone())?;
        if let Some(answer) = poll_once(Box::pin(handle(request))).await {
            return head.answer(&answer?);
        }
    }
    let booked = book(asked, head, &body.bytes, weigh).await?;
    drop(body);
    let (load, mut room) = (booked.load, booked.room);
    let _only_copy = match load {
        Load::Groups => asked.shared().copy_of_groups.acquire().await.ok(),
        _ => None,
    };
    let giving_way = async {
        match (load, &room) {
            (Load::HandedOver, Some(_)) => {
                tokio::time::sleep(HANDOVER_TIME).await;
                room = None;
            }
            (_, Some(held)) => {
                held.of.displaces(held.bytes as u64).await;
                return Err(Close::because(
                    "its large request waits, and others need the memory; fix: raise \
                     kafka.memory_bytes",
                ));
            }
            (_, None) => {}
        }
        std::future::pending().await
    };
    let body = or(Box::pin(handle(booked.request)), giving_way).await?;
    let len = head.len_of(&body)?;
    if len <= SHORT_ANSWER_BYTES || head.key == ApiKey::Metadata && room.is_none() {
        return head.answer(&body);
    }
    if len > memory.long_bytes {
        return Err(Close::too_much(head.key));
    }
    let room = Some(memory.long_answers.take(len as u64).await);
    Ok(Answer {
        room,
        ..head.answer(&body)?
    })
}

/// Nothing decoded is kept while it waits.
async fn book<'a, T: Decodable>(
    asked: &'a Asked,
    head: Head,
    body: &[u8],
    weigh: fn(&mut T) -> Load,
) -> Result<Booked<'a, T>, Close> {
    let (memory, mut allowed) = (&asked.worker().memory, OWN_WORK_BYTES);
    loop {
        let mut room = None;
        if allowed > OWN_WORK_BYTES {
            room = Some(memory.for_work(allowed).take(allowed as u64).await);
            asked.worker().await_turn().await;
        }
        allowed = match metered::decode(body, head.version, allowed) {
            Err(Undecoded::Malformed) => return Err(Close::malformed()),
            Err(Undecoded::NeedsMore) if allowed < memory.heavy_bytes => {
                (GROWTH * allowed).min(memory.heavy_bytes)
            }
            Err(Undecoded::NeedsMore) => return Err(Close::too_much(head.key)),
            Ok(Decoded {
                mut request,
                fields,
                bytes,
            }) => {
                let load = weigh(&mut request);
                // An item with a message in the answer has at least two fields.
                let needed = bytes + (fields / 2).min(ITEMS) * ITEM_BYTES + load.bytes(asked);
                if needed <= allowed {
                    room.iter_mut().for_each(|it| shrink(it, needed));
                    let room = room.map(|it| Held {
                        _permit: it,
                        of: memory.for_work(allowed),
                        bytes: needed,
                    });
                    return Ok(Booked {
                        request,
                        load,
                        room,
                    });
                }
                if needed > memory.heavy_bytes {
                    return Err(Close::too_much(head.key));
                }
                needed
            }
        };
    }
}
