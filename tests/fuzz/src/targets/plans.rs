//! The files of `star apply` and `resize`.

use millrace::init::JoinToken;
use millrace::plans::{cluster, star};

/// A file is a sound plan or join token, or is refused with a fix.
pub fn play(bytes: &[u8]) {
    match JoinToken::parse(bytes) {
        Ok(Some(token)) => assert_eq!(JoinToken::parse(token.word().as_bytes()), Ok(Some(token))),
        Ok(None) => {}
        Err(why) => assert!(why.contains("; fix: "), "{why}"),
    }
    match cluster::parse(bytes) {
        Ok(wanted) => {
            assert!((1..=wanted.nodes.len()).contains(&wanted.copies()));
            assert!(wanted.nodes.is_sorted_by(|one, next| one.id < next.id));
        }
        Err(why) => assert!(why.contains("; fix: "), "{why}"),
    }
    match star::parse(bytes) {
        Ok(plan) => assert!(plan.centre().is_ok()),
        Err(why) => assert!(why.contains("; fix: "), "{why}"),
    }
}
