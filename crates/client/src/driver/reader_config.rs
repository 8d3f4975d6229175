//! The settings of a reader. The blocking client and the tokio client share them.

use super::cursors::checked_name;
use super::error::Error;
use super::setup::us;
use super::streams::Wanted;
use super::{Credentials, Message};
use crate::consuming::{Plan, Saved};
use crate::{At, Begin, Bookmark, Notice, Scope};
use millrace_wire::types::{Epoch, NodeId, Offset, OriginId, ReadLevel, ShardId};
use std::fmt;
use std::io::{self, Write};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

type Callback = Box<dyn Fn(&Notice) + Send + Sync>;

/// Where notices go. None is standard error.
#[derive(Clone, Default)]
pub(super) struct OnNotice(Option<Arc<AssertUnwindSafe<Callback>>>);

impl OnNotice {
    pub(super) fn tell(&self, notice: &Notice) {
        match &self.0 {
            Some(callback) => callback.0(notice),
            // `eprintln` would panic if standard error is closed.
            None => _ = writeln!(io::stderr(), "millrace: {notice}"),
        }
    }
}

impl fmt::Debug for OnNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OnNotice").finish_non_exhaustive()
    }
}

/// How a reader works. Every setting has a default.
#[derive(Clone, Debug)]
pub struct ReaderConfig {
    pub(super) plan: Plan,
    /// The start of `from_offset`, which overrules that of the plan, and the epoch of `resume`.
    offset: Option<Offset>,
    last_epoch: Epoch,
    cursor: Option<String>,
    pub(super) on_notice: OnNotice,
    pub(super) stream: Wanted,
    pub(super) connect_timeout: Duration,
    pub(super) credentials: Credentials,
}

impl ReaderConfig {
    /// Reads a shard from its leader, from the log start to the end.
    pub fn new(shard: u16) -> ReaderConfig {
        ReaderConfig {
            plan: Plan::new(Some(ShardId(shard))),
            offset: None,
            last_epoch: Epoch(0),
            cursor: None,
            on_notice: OnNotice::default(),
            stream: Wanted::default(),
            connect_timeout: Duration::from_secs(10),
            credentials: Credentials::found(),
        }
    }

    /// Reads every shard of a stream, in turns. Order holds within each shard. The reader shares
    /// its connections among the shards, and fetches about eight responses ahead.
    pub fn all() -> ReaderConfig {
        ReaderConfig {
            plan: Plan::new(None),
            ..ReaderConfig::new(0)
        }
    }

    /// Read the stream of this name, whose shards and offsets count from 0. Default: the
    /// stream `default`.
    pub fn stream(mut self, name: impl Into<String>) -> ReaderConfig {
        self.stream = Wanted::Named(name.into());
        self
    }

    /// As `stream`, for a stream that was looked up before.
    #[doc(hidden)]
    pub fn within(mut self, scope: Scope) -> ReaderConfig {
        self.stream = Wanted::Found(scope);
        self
    }

    /// Divide the shards with the other readers of this group, its *workers*. Needs
    /// [`all`](Self::all). A group is a [cursor](Self::cursor) on each shard. If a worker dies, the
    /// others take its shards after 10 s, and get the records that it had not committed.
    #[doc(alias("consumer_group"))]
    pub fn group(mut self, name: impl Into<String>) -> ReaderConfig {
        (self.cursor, self.plan.is_group) = (Some(name.into()), true);
        self
    }

    /// As [`resume`](Self::resume), for one shard in a reader of [`all`](Self::all).
    pub fn resume_shard(mut self, shard: u16, offset: u64, epoch: Epoch) -> ReaderConfig {
        self.plan
            .resumed
            .insert(ShardId(shard), (Offset(offset), epoch));
        self
    }

    /// Reads the shard of `message`, from the next record on. If the log has dropped `message`,
    /// reading fails with `Truncated`. It reads the stream `default`, unlike
    /// [`resume_after`](Self::resume_after).
    pub fn after(message: &Message) -> ReaderConfig {
        ReaderConfig::new(0).resume_after(message)
    }

    /// As [`after`](Self::after), with the stream, the origin and the other settings of this
    /// configuration. The new reader has no cursor and no group.
    pub fn resume_after(&self, message: &Message) -> ReaderConfig {
        let mut config = self.clone();
        (config.plan.options.shard, config.plan.is_all) = (message.shard, false);
        (config.cursor, config.plan.is_group) = (None, false);
        config.plan.resumed.clear();
        config.resume(message.offset.0.saturating_add(1), message.epoch)
    }

