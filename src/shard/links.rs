//! Runs of blocks between this shard and its peers: from the log to a connection, and back.
//!
//! `replica` decides what may go and what may come in; the bytes are loaded from the log, or
//! checked and written to it, here. The one place where a received byte is verified before it
//! reaches the disk is [`Shard::on_run`]: every CRC and the padding are checked first, then
//! `replica` judges the run, once (H-88).

use super::{Action, Part, Purpose, Shard, View};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::limits;
use crate::replica::{SendRun, ServeFetch, Verdict, with_run};
use crate::types::{BlockNo, BufferId, ConnectionId, Epoch, Offset, Time};
use crate::wal::{From, Load, Loaded};
use crate::wire::block::{self, BlockHeader};
use crate::wire::body::{Body, CreditLimits, Nack};
use crate::wire::checkpoint::LogStart;
use crate::wire::code::Code;
use crate::wire::message::Message;
use core::ops::Range;

impl Shard {
    pub(super) fn on_frame(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: Body,
        payload: Option<(BufferId, usize)>,
        buffers: &mut dyn Buffers,
    ) {
        match body {
            Body::Replicate(_) | Body::FetchOk(_) => {
                self.on_run(now, connection, &body, payload, buffers);
            }
            _ => {
                if let Some((buffer, _)) = payload {
                    self.release(buffer);
                }
                let view = View(&self.log);
                self.replica.on_body(now, connection, &body, &view);
            }
        }
    }

    /// Checks the CRCs of a run, and does what `replica` decides.
    fn on_run(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: &Body,
        payload: Option<(BufferId, usize)>,
        buffers: &mut dyn Buffers,
    ) {
        let bytes = payload.map_or(&[][..], |(buffer, len)| &buffers.bytes(buffer)[..len]);
        let headers = sound_blocks(bytes);
        let verdict =
            self.replica
                .on_run(now, connection, body, headers.as_deref(), &View(&self.log));
        let damaged = headers.is_none() || verdict == Verdict::Refuse(Code::BadCrc);
        self.counters.crc_failures += u64::from(damaged);
        let Some((buffer, _)) = payload else {
            return;
        };
        let headers = headers.unwrap_or_default();
        match verdict {
            Verdict::Write => {
                if faults::active(Fault::ReEncode) {
                    spoil_padding(buffers.bytes_mut(buffer), &headers);
                }
                self.counters.blocks_admitted += headers.len() as u64;
                return self.log.write_run(buffer, &headers, buffers);
            }
            Verdict::Repair { committed_end } => {
                return self.on_repair_run(buffer, &headers, committed_end);
            }
            Verdict::Truncate { from } => self.cut(
                from,
                format!("epoch {} has others there", self.replica.epoch()),
            ),
            Verdict::Reset { start } => {
                self.note_anew(start);
                self.log.reset(start);
            }
            Verdict::AckAgain | Verdict::Refuse(_) | Verdict::Ignore => {}
        }
        self.release(buffer);
    }

    pub(super) fn cut(&mut self, from: BlockNo, reason: String) {
        if !self.log.is_cutting() {
            self.cut_reason = reason;
            self.log.cut(from);
        }
    }

    /// Counts and logs the blocks that a truncation is about to remove.
    pub(super) fn note_cut(&mut self, blocks: Range<BlockNo>, records: Range<Offset>) {
        self.counters.blocks_cut += blocks.end.0 - blocks.start.0;
        let text = format!(
            "cut blocks {} to {}, records {} to {}: {}",
            blocks.start, blocks.end, records.start, records.end, self.cut_reason
        );
        self.notice(Message::BlocksCut, text);
    }

    /// The log begins anew where the sender's does; what it held is gone.
    fn note_anew(&mut self, start: LogStart) {
        self.counters.resets += 1;
        let end = self.log.log_end();
        self.counters.blocks_cut += end.0 - self.log.committed_end().0;
        let (block, offset) = (start.block, start.offset);
        let text = format!("begins anew at block {block}, record {offset}, the leader's first");
        self.notice(Message::BlocksCut, text);
    }

    pub(super) fn load_run(&mut self, now: Time, run: SendRun, buffers: &dyn Buffers) {
        let id = self.next_request();
        let max_bytes = run.max_bytes as usize;
        match self.log.load(id, From::Block(run.from), run.end, max_bytes) {
            Load::Now(loaded) => self.send_run(now, &run, &loaded, buffers),
            Load::Later => {
                self.loads.begin(id, Purpose::Run(run));
            }
            Load::NotHeld => self.replica.run_sent(now, run.connection, (&[], 0)),
        }
    }

