//! The body of a Produce request at the Kafka port, and the batches in it.

use millrace::kafka::produce_request::parse;
use millrace::kafka::records::{Native, Target, Translator, seal};

const VERSIONS: [i16; 2] = [3, 9];

/// The input is tried as a request, and as one batch with its length and CRC corrected.
pub fn play(bytes: &[u8]) {
    let mut translator = Translator::default();
    for request in VERSIONS.iter().filter_map(|it| parse(bytes, *it)) {
        let batches = request.topics.iter().flat_map(|it| &it.1);
        batches.for_each(|(_, batch)| round_trip(&mut translator, batch));
    }
    let mut batch = bytes.to_vec();
    seal(&mut batch);
    round_trip(&mut translator, &batch);
}

/// What a consumer gets of an accepted batch is accepted too, and comes back unchanged.
fn round_trip(translator: &mut Translator, batch: &[u8]) {
    let mut fetched = |batch: &[u8], is_compact| {
        let batch_bytes = 16 << 20;
        let ours = translator
            .translate(
                batch,
                9,
                Target {
                    is_compact,
                    batch_bytes,
                    ..Target::PLAIN
                },
            )
            .ok()?;
        let mut theirs = Vec::new();
        Native::unsent(&ours)
            .unwrap()
            .write(0, &mut theirs)
            .unwrap();
        Some(theirs)
    };
    if let Some(once) = fetched(batch, true).filter(|it| it.len() < 1 << 16) {
        assert_eq!(fetched(&once, false), Some(once));
    }
}