    /// Begin at the cursor of this name, and take it over from any earlier reader. A new cursor
    /// begins where the other settings say. The cursor moves only when the reader commits.
    pub fn cursor(mut self, name: impl Into<String>) -> ReaderConfig {
        (self.cursor, self.plan.is_group) = (Some(name.into()), false);
        self
    }

    /// Begin at this offset.
    pub fn from_offset(mut self, offset: u64) -> ReaderConfig {
        self.offset = Some(Offset(offset));
        self
    }

    /// Begin at `offset`, where an earlier reader stopped after a record of `epoch`. If the log has
    /// dropped that record, reading fails with `Truncated`.
    pub fn resume(mut self, offset: u64, epoch: Epoch) -> ReaderConfig {
        self.last_epoch = epoch;
        self.from_offset(offset)
    }

    /// Begin at the first record whose time is not below this, microseconds since the Unix epoch.
    pub fn from_time_us(self, time_us: u64) -> ReaderConfig {
        self.begin(Begin::Time(time_us))
    }

    /// Where each shard begins, unless it has a cursor already. Default: at its oldest record.
    pub fn begin(mut self, begin: Begin) -> ReaderConfig {
        (self.plan.begin, self.offset) = (begin, None);
        self
    }

    /// Stop where each shard ended at the first read, even if it grows. After `None`, a further
    /// read goes to the ends of that time. `follow` overrules it. If a leader does not confirm its
    /// end within 2 s, the read begins anyway, and stops where the shard ends once it does.
    pub fn to_current_end(mut self) -> ReaderConfig {
        self.plan.to_current_end = true;
        self
    }

    /// If retention overtakes a shard, go on at its oldest record. A [`Notice`] counts the loss.
    /// Default: that shard fails with `OutOfRange`.
    pub fn skip_missed(mut self) -> ReaderConfig {
        self.plan.skip_missed = true;
        self
    }

    /// The most records of one `receive`, for a handler with a high cost per call. By default the
    /// limit begins at 1, and follows the handler so that a call's records take it 2 to 4 s.
    pub fn max_records(mut self, records: u32) -> ReaderConfig {
        self.plan.max_records = Some(records.into());
        self
    }

    /// A worker gives up its shards after this long without any call, and joins again with its next
    /// one. Default: five minutes. The time doubles whenever the same record outlasts it again.
    pub fn max_idle(mut self, idle: Duration) -> ReaderConfig {
        self.plan.max_idle_us = us(idle);
        self
    }

    /// Calls `handler` for each [`Notice`], inside the reader's calls. Default: a line on standard
    /// error.
    pub fn on_notice(mut self, handler: impl Fn(&Notice) + Send + Sync + 'static) -> ReaderConfig {
        self.on_notice = OnNotice(Some(Arc::new(AssertUnwindSafe(Box::new(handler)))));
        self
    }

    /// Go on as a saved worker.
    #[doc(hidden)]
    pub fn restore(mut self, saved: Saved, only_renews: bool) -> ReaderConfig {
        (self.plan.saved, self.plan.only_renews) = (Some(saved), only_renews);
        self
    }

    /// The least lease of a saved worker.
    #[doc(hidden)]
    pub fn lease_s(mut self, seconds: Option<u32>) -> ReaderConfig {
        self.plan.lease_s = seconds;
        self
    }

    /// Which records may be returned. With a level, the reader takes its node's end for the end of
    /// the log, although acknowledged records may be missing.
    ///
    /// Default: committed records in a set, and local ones in a mesh. The reader reports the end
    /// only once the leader has confirmed it, in a star the primary's. If that is not possible, it
    /// returns the records that it can get, and then fails with the kind `Unavailable`.
    pub fn level(mut self, level: ReadLevel) -> ReaderConfig {
        self.plan.options.level = Some(level);
        self
    }

    /// Confirm every answer, and not only the end of the log. The reader reads at the leader, in a
    /// star at the primary's, and each request costs that leader one round trip to a majority.
    ///
    /// Reading fails with the kind `Unsupported` in a mesh.
    /// `connect` fails if the level is `Local`, or with `at_node` or `at_seed`.
    #[doc(alias("linearizable", "consistent"))]
    pub fn confirmed(mut self) -> ReaderConfig {
        self.plan.is_confirmed = true;
        self
    }

