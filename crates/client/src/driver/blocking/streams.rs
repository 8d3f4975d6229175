//! The blocking form of `../streams.rs`.

use super::background::{Background, wait};
use crate::driver::addresses::{Addresses, seeds};
use crate::driver::error::Error;
use crate::driver::{self, Retention, StreamInfo, StreamsConfig};
use crate::streams::Raised;
use millrace_wire::catalog::Table;
use std::fmt;

/// Creates, lists, changes and deletes streams. [`driver::Streams`] has the details.
pub struct Streams {
    inner: driver::Streams,
    _background: Background,
}

impl Streams {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub fn connect<A>(
        addresses: impl Addresses<A>,
        config: &StreamsConfig,
    ) -> Result<Streams, Error> {
        let seeds = seeds(addresses)?;
        let (inner, _background) =
            Background::start(&seeds, driver::Streams::connect(&seeds, config))?;
        Ok(Streams { inner, _background })
    }

    /// How many shards the cluster has made for streams. It adds more by itself.
    pub fn pool_size(&self) -> u16 {
        self.inner.pool_size()
    }

    /// All streams: `default`, then the others by name.
    pub fn list(&self) -> Result<Vec<StreamInfo>, Error> {
        wait(self.inner.list())
    }

    /// One stream. If there is none of this name, the error's kind is `NotFound`.
    pub fn get(&self, name: &str) -> Result<StreamInfo, Error> {
        wait(self.inner.get(name))
    }

    /// Creates a stream. Repeating the call is safe.
    pub fn create(
        &self,
        name: &str,
        shards: u16,
        retention: Retention,
    ) -> Result<StreamInfo, Error> {
        wait(self.inner.create(name, shards, retention))
    }

    /// Adds shards until a stream has `shards`. **Most keys then go to another shard.**
    pub fn grow(&self, name: &str, shards: u16) -> Result<StreamInfo, Error> {
        wait(self.inner.grow(name, shards))
    }

    /// Fails as `grow` would, and changes nothing. Returns the stream as it is.
    #[doc(hidden)]
    pub fn check_growth(&self, name: &str, shards: u16) -> Result<StreamInfo, Error> {
        wait(self.inner.check_growth(name, shards))
    }

    /// Changes what a stream keeps. **A lower limit deletes records at once.**
    pub fn set(&self, name: &str, retention: Retention) -> Result<StreamInfo, Error> {
        wait(self.inner.set(name, retention))
    }

    /// **Deletes a stream with its records** and cursors.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        wait(self.inner.delete(name))
    }

    /// Lists every stream again that has records, after a forced promotion or a restore.
    pub fn repair(&self) -> Result<(), Error> {
        wait(self.inner.repair())
    }

    /// As `repair`. Returns the limits that it has raised.
    #[doc(hidden)]
    pub fn repair_and_report(&self) -> Result<Vec<Raised>, Error> {
        wait(self.inner.repair_and_report())
    }

    /// The logs of a stream.
    #[doc(hidden)]
    pub fn scope(&self, name: &str) -> Result<crate::Scope, Error> {
        wait(self.inner.scope(name))
    }

    /// The newest table. Without a pool it is empty.
    #[doc(hidden)]
    pub fn table(&self) -> Result<Table, Error> {
        wait(self.inner.table())
    }
}

impl fmt::Debug for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
