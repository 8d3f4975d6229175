//! The addresses through which a client finds its cluster, in the forms that `connect` takes.
//!
//! Rust does not let one trait cover both "any iterator" and `&str`, because `&str` could become
//! an iterator. The trait's type parameter keeps the two apart: it is the item of a collection, or
//! [`Single`].

use super::error::Error;
use std::net::SocketAddr;

/// The client addresses of one or more nodes, each `host:port`. One node that answers is enough.
///
/// | form | example |
/// |---|---|
/// | a `&str` or `String`, with commas between addresses | `"10.0.0.1:7200,10.0.0.2:7200"` |
/// | an array, `Vec` or iterator of such strings | `["10.0.0.1:7200", "10.0.0.2:7200"]` |
/// | a `SocketAddr` | |
///
/// The compiler infers `A`.
#[diagnostic::on_unimplemented(note = "pass \"host:port,host:port\", or a collection of strings")]
pub trait Addresses<A> {
    /// Each string is an address or a comma list.
    #[doc(hidden)]
    fn into_strings(self) -> Vec<String>;
}

/// Marks the forms that are not collections.
#[derive(Debug)]
#[doc(hidden)]
pub enum Single {}

impl<A: Into<String>, I: IntoIterator<Item = A>> Addresses<A> for I {
    fn into_strings(self) -> Vec<String> {
        self.into_iter().map(Into::into).collect()
    }
}

macro_rules! single {
    ($($form:ty),*) => {$(
        impl Addresses<Single> for $form {
            fn into_strings(self) -> Vec<String> {
                vec![self.to_string()]
            }
        }
    )*};
}
single!(&str, String, &String, SocketAddr);

/// Collects the seeds: the bootstrap addresses through which a session finds its cluster.
pub(super) fn seeds<A>(addresses: impl Addresses<A>) -> Result<Vec<String>, Error> {
    let lists = addresses.into_strings();
    let seeds = lists.iter().flat_map(|list| list.split(',')).map(str::trim);
    let seeds: Vec<&str> = seeds.filter(|seed| !seed.is_empty()).collect();
    if seeds.is_empty() {
        let fix = "name at least one host:port";
        return Err(Error::Setting("seeds", "there is no address", fix));
    }
    if !seeds.iter().copied().any(is_host_and_port) {
        let fix = "write it like 127.0.0.1:7200, with a port and without a scheme";
        return Err(Error::Setting("seeds", "no address is host:port", fix));
    }
    Ok(seeds.into_iter().map(str::to_owned).collect())
}

fn is_host_and_port(address: &str) -> bool {
    let parts = address.rsplit_once(':');
    parts.is_some_and(|(host, port)| !host.contains('/') && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comma_lists_are_split_and_trimmed() {
        let expected = ["a:1", "[::1]:2", "c:3"];
        assert_eq!(seeds("a:1, [::1]:2,c:3,\n").unwrap(), expected);
        assert_eq!(seeds(["a:1,[::1]:2", "c:3"]).unwrap(), expected);
    }

    #[test]
    fn a_list_needs_one_usable_address() {
        for list in ["", " , ", "localhost", "a:b", "a:70000", "tcp://a:1"] {
            assert!(matches!(seeds(list), Err(Error::Setting(..))), "{list}");
        }
        assert_eq!(seeds("localhost,a:1").unwrap(), ["localhost", "a:1"]);
    }
}
