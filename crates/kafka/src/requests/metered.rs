//! Decodes a request with the library, within a number of bytes.
//!
//! The library makes a structure of each element and keeps each tagged field, so one byte can cost
//! a hundred. It reads through [`Meter`], which counts the fields and ends the input at the limit.
//! Strings are copied, so that the request's own bytes can go.

use crate::limits::{FIELD_BYTES, ITEMS};
use bytes::{Buf, Bytes};
use kafka_protocol::protocol::Decodable;
use kafka_protocol::protocol::buf::{ByteBuf, NotEnoughBytesError};
use std::ops::Range;

pub struct Decoded<T> {
    pub request: T,
    pub fields: usize,
    /// The most that it takes, with a handler's copy of its strings.
    pub bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Undecoded {
    Malformed,
    NeedsMore,
}

pub fn decode<T: Decodable>(
    body: &[u8],
    version: i16,
    most_bytes: usize,
) -> Result<Decoded<T>, Undecoded> {
    let mut meter = Meter {
        rest: body,
        fields: 0,
        bytes: 0,
        most_bytes,
    };
    match T::decode(&mut meter, version) {
        _ if meter.is_spent() => Err(Undecoded::NeedsMore),
        Err(_) => Err(Undecoded::Malformed),
        Ok(request) => Ok(Decoded {
            request,
            fields: meter.fields,
            bytes: meter.bytes,
        }),
    }
}

struct Meter<'a> {
    rest: &'a [u8],
    fields: usize,
    bytes: usize,
    most_bytes: usize,
}

impl Meter<'_> {
    fn is_spent(&self) -> bool {
        self.bytes > self.most_bytes
    }
}

impl Buf for Meter<'_> {
    /// The library refuses an array with more elements than this, before it reserves them.
    fn remaining(&self) -> usize {
        match self.is_spent() {
            true => 0,
            false => self.rest.len().min(ITEMS),
        }
    }

    fn chunk(&self) -> &[u8] {
        &self.rest[..self.remaining()]
    }

    fn advance(&mut self, count: usize) {
        self.rest = &self.rest[count..];
        self.fields += 1;
        self.bytes += FIELD_BYTES;
    }
}

impl ByteBuf for Meter<'_> {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        Bytes::copy_from_slice(&self.rest[range])
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        let bytes = self.peek_bytes(0..size);
        self.advance(size);
        bytes
    }

    fn try_get_bytes(&mut self, size: usize) -> Result<Bytes, NotEnoughBytesError> {
        if size > self.rest.len() {
            return Err(NotEnoughBytesError);
        }
        self.bytes += 2 * size;
        match self.is_spent() {
            true => Err(NotEnoughBytesError),
            false => Ok(self.get_bytes(size)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::messages::DeleteGroupsRequest;

    fn empty_names(count: usize, most_bytes: usize) -> Result<usize, Undecoded> {
        let body = [&(count as i32).to_be_bytes()[..], &vec![0; 2 * count]].concat();
        let decoded = decode::<DeleteGroupsRequest>(&body, 0, most_bytes)?;
        Ok(decoded.request.groups_names.len())
    }

    #[test]
    fn decoding_stops_at_the_limit_of_bytes_and_of_items() {
        // The count, and a length and a text for each name.
        let needed = (1 + 2 * 10) * FIELD_BYTES;
        assert_eq!(empty_names(10, needed), Ok(10));
        for less in 0..needed {
            assert_eq!(empty_names(10, less), Err(Undecoded::NeedsMore));
        }
        assert_eq!(empty_names(ITEMS, usize::MAX), Ok(ITEMS));
        let too_many = empty_names(ITEMS + 1, usize::MAX);
        assert_eq!(too_many, Err(Undecoded::Malformed));
    }
}
