//! Forwarding: headers of the HTTP API, filters, and the file of a queue.

use super::input::Input;
use millrace::forward::filter::{Entries, When};
use millrace::forward::http::{
    Answer, Attempt, BYTES_MOST, Batch, CONTENT_TYPE, Head, RECORDS_MOST, TIME_END, read_batch,
    read_lengths,
};
use millrace::forward::multi::Request;
use millrace::forward::ring::{Damaged, Operation, Reference, Ring};
use millrace::forward::select::{Counts, Selection};
use std::collections::BTreeMap;

/// Maximum size of a generated queue file. The input is padded with zeros.
const FILE_BYTES: usize = 16 + 9 * 64;

/// The first byte chooses: headers, labels of a record, a filter, or the file of a queue.
pub fn play(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    match input.u8() % 4 {
        0 => headers(&String::from_utf8_lossy(input.rest())),
        1 => labels(input),
        2 => filter(&String::from_utf8_lossy(input.rest())),
        _ => queue(input),
    }
}

/// Lines of `name: value`, as an HTTP library hands them out.
fn headers(text: &str) {
    let pairs = || text.lines().filter_map(|line| line.split_once(": "));
    let _ = Answer::read(200, pairs(), None);
    let _ = Answer::read(409, pairs(), Some(1));
    if let Ok(head) = Head::from_single(1, pairs()) {
        assert!(head.labels.keys().all(|name| !name.is_empty()));
    }
    if let Ok(request) = Request::read(&pairs().collect::<Vec<_>>()) {
        for (entry, head) in &request.records {
            assert!(*entry < request.entries.len() && head.time < TIME_END);
        }
    }
    let Ok(heads) = read_batch(pairs()) else {
        return;
    };
    let times: Vec<(u64, u64)> = heads.iter().map(|head| (head.time, head.length)).collect();
    assert!(times.is_sorted_by(|one, next| one.0 < next.0));
    assert!(times.iter().all(|(time, _)| *time < TIME_END));
    let (lengths, _) = read_lengths(pairs()).expect("what has sound heads has sound lengths");
    assert_eq!(lengths, times, "both walk the same body");
    for head in heads {
        head.into_labels(Attempt::Write);
    }
}

/// A record of the log with any labels can be sent, and arrives unchanged.
fn labels(mut input: Input<'_>) {
    let (time, length) = (input.u64() % TIME_END, input.u64());
    let mut labels = vec![(CONTENT_TYPE.as_bytes(), input.run())];
    while !input.is_empty() && labels.len() < RECORDS_MOST {
        labels.push((input.run(), input.run()));
    }
    let mut batch = Batch::to("a/q", Attempt::Write, true);
    if batch
        .add(time, length, labels.iter().copied(), BYTES_MOST)
        .is_err()
    {
        return;
    }
    let headers = batch.headers();
    let plain = |byte: u8| matches!(byte, b' ' | b'\t') || byte.is_ascii_graphic();
    assert!(headers.iter().all(|(_, text)| text.bytes().all(plain)));
    let heads = read_batch(headers.iter().map(|(name, text)| (&name[..], &text[..])));
    let read = heads
        .expect("a batch")
        .remove(0)
        .into_labels(Attempt::Write);
    let own = labels
        .iter()
        .map(|(name, value)| (name.to_vec(), value.to_vec()));
    assert_eq!(BTreeMap::from_iter(read), BTreeMap::from_iter(own));
    let shown = Head::to_read(time, length, labels).to_batch().1;
    assert!(shown.bytes().all(plain), "{shown:?}");
}

/// The first line is a pattern for entries, the rest a condition.
fn filter(text: &str) {
    let (pattern, when) = text.split_once('\n').unwrap_or((text, ""));
    match Entries::parse(&[pattern]) {
        Ok(entries) => {
            entries.matches("a/b");
            entries.matches(pattern);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
    if let Ok(selection) = Selection::parse(&format!(r#"{{"when":{when}}}"#)) {
        let mut counts = Counts::default();
        for time in [0, 1, u64::MAX] {
            selection.choose(&mut counts, time, &[("a", "1")]);
        }
    }
    match When::parse(when) {
        Ok(when) => {
            when.holds(&[]);
            when.holds(&[("a", "1"), ("b", "x"), ("a", "")]);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// With a modified queue file, reads stay in bounds and the queue remains usable.
fn queue(mut input: Input<'_>) {
    let capacity = usize::from(input.u8() % 63) + 1;
    let mut file = vec![0; (16 + 9 * (capacity + 1)).min(FILE_BYTES)];
    let known = input.take(file.len());
    file[..known.len()].copy_from_slice(known);
    let header = file[..16].try_into().expect("16 bytes");
    let Ok(mut ring) = Ring::from_header(file.len() as u64, header) else {
        return;
    };
    while !input.is_empty() {
        let read = |at: u64, bytes: &mut [u8]| -> Result<(), Damaged> {
            let at = at as usize;
            bytes.copy_from_slice(&file[at..at + bytes.len()]);
            Ok(())
        };
        let before = ring.totals();
        let reference = Reference {
            operation: Operation::Write,
            time_us: input.u64(),
        };
        match ring.append(&vec![reference; usize::from(input.u8() % 8)], read) {
            Ok(appended) => {
                for (at, bytes) in appended.writes {
                    file[at as usize..][..bytes.len()].copy_from_slice(&bytes);
                }
            }
            Err(_) => assert_eq!(ring.totals(), before, "an error changes nothing"),
        }
        ring.settle(&[before.read + u64::from(input.u8())]);
        assert!(ring.pending() + ring.free() <= ring.capacity());
    }
}
