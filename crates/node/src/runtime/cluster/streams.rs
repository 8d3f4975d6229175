//! Decides which logs a client may ask, by the stream that it has named with `Use`.
//!
//! | the client has named | it may |
//! |---|---|
//! | nothing, as a released client | use the logs of `default` |
//! | a stream | use the pool, where each log checks the stream (`engine/src/shard/users.rs`) |
//! | no stream, as a tool | use `default`, read all logs as stored, and change table and tags |
//!
//! `access.rs` then checks the right that this file names.

use crate::config::Config;
use crate::security::Need;
use millrace_wire::body::{Body, Use};
use millrace_wire::code::Code;
use millrace_wire::limits::{MAX_SHARDS, POSITION_MAX};
use millrace_wire::streams::{DEFAULT, DEFAULT_ID, LogKind, StreamKey, TagChange, TagOrder};
use millrace_wire::types::{LogId, ShardId};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

/// What one connection has named.
#[derive(Debug, Default)]
pub(crate) struct Using {
    is_set: Cell<bool>,
    key: RefCell<Option<Box<StreamKey>>>,
    /// The id of the stream that each log was told of.
    told: RefCell<BTreeMap<ShardId, u64>>,
    /// The number of the stream's shards that the client was told last.
    shards: Cell<u16>,
}

impl Using {
    /// Takes a `Use`. False if it is not the first one, unless a client that `may_change` goes from
    /// one stream to another. Such a client never has requests of two streams open at one log.
    pub(crate) fn set(&self, body: &Use, may_change: bool) -> bool {
        let is_change = may_change && self.key().is_some() && body.stream.is_some();
        let is_taken = !self.is_set.replace(true) || is_change;
        if is_taken {
            self.key.replace(body.stream.map(Box::new));
        }
        is_taken
    }

    /// Whether the client knows of streams.
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.get()
    }

    /// The stream that the client has named.
    pub(crate) fn key(&self) -> Option<Ref<'_, StreamKey>> {
        Ref::filter_map(self.key.borrow(), |it| it.as_deref()).ok()
    }

    /// The stream, if this log must be told of it before the next request. It then counts as told.
    pub(crate) fn news_for(&self, log: LogId) -> Option<Box<StreamKey>> {
        let key = self.key()?;
        let before = self.told.borrow_mut().insert(log.shard, key.id);
        (before != Some(key.id)).then(|| Box::new(*key))
    }

    /// Whether the client must be told that its stream has so many shards. It then counts as told.
    pub(crate) fn is_news(&self, shards: u16) -> bool {
        self.shards.replace(shards) != shards
    }

    /// The right that a request for a log needs, or why no right is enough.
    pub(crate) fn need_of(&self, config: &Config, body: &Body, log: LogId) -> Result<Need, Code> {
        let appends = matches!(body, Body::Append(_) | Body::AppendIf(_));
        let (kind, shard) = (config.cluster.kind_of(log), Some(log.shard.0));
        let has_pool = config.cluster.stream_shards() > 0;
        let order = config
            .node
            .admin_control
            .then_some(Need::Control)
            .ok_or(Code::OrdersOff);
        match (self.key(), kind, body) {
            (_, _, Body::MoreLogs(_)) => order,
            (Some(_), _, Body::Tag(_) | Body::Blocks(_)) => Err(Code::UnknownLog),
            (Some(key), LogKind::Pool, _) if appends => Ok(Need::AppendTo(key.name)),
            (Some(key), LogKind::Pool, _) => Ok(Need::ReadFrom(key.name)),
            (Some(_), ..) => Err(Code::UnknownLog),
            (None, _, Body::Tag(_)) if !has_pool => Err(Code::OnlyDefault),
            (None, _, Body::Tag(it)) if fits(&it.order, kind) => order,
            (None, _, Body::Tag(_)) => Err(Code::BadFrame),
            _ if kind == LogKind::Default || !has_pool => Ok(if appends {
                Need::Append(shard)
            } else {
                Need::Read(shard)
            }),
            _ if !self.is_set() => Err(Code::UnknownLog),
            (None, LogKind::Catalog, Body::Read(_)) => Ok(Need::Any),
            (None, LogKind::Catalog, Body::AppendIf(_)) => order,
            (None, _, Body::Read(_) | Body::Blocks(_)) => Ok(Need::Read(None)),
            _ => Err(Code::UnknownLog),
        }
    }
}

/// Whether a log of this kind takes the order. No order may end the records of `default`.
fn fits(order: &TagOrder, kind: LogKind) -> bool {
    let is_for_kind = match order.change {
        TagChange::Probe => true,
        TagChange::Free(_) => kind == LogKind::Pool,
        TagChange::Label(it) => {
            let is_default = [it.id == DEFAULT_ID, it.name.as_str() == DEFAULT];
            kind != LogKind::Catalog
                && is_default == [kind == LogKind::Default; 2]
                && it.shard < it.shards
                && usize::from(it.shards) <= MAX_SHARDS
        }
    };
    is_for_kind && order.stamp < POSITION_MAX
}
