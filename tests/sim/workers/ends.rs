//! Readers with default settings, while leaders change and nodes or sites are cut off.
//!
//! `app.rs` checks every end that a reader reports: the reader must have each record that was
//! committed when its read began. These plots also demand that ends and records keep coming.

use super::app::Habit;
use super::{Group, SECOND, account, as_drawn};
use crate::checks::verdict::{Checked, Name, ensure};
use crate::runs::runs_exactly;
use crate::set::options::Fault;
use millrace::client::At;
use millrace::client::consuming::Plan;
use millrace::types::{NodeId, ShardId};

impl Group {
    /// Adds readers of one shard and of all: plain, up to the current end, and following.
    fn add_default_readers(&mut self) {
        for shard in [Some(ShardId(0)), None] {
            for (to_current_end, follow) in [(false, false), (true, false), (false, true)] {
                self.add(Habit::Sound, |plan| {
                    *plan = Plan::new(shard);
                    (plan.to_current_end, plan.options.follow) = (to_current_end, follow);
                });
            }
        }
    }

    /// Every reader gets the present records, and hears an end unless it follows.
    fn expect_progress(&mut self) -> Checked {
        let (ends, until_us) = (account::ends(&self.world), self.world.now_us + 60 * SECOND);
        self.apps.iter_mut().for_each(|it| it.ends_heard = 0);
        while let Some(app) = self
            .apps
            .iter()
            .find(|it| !it.has_read(&ends) || it.ends_heard == 0 && !it.plan.options.follow)
        {
            ensure(self.world.now_us < until_us, Name::Stuck, || {
                format!("application {} does not reach {ends:?}", app.number)
            })?;
            self.pass(SECOND)?;
        }
        Ok(())
    }
}

#[test]
fn a_default_reader_reports_no_stale_end_in_a_set() {
    let script = |seed, trace| {
        let mut it = Group::new(seed, &[3], as_drawn, trace)?;
        it.add_default_readers();
        it.expect_progress()?;
        let leader = it.world.leader_in(0, 0);
        let machine = Vec::from_iter(it.world.beside(leader));
        it.world.isolate(&machine, true);
        it.pass(5 * SECOND)?;
        it.expect_progress()?;
        it.world.isolate(&machine, false);
        it.add(Habit::Sound, |plan| {
            *plan = Plan::new(None);
            plan.options.at = At::Node(NodeId(1 + seed as u32 % 3));
        });
        it.world.options.faults = vec![Fault::Promote, Fault::Cut, Fault::Pause, Fault::Kill];
        it.world.begin_faults();
        it.pass(40 * SECOND)?;
        it.world.heal()?;
        it.expect_progress()?;
        Ok(it.world.finish())
    };
    runs_exactly(script, "ends_in_a_set", 4);
}

#[test]
fn a_default_reader_reports_no_stale_end_in_a_secondary() {
    let script = |seed, trace| {
        let mut it = Group::new(seed, &[3, 3], as_drawn, trace)?;
        it.add_default_readers();
        for app in &mut it.apps {
            app.connect_to(&it.world, 1);
        }
        it.expect_progress()?;
        it.world.isolate_site(1, true);
        if seed % 2 == 0 {
            // The readers lose the primary too.
            for app in &mut it.apps {
                app.line.cut = it.world.machines_of(0).collect();
            }
        }
        it.pass(40 * SECOND)?;
        it.apps.iter_mut().for_each(|app| app.line.cut.clear());
        it.world.isolate_site(1, false);
        it.expect_progress()?;
        Ok(it.world.finish())
    };
    runs_exactly(script, "ends_in_a_secondary", 4);
}