    /// Wait for new records at the end of the log. Default: return `None` there.
    pub fn follow(mut self) -> ReaderConfig {
        self.plan.options.follow = true;
        self
    }

    /// Read at this node, whether it leads or not. Default: at the leader.
    pub fn at_node(mut self, node: u32) -> ReaderConfig {
        self.plan.options.at = At::Node(NodeId(node));
        self
    }

    /// Read at the first node that answers. Pass a single address to `connect` to choose the node.
    pub fn at_seed(mut self) -> ReaderConfig {
        self.plan.options.at = At::Seed;
        self
    }

    /// As [`ReaderConfig::at_seed`], but go on at the leader if that node does not hold the shard,
    /// or if a following reader finds it [cut off](super::tokio::Reader::is_cut_off).
    pub fn at_seed_or_leader(mut self) -> ReaderConfig {
        self.plan.options.at = At::SeedOrLeader;
        self
    }

    /// Read the log of this origin. In a mesh, that is the id of the node that accepted the
    /// records. Default: the log that the cluster's clients append to.
    pub fn origin(mut self, origin: u32) -> ReaderConfig {
        self.plan.options.origin = Some(OriginId(origin));
        self
    }

    /// Maximum bytes per response and per `receive`. A single larger batch is still returned.
    /// Default: 1 MiB.
    pub fn max_bytes(mut self, bytes: u32) -> ReaderConfig {
        self.plan.options.max_bytes = bytes;
        self
    }

    /// How long to wait for a successful response. With `follow`, "no new records" counts as a
    /// success, so an idle log causes no timeout. The time restarts while a response arrives.
    /// Default: 30 s.
    pub fn timeout(mut self, timeout: Duration) -> ReaderConfig {
        self.plan.options.timeout_us = us(timeout);
        self
    }

    /// TLS, and who the client is. Default: a plain connection without a name.
    pub fn credentials(mut self, credentials: Credentials) -> ReaderConfig {
        self.credentials = credentials;
        self
    }

    /// How long `connect` waits for a node. Default: 10 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> ReaderConfig {
        self.connect_timeout = timeout;
        self
    }

    /// The checked settings for a session.
    pub(super) fn plan(&self) -> Result<Plan, Error> {
        let mut plan = self.plan.clone();
        plan.cursor = self.cursor.as_deref().map(checked_name).transpose()?;
        self.check()?;
        match self.offset {
            Some(_) if plan.is_all => plan.is_from_zero = true,
            Some(offset) => {
                plan.begin =
                    Begin::At(Bookmark::default().with(plan.options.shard, offset, self.last_epoch))
            }
            None => {}
        }
        Ok(plan)
    }

    /// Refuses settings that do not go together.
    fn check(&self) -> Result<(), Error> {
        let options = &self.plan.options;
        if !self.plan.is_all && (self.plan.is_group || !self.plan.resumed.is_empty()) {
            let key = if self.plan.is_group {
                "group"
            } else {
                "resume_shard"
            };
            return Err(Error::Setting(
                key,
                "it needs a reader of all shards",
                "name no shard",
            ));
        }
        if self.plan.is_all && self.offset > Some(Offset(0)) {
            let fix = "name a shard, or begin at a time";
            return Err(Error::Setting(
                "offset",
                "each shard has its own offsets",
                fix,
            ));
        }
        if self.plan.max_records == Some(0) {
            return Err(Error::Setting(
                "max_records",
                "must not be 0",
                "name at least 1",
            ));
        }
        if self.plan.max_idle_us == 0 {
            return Err(Error::Setting(
                "max_idle",
                "must not be 0",
                "name more time than the handler takes",
            ));
        }
        if !self.plan.is_confirmed {
            return Ok(());
        }
        let wrong = |rule, fix| Err(Error::Setting("confirmed", rule, fix));
        if options.level == Some(ReadLevel::Local) {
            return wrong("it returns only committed records", "leave the level out");
        }
        if matches!(options.at, At::Node(_) | At::Seed) {
            let fix = "leave at_node and at_seed out";
            return wrong("only the leader can confirm a read", fix);
        }
        Ok(())
    }
}
