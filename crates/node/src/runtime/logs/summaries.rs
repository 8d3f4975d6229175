//! Saves the summaries of a core's logs in the background.
//!
//! The log decides when its summary is due (`wal/retention/summary.rs`). No append waits for a
//! summary, and a log works without one, so a failure here is only a warning.

use super::driver::Core;
use crate::datadir::summaries::write;
use crate::reactor::local::Signal;
use crate::reactor::timer::sleep;
use futures_lite::future::or;
use millrace_wire::limits::SUMMARY_EVERY_MS;
use std::time::Duration;

/// Saves the summaries that are due until `stopped` is signalled, and then the last ones.
pub(crate) async fn keep(core: &Core, stopped: &Signal) {
    let (mut is_last, mut has_failed) = (false, false);
    while !is_last {
        let pause = async {
            sleep(Duration::from_millis(*SUMMARY_EVERY_MS.start())).await;
            false
        };
        let stop = async {
            stopped.wait().await;
            true
        };
        is_last = or(stop, pause).await;
        for (index, log) in core.logs.ids() {
            let Some(summary) = core.logs.poll_summary(index, core.clock.now(), is_last) else {
                continue;
            };
            let data_dir = core.node.config.node.data_dir.clone();
            let job = move || write(&data_dir, log, &summary);
            let result = core.blocking().run(job).await;
            if let (Err(error), false) = (&result, has_failed) {
                let log = core.name_of(index);
                tracing::warn!(%log, %error, "cannot save the summary of a log: after a restart, \
                    retention by age may trim late; fix: check the space and the permissions of \
                    node.data_dir");
            }
            has_failed = result.is_err();
        }
    }
}