    /// Sends as many of the loaded blocks as the run takes.
    pub(super) fn send_run(
        &mut self,
        now: Time,
        run: &SendRun,
        loaded: &Loaded,
        buffers: &dyn Buffers,
    ) {
        let mut headers = Vec::with_capacity(loaded.blocks.len());
        let mut parts = Vec::with_capacity(loaded.blocks.len());
        for (header, start) in &loaded.blocks {
            if !run.takes(&headers, header) {
                break;
            }
            headers.push(*header);
            let len = header.used_len as usize;
            parts.push(Part {
                buffer: loaded.buffer,
                start: *start,
                len,
            });
        }
        if !headers.is_empty() {
            let body = with_run(run.head.clone(), &headers).into();
            let connection = run.connection;
            self.actions.push_back(Action::Send {
                connection,
                body,
                parts,
            });
        }
        let held = buffers.bytes(loaded.buffer).len();
        self.replica.run_sent(now, run.connection, (&headers, held));
    }

    pub(super) fn load_fetch(&mut self, fetch: ServeFetch) {
        if self.loads.fetches() >= limits::MAX_NODES {
            // Whoever asks asks once and waits: who asks so often gets nothing.
            return self.send_fetch(&fetch, None);
        }
        let id = self.next_request();
        let max_bytes = fetch.max_bytes as usize;
        match self
            .log
            .load(id, From::Block(fetch.from), fetch.end, max_bytes)
        {
            Load::Now(loaded) => self.send_fetch(&fetch, Some(&loaded)),
            Load::Later => {
                self.loads.begin(id, Purpose::Fetch(fetch));
            }
            Load::NotHeld => self.send_fetch(&fetch, None),
        }
    }

    /// What was asked for is damaged here too.
    pub(super) fn refuse_fetch(&mut self, fetch: &ServeFetch) {
        let nack = Nack {
            code: Code::BlocksDamaged.number(),
            first: fetch.from,
            next: fetch.from,
            promised: self.replica.promise().epoch,
            hint_epoch: Epoch(0),
            hint_first: BlockNo(0),
            limits: CreditLimits::default(),
        };
        self.actions.push_back(Action::Send {
            connection: fetch.connection,
            body: nack.into(),
            parts: Vec::new(),
        });
    }

    /// Answers a fetch with all that was loaded; with no block if nothing was.
    pub(super) fn send_fetch(&mut self, fetch: &ServeFetch, loaded: Option<&Loaded>) {
        let mut body = fetch.head.clone();
        let mut parts = Vec::new();
        for (header, start) in loaded.iter().flat_map(|loaded| &loaded.blocks) {
            let buffer = loaded.expect("its blocks are walked").buffer;
            body.count += 1;
            body.padded_len += header.padded_len() as u32;
            parts.push(Part {
                buffer,
                start: *start,
                len: header.used_len as usize,
            });
        }
        let connection = fetch.connection;
        self.actions.push_back(Action::Send {
            connection,
            body: body.into(),
            parts,
        });
    }
}

/// The headers of the blocks in a payload, or none if one is damaged or the blocks do not end with
/// the payload.
fn sound_blocks(bytes: &[u8]) -> Option<Vec<BlockHeader>> {
    let mut headers = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let header = block::read_header(&bytes[at..]).ok()?;
        let block = bytes.get(at..at + header.padded_len())?;
        if !faults::active(Fault::SkipCrc) {
            block::check_batches(block, &header).ok()?;
            block::check_padding(block, &header).ok()?;
        }
        at += header.padded_len();
        headers.push(header);
    }
    Some(headers)
}

/// The fault `re_encode`: the bytes written are not the bytes that came.
fn spoil_padding(bytes: &mut [u8], headers: &[BlockHeader]) {
    let mut at = 0;
    for header in headers {
        let used = header.used_len as usize;
        if used < header.padded_len() {
            bytes[at + used] ^= 1;
        }
        at += header.padded_len();
    }
}

/// The fault `re_encode_on_catch_up`: the blocks sent are not the blocks that were written.
pub(super) fn make_headers_anew(loaded: &mut Loaded, buffers: &mut dyn Buffers) {
    let bytes = buffers.bytes_mut(loaded.buffer);
    for (header, start) in &mut loaded.blocks {
        header.committed_end = header.block;
        header.header_crc = block::write_header(&mut bytes[*start..], header);
    }
}
