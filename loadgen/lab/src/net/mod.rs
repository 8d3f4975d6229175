//! Free ports, and proxies that delay or break the connections of nodes.

pub mod port;
pub mod proxy;
pub mod relay;
