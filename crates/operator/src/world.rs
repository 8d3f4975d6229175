//! Everything that a procedure needs from outside: the nodes, the operator's screen and a clock.

use crate::{Ended, Order, Outcome, Recipient};
use millrace_node::status::cluster::NoStatus;
use millrace_node::status_json::Status;
use millrace_wire::grants::Grants;
use std::time::Duration;

/// A node's status, or why there is none.
pub type Answer = Result<Status, NoStatus>;

/// Something that a procedure tells the operator.
#[derive(Clone, Debug)]
pub enum Line {
    /// A part of the result, for standard output.
    Text(String),
    /// A remark, for standard error.
    Note(String),
    /// Rows of equally many cells, the titles first.
    Table(Vec<Vec<String>>),
    /// A table of the valid ones among these tokens.
    Tokens(Grants),
}

/// The surroundings of one command. Any call that returns [`Ended`] ends the command at once.
pub trait World {
    /// Asks these addresses at the same time, and returns an answer for each, in their order.
    fn statuses(&mut self, addresses: &[String]) -> Result<Vec<Answer>, Ended>;

    /// Gives an order once.
    fn order(&mut self, to: &Recipient, order: &Order) -> Result<Outcome, Ended>;

    /// Tells the operator something.
    fn say(&mut self, line: Line) -> Result<(), Ended>;

    /// The time since any fixed moment.
    fn now(&self) -> Duration;

    /// Lets this much time pass.
    fn pause(&mut self, time: Duration) -> Result<(), Ended>;

    /// Like [`World::statuses`], but a slow node delays nothing: a later call has its answer.
    fn poll(&mut self, addresses: &[String]) -> Result<Vec<Option<Answer>>, Ended> {
        Ok(self.statuses(addresses)?.into_iter().map(Some).collect())
    }

    /// Gives each of these orders once, and returns the outcomes in the same order.
    fn orders(&mut self, orders: &[(Recipient, Order)]) -> Result<Vec<Outcome>, Ended> {
        orders.iter().map(|(to, it)| self.order(to, it)).collect()
    }
}
