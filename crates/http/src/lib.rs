//! What the admin port, the bucket's API and the gateway share: a listener with limits, memory for
//! bodies, and what a request's headers and its connection say of its caller.

pub mod caller;
pub mod listen;
pub mod own_user;
pub mod room;
