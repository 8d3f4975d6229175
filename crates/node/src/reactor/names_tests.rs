//! What a host name may look like, and which of its addresses is tried first.

use super::{Name, look_up_all, resolve};
use std::net::SocketAddr;

#[test]
fn a_link_local_address_keeps_its_interface() {
    let found = resolve("[fe80::1%lo]:7100").expect("every machine has lo");
    let SocketAddr::V6(found) = found[0] else {
        panic!("{found:?}");
    };
    assert_eq!(found.port(), 7100);
    assert_ne!(found.scope_id(), 0);
    let numeric = resolve(&format!("[fe80::1%{}]:7100", found.scope_id()));
    assert_eq!(numeric.expect("as above"), [SocketAddr::V6(found)]);
}

#[test]
fn the_address_that_worked_is_tried_first() {
    let addresses = ["10.0.0.1:7100", "10.0.0.2:7100", "10.0.0.3:7100"];
    let addresses = addresses.map(|address| address.parse().expect("an address"));
    let mut name = Name::default();
    assert!(name.addresses().is_err());
    name.end(Ok(addresses.to_vec()));
    assert_eq!(name.addresses().expect("found"), addresses);
    name.worked = Some(addresses[1].ip());
    let [one, two, three] = addresses;
    assert_eq!(name.addresses().expect("found"), [two, one, three]);
    name.end(Err(std::io::ErrorKind::TimedOut.into()));
    assert_eq!(name.addresses().expect("the last good answer").len(), 3);
}

#[test]
fn several_names_are_looked_up_at_once() {
    let found = look_up_all(["localhost:7100", "127.0.0.1:7200", "no host:7300"].into_iter());
    let is_found: Vec<bool> = found.iter().map(|(_, found)| found.is_ok()).collect();
    assert_eq!(is_found, [true, true, false]);
}
