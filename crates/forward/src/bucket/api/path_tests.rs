//! Tests path parsing, with the paths that ReductStore's clients send and with arbitrary text.

use super::*;
use proptest::prelude::*;

fn entry(bucket: &str, name: &str, part: Part) -> Option<Address> {
    let (bucket, name) = (bucket.to_owned(), name.to_owned());
    Some(Address::Entry(Entry { bucket, name }, part))
}

/// Releases before 0.5 forward a single record of the entry `arm/q` like this.
#[test]
fn a_time_makes_the_end_of_a_route_part_of_the_name() {
    for (name, query, expected) in [
        ("arm/q", Some("ts=1"), entry("c", "arm/q", Part::Record)),
        ("a/batch", Some("ts=x"), entry("c", "a/batch", Part::Record)),
        ("a/batch", Some("q=1"), entry("c", "a", Part::Batch)),
        ("arm/q", None, entry("c", "arm", Part::Query)),
    ] {
        let address = Address::read(&format!("/api/v1/b/c/{name}"));
        assert_eq!(address.map(|it| it.with_parameters(query)), expected);
    }
}

#[test]
fn addresses_of_clients_are_read() {
    for (path, expected) in [
        ("alive", Some(Address::Alive)),
        ("info", Some(Address::Info)),
        ("list", Some(Address::List)),
        ("b/central", Some(Address::Bucket("central".to_owned()))),
        ("b/c/cam", entry("c", "cam", Part::Record)),
        ("b/c/r-1/cam/batch", entry("c", "r-1/cam", Part::Batch)),
        ("b/c/r-1%2Fcam/q", entry("c", "r-1/cam", Part::Query)),
        // Directly after the bucket, `batch` and `q` are entry names.
        ("b/c/batch", entry("c", "batch", Part::Record)),
        ("b/c/q", entry("c", "q", Part::Record)),
        ("b/c/batch/q", entry("c", "batch", Part::Query)),
        ("", None),
        ("b", None),
        ("b/", None),
        ("b/c/", None),
        ("b//cam", None),
        ("io/c/q", Some(Address::Entries("c".into(), Action::Query))),
        ("io/c/cam", None),
        ("b/c/%", None),
        ("b/c/%f", None),
        ("b/c/%ff", None),
    ] {
        assert_eq!(
            Address::read(&format!("/api/v1/{path}")),
            expected,
            "{path}"
        );
    }
    assert_eq!(Address::read("/api/v2/alive"), None);
}

#[test]
fn numbers_behind_the_address_are_whole_numbers() {
    let read = |query| number(query, "ts");
    assert_eq!(read(None), Ok(None));
    assert_eq!(read(Some("q=1&x&ts=7")), Ok(Some(7)));
    for text in [
        "ts=",
        "ts=+7",
        "ts=-1",
        "ts=99999999999999999999",
        "ts=7%20",
    ] {
        assert_eq!(read(Some(text)).expect_err(text).status, 422);
    }
}

proptest! {
    #[test]
    fn any_path_is_read_or_refused(path in "(/api/v1/)?(b/)?[a-c/%0-9\u{e9}. ]{0,12}(/batch|/q)?") {
        let _ = Address::read(&path);
        let _ = number(Some(&path), "ts");
    }

    /// The result does not depend on which characters a client percent-encodes.
    #[test]
    fn every_entry_has_an_address(
        name in "[a-z_-]{1,3}(/[A-Z0-9]{1,3}){0,2}",
        encoded in prop::collection::vec(any::<bool>(), 12),
    ) {
        let letters = name.chars().zip(encoded).map(|(letter, encoded)| {
            if encoded {
                format!("%{:02x}", u32::from(letter))
            } else {
                letter.to_string()
            }
        });
        let path = format!("/api/v1/b/c/{}", letters.collect::<String>());
        for (end, part) in [("", Part::Record), ("/batch", Part::Batch), ("/q", Part::Query)] {
            let read = Address::read(&format!("{path}{end}"));
            prop_assert_eq!(read, entry("c", &name, part));
        }
    }
}
