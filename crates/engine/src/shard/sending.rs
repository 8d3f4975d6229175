//! Sends blocks to other nodes: the runs of a link, and the answers to fetches.
//!
//! `replica` or `star` says which blocks are due. Recent blocks are sent from the buffers that
//! they were written from. Older ones are loaded first (`loading.rs`), and then travel in the same
//! frames. So a slow follower costs bounded memory, and catch-up needs no second protocol.
//! `receiving.rs` has the other side.

use super::loading::Purpose;
use super::{Context, Part};
use crate::buffers::Buffers;
use crate::faults::{Fault, active};
use crate::replica::{self, SendRun, ServeFetch};
use crate::wal::{self, Load, Loaded};
use millrace_wire::block;
use millrace_wire::body::{CreditLimits, HasBlock, HasBlockOk, Nack};
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, Time};

/// Sends the run that a link asks for: at once from memory, or else after a load.
pub(super) fn load_run(cx: &mut Context, now: Time, run: SendRun, buffers: &mut dyn Buffers) {
    if !buffers.may_queue(run.connection) {
        return cx.run_sent(now, run.connection, &[], 0);
    }
    let (id, from) = (cx.loads.next_id(), wal::From::Block(run.from));
    match cx.log.load(id, from, run.end, run.max_bytes as usize) {
        Load::Now(loaded) => send_run(cx, now, &run, &loaded, buffers),
        Load::Later => cx.loads.begin(id, Purpose::Run(run)),
        Load::NotHeld => cx.run_sent(now, run.connection, &[], 0),
    }
}

/// Sends a follower as many of the loaded blocks as fit into the run.
pub(super) fn send_run(
    cx: &mut Context,
    now: Time,
    run: &SendRun,
    loaded: &Loaded,
    buffers: &dyn Buffers,
) {
    let mut headers = Vec::with_capacity(loaded.blocks.len());
    for (header, _) in &loaded.blocks {
        if !run.takes(&headers, header) {
            break;
        }
        headers.push(*header);
    }
    if !headers.is_empty() {
        let body = replica::with_run(run.head.clone(), &headers).into();
        let parts = block_parts(loaded).take(headers.len()).collect();
        cx.send(run.connection, body, parts);
    }
    let held = buffers.bytes(loaded.buffer).len();
    cx.run_sent(now, run.connection, &headers, held);
}

/// Answers a fetch: at once from memory, or else after a load.
pub(super) fn load_fetch(cx: &mut Context, fetch: ServeFetch) {
    // A correct peer has at most one fetch in flight.
    if cx.loads.fetches() >= limits::MAX_NODES {
        return send_fetch(cx, &fetch, None);
    }
    let (id, from) = (cx.loads.next_id(), wal::From::Block(fetch.from));
    match cx.log.load(id, from, fetch.end, fetch.max_bytes as usize) {
        Load::Now(loaded) => send_fetch(cx, &fetch, Some(&loaded)),
        Load::Later => cx.loads.begin(id, Purpose::Fetch(fetch)),
        Load::NotHeld => send_fetch(cx, &fetch, None),
    }
}

/// Answers a fetch with all loaded blocks, which may be none.
pub(super) fn send_fetch(cx: &mut Context, fetch: &ServeFetch, loaded: Option<&Loaded>) {
    let mut body = fetch.head.clone();
    for (header, _) in loaded.iter().flat_map(|loaded| &loaded.blocks) {
        body.count += 1;
        body.padded_len += header.padded_len() as u32;
    }
    let parts = loaded.into_iter().flat_map(block_parts).collect();
    cx.send(fetch.connection, body.into(), parts);
}

/// Tells the peer that the blocks it fetches are damaged on this node.
pub(super) fn refuse_fetch(cx: &mut Context, fetch: &ServeFetch) {
    let nack = Nack {
        code: Code::BlocksDamaged.number(),
        first: fetch.from,
        next: fetch.from,
        promised: cx.replica.promise().epoch,
        hint_epoch: Epoch(0),
        hint_first: BlockNo(0),
        limits: CreditLimits::default(),
    };
    cx.send(fetch.connection, nack.into(), Vec::new());
}

/// Answers a former holder (`replica/last_copy.rs`): at once from memory, or else after a load.
pub(super) fn look_up(cx: &mut Context, connection: ConnectionId, question: HasBlock) {
    let block = question.block;
    let crc = cx.log.crc_of(block);
    if crc.is_some() || !(cx.log.log_start().block..cx.log.log_end()).contains(&block) {
        return answer_look_up(cx, connection, &question, crc);
    }
    if cx.loads.fetches() >= limits::MAX_NODES {
        return;
    }
    let (id, from) = (cx.loads.next_id(), wal::From::Block(block));
    match cx.log.load(id, from, block.next(), 0) {
        Load::Now(loaded) => answer_look_up(cx, connection, &question, first_crc(&loaded)),
        Load::Later => cx.loads.begin(id, Purpose::LookUp(connection, question)),
        Load::NotHeld => {}
    }
}

/// `crc` is that of this log's block with the same number, if it has one. The asker may have the
/// last good copy of a damaged block, so it gets no answer during a repair, and a no after a failed
/// one.
pub(super) fn answer_look_up(
    cx: &mut Context,
    connection: ConnectionId,
    &HasBlock { block, header_crc }: &HasBlock,
    crc: Option<u32>,
) {
    let is_damaged = cx.log.has_damage() && !active(Fault::VouchDespiteDamage);
    if is_damaged && !cx.replica.has_failed_to_repair() {
        return;
    }
    let answer = HasBlockOk {
        block,
        header_crc,
        is_held: !is_damaged && (block < cx.log.log_start().block || crc == Some(header_crc)),
    };
    cx.send(connection, answer.into(), Vec::new());
}

pub(super) fn first_crc(loaded: &Loaded) -> Option<u32> {
    loaded.blocks.first().map(|(header, _)| header.header_crc)
}

/// One payload part for each loaded block, without its padding.
fn block_parts(loaded: &Loaded) -> impl Iterator<Item = Part> {
    loaded.blocks.iter().map(|(header, start)| Part {
        buffer: loaded.buffer,
        start: *start,
        len: header.used_len as usize,
    })
}

/// The deliberate fault `re_encode_on_catch_up`: sends other bytes than were written.
pub(super) fn rewrite_headers(loaded: &mut Loaded, buffers: &mut dyn Buffers) {
    let bytes = buffers.bytes_mut(loaded.buffer);
    for (header, start) in &mut loaded.blocks {
        header.committed_end = header.block;
        header.header_crc = block::write_header(&mut bytes[*start..], header);
    }
}
