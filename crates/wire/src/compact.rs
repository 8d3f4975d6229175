//! The head of a record in a compact batch: lengths and a time step, as variable-length numbers.
//!
//! ```text
//! number  value_len * 2, plus 1 if the record has a key or labels
//! number  time step, zigzag: 0, -1, 1, -2, ... are written as 0, 1, 2, 3, ...
//! number  key_len       only with a key or labels
//! number  label_count   only with a key or labels
//! ```
//!
//! A number is unsigned LEB128 in its shortest form: seven bits a byte, lowest first, and bit 7 set
//! in all bytes but the last. The step is the record's time minus the previous record's, modulo
//! 2^64. Key, labels and value follow the head as in `record.rs`, which is the only caller.

/// The fields before a record's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) value_len: u32,
    /// Microseconds since the previous record, modulo 2^64.
    pub(super) step_us: u64,
    pub(super) key_len: u16,
    pub(super) label_count: u16,
}

impl Head {
    /// Appends the head. For a value that fits a batch it takes at most 4 + 10 + 3 + 3 bytes, so it
    /// is never longer than the fixed header.
    #[inline]
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let has_more = self.key_len > 0 || self.label_count > 0;
        let step = self.step_us.cast_signed();
        put_number(u64::from(self.value_len) << 1 | u64::from(has_more), out);
        put_number((step << 1 ^ step >> 63).cast_unsigned(), out);
        if has_more {
            put_number(self.key_len.into(), out);
            put_number(self.label_count.into(), out);
        }
    }

    /// Takes a head off the front of `from`. Accepts only bytes that [`Head::put`] writes.
    #[inline]
    pub(super) fn take(from: &mut &[u8]) -> Option<Head> {
        let (first, zigzag) = (take_number(from)?, take_number(from)?);
        let mut head = Head {
            value_len: (first >> 1).try_into().ok()?,
            step_us: zigzag >> 1 ^ (zigzag & 1).wrapping_neg(),
            key_len: 0,
            label_count: 0,
        };
        if first & 1 == 0 {
            return Some(head);
        }
        head.key_len = take_number(from)?.try_into().ok()?;
        head.label_count = take_number(from)?.try_into().ok()?;
        (head.key_len > 0 || head.label_count > 0).then_some(head)
    }
}

#[inline]
fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
fn take_number(from: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *from.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            let is_padded = byte == 0 && shift > 0;
            let overflows = shift == 63 && byte > 1;
            return (!is_padded && !overflows).then_some(number);
        }
    }
    None
}

#[cfg(test)]
#[path = "compact_tests.rs"]
mod tests;
