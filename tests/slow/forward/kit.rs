//! What the tests of forwarding share: a real ReductStore, a link to it with faults, and two ways
//! to read records back.
//!
//! Nothing here uses the product's code for HTTP, so a mistake there cannot hide itself.

pub mod api;
pub mod compare;
pub mod proxy;
pub mod store;
