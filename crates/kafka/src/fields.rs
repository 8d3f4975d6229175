//! Reads and writes the numbers and strings of Kafka's formats.
//!
//! Fixed numbers are big-endian. A varint has seven bits a byte, the lowest first. A signed one is
//! zigzag: 0, -1, 1, -2 are written as 0, 1, 2, 3. Every read returns `None` at the end of input.

use crate::limits::ITEMS;

/// The bytes that are not read yet.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    #[inline]
    pub fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub fn i16(&mut self) -> Option<i16> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Option<i32> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }

    #[inline(always)]
    pub fn unsigned(&mut self) -> Option<u64> {
        let (mut number, mut shift) = (0, 0);
        while shift < u64::BITS {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
        None
    }

    #[inline(always)]
    pub fn signed(&mut self) -> Option<i64> {
        let zigzag = self.unsigned()?;
        Some((zigzag >> 1 ^ (zigzag & 1).wrapping_neg()).cast_signed())
    }

    /// So many bytes. A length of -1 stands for null.
    #[inline(always)]
    pub fn nullable(&mut self, len: i64) -> Option<Option<&'a [u8]>> {
        match len {
            -1 => Some(None),
            _ => self.take(len.try_into().ok()?).map(Some),
        }
    }

    /// Bytes after their length as a signed varint, as in a record.
    #[inline(always)]
    pub fn field(&mut self) -> Option<Option<&'a [u8]>> {
        let len = self.signed()?;
        self.nullable(len)
    }

    /// Such a field that must be UTF-8.
    pub fn text(&mut self) -> Option<String> {
        str::from_utf8(self.field()??).ok().map(str::to_owned)
    }
}

/// Reads a request. A flexible version has varints for lengths, and tagged fields.
pub struct Parser<'a> {
    pub from: Reader<'a>,
    is_flexible: bool,
    items: usize,
}

impl<'a> Parser<'a> {
    pub fn new(bytes: &'a [u8], is_flexible: bool) -> Parser<'a> {
        Parser {
            from: Reader(bytes),
            is_flexible,
            items: 0,
        }
    }

    /// The elements of all arrays so far.
    pub fn items(&self) -> usize {
        self.items
    }

    pub fn long_length(&mut self) -> Option<i64> {
        if self.is_flexible {
            return Some(i64::try_from(self.from.unsigned()?).ok()? - 1);
        }
        self.from.i32().map(i64::from)
    }

    pub fn string(&mut self) -> Option<Option<&'a [u8]>> {
        let len = if self.is_flexible {
            self.long_length().filter(|len| *len <= i16::MAX.into())?
        } else {
            self.from.i16()?.into()
        };
        self.from.nullable(len)
    }

    /// The length of an array. None once all arrays together have more than [`ITEMS`].
    pub fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.long_length()?).ok()?;
        self.items = self.items.checked_add(count).filter(|it| *it <= ITEMS)?;
        Some(count)
    }

    pub fn skip_tags(&mut self) -> Option<()> {
        if self.is_flexible {
            for _ in 0..self.from.unsigned()? {
                let (_tag, len) = (self.from.unsigned()?, self.from.unsigned()?);
                self.from.take(len.try_into().ok()?)?;
            }
        }
        Some(())
    }
}

#[inline(always)]
pub fn put_unsigned(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline(always)]
fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63).cast_unsigned()
}

#[inline(always)]
pub fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_unsigned(out, zigzag(number));
}

/// How many bytes [`put_signed`] writes.
#[inline(always)]
pub fn signed_len(number: i64) -> usize {
    (zigzag(number) | 1).ilog2() as usize / 7 + 1
}

/// Writes what [`Reader::field`] reads.
#[inline(always)]
pub fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_signed(out, field.map_or(-1, |it| it.len() as i64));
    out.extend_from_slice(field.unwrap_or_default());
}

/// How many bytes [`put_field`] writes.
#[inline(always)]
pub fn field_len(field: Option<&[u8]>) -> usize {
    field.map_or(1, |it| signed_len(it.len() as i64) + it.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_numbers_come_back_and_have_the_announced_length() {
        let edges = (0..63).flat_map(|bit| [(1 << bit) - 1, 1 << bit, -(1 << bit), !(1 << bit)]);
        for number in edges.chain([i64::MIN, i64::MAX]) {
            let mut out = Vec::new();
            put_signed(&mut out, number);
            assert_eq!(out.len(), signed_len(number), "{number}");
            assert_eq!(Reader(&out).signed(), Some(number));
            assert_eq!(Reader(&out[..out.len() - 1]).signed(), None);
        }
    }
}
