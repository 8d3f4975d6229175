//! What the gateway gets from HTTP clients: a query, and a body in each format, packed or not.

use millrace::client::NewRecord;
use millrace::client::consuming::Saved;
use millrace::gateway::HttpError;
use millrace::gateway::body::{Collector, Format, Records, position};
use millrace::gateway::media::format_of;
use millrace::gateway::query::Query;
use millrace::gateway::token::Token;
use millrace::gateway::{Proxy, streams};
use millrace::wire::catalog::{PoolLeaders, Table};
use millrace::wire::cursors::Change;
use millrace::wire::streams::Tag;

const BATCH_BYTES: usize = 1024;

/// The input is a body, and its first line a query. It is also a stored cursor, tag or table.
pub fn play(bytes: &[u8]) {
    let line = bytes
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    match Query::parse(&String::from_utf8_lossy(line), &["key", "label", "count"]) {
        Ok(query) => query
            .number("count", 9)
            .map_or_else(names_a_fix, |it| assert!(it < Some(10))),
        Err(refusal) => names_a_fix(refusal),
    }
    let first_line = String::from_utf8_lossy(line);
    let time = Query::parse(&format!("key={first_line}"), &["key"]);
    let time = time.and_then(|query| query.time_us("key", 0));
    time.map_or_else(names_a_fix, drop);
    format_of(&first_line).map_or_else(names_a_fix, drop);
    position(bytes).map_or_else(names_a_fix, drop);
    let unpack = |piece: usize| {
        let mut collector = Collector::new(true);
        bytes.chunks(piece).try_for_each(|it| collector.push(it))?;
        collector.finish()
    };
    let unpacked = unpack(7);
    assert!(unpacked.as_ref().ok() == unpack(4096).as_ref().ok());
    unpacked.map_or_else(names_a_fix, |body| {
        records(&body[..body.len().min(1 << 16)])
    });
    records(bytes);
    assert!(Change::decode(bytes).is_none_or(|change| change.encode() == bytes));
    assert!(Tag::decode(bytes).is_none_or(|tag| tag.encode() == bytes));
    assert!(Table::decode(bytes).is_none_or(|table| table.encode() == bytes));
    let detailed = Table::default().with_details(bytes);
    assert!(
        detailed.is_none_or(|it| it.entries.is_empty() && it.encode_details().len() <= bytes.len())
    );
    assert!(PoolLeaders::from_payload(bytes).leaders.len() <= bytes.len() / 4);
    streams::settings(bytes).map_or_else(names_a_fix, drop);
    Token::in_body(bytes).map_or_else(names_a_fix, drop);
    assert!(Saved::read(bytes).is_none_or(|it| it.shards() < bytes.len()));
    let named = first_line.parse::<millrace::client::Bookmark>();
    assert!(
        named
            .iter()
            .all(|it| it.shards.len() <= first_line.split(',').count())
    );
    assert!(
        first_line
            .parse::<Proxy>()
            .err()
            .is_none_or(|it| it.contains("fix: "))
    );
}

fn records(body: &[u8]) {
    let template = NewRecord::default().key("key");
    for format in [
        Format::Lines,
        Format::Json,
        Format::Value,
        Format::Documents,
    ] {
        let all = Records::new(body, format, &template, BATCH_BYTES);
        if let Some((lines, _)) = all.clone().skip_short_lines() {
            assert_eq!(all.clone().flatten().count(), lines);
        }
        for record in all {
            record.map_or_else(names_a_fix, |item| {
                let record = item.record();
                assert!(record.encoded_len() < BATCH_BYTES && !record.key.is_empty());
                assert!(format != Format::Lines || !record.value.contains(&b'\n'));
                assert!(format != Format::Value || record.value == body);
            });
        }
    }
}

fn names_a_fix(refusal: HttpError) {
    assert!(matches!(refusal.status, 400 | 413) && refusal.message.contains("; fix: "));
}
