//! How the fields of typed bodies are written and read.
//!
//! Fields are little-endian, without gaps. A string or list starts with its length as a u16.
//! Invalid input causes a `BodyError`, never a panic, and a false length allocates no memory. Read
//! `body.rs` for the bodies.

use super::body::{BodyError, Channel, CreditLimits, NodeAddress, PauseReason, ReplicaHistory};
use super::cursors::{ClaimKind, Marking, Operation, Position};
use crate::body::SecretStep;
use crate::limits::{EPOCH_MAX, POSITION_MAX};
use crate::membership::list::ListedDisk;
use crate::types::{BlockNo, Epoch, NodeId, Offset, OriginId};

/// A field of a typed body.
pub(super) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(from: &mut &[u8]) -> Result<Self, BodyError>;
}

/// Encodes structs as their fields, in the listed order.
macro_rules! struct_fields {
    ($($ty:ident { $($field:ident),* })*) => {$(
        impl Field for $ty {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }
            fn take(from: &mut &[u8]) -> Result<$ty, BodyError> {
                Ok($ty { $($field: Field::take(from)?),* })
            }
        }
    )*};
}
pub(super) use struct_fields;

/// Four magic bytes, the version 1, and a field.
pub(super) fn with_version(magic: [u8; 4], field: &impl Field) -> Vec<u8> {
    let mut out = magic.to_vec();
    out.push(1);
    field.put(&mut out);
    out
}

/// Reads what [`with_version`] wrote. None if the bytes hold anything else.
pub(super) fn versioned<T: Field>(magic: [u8; 4], bytes: &[u8]) -> Option<T> {
    let from = &mut bytes.strip_prefix(&magic)?.strip_prefix(&[1])?;
    T::take(from).ok().filter(|_| from.is_empty())
}

impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(from: &mut &[u8]) -> Result<Box<T>, BodyError> {
        T::take(from).map(Box::new)
    }
}

macro_rules! integer_fields {
    ($($ty:ty),*) => {$(
        impl Field for $ty {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }
            fn take(from: &mut &[u8]) -> Result<$ty, BodyError> {
                let (head, rest) = from.split_first_chunk().ok_or(BodyError)?;
                *from = rest;
                Ok(<$ty>::from_le_bytes(*head))
            }
        }
    )*};
}
integer_fields!(u8, u16, u32, u64);

macro_rules! newtype_fields {
    ($($ty:ident),*) => {$(
        impl Field for $ty {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }
            fn take(from: &mut &[u8]) -> Result<$ty, BodyError> {
                Ok($ty(Field::take(from)?))
            }
        }
    )*};
}
newtype_fields!(NodeId, Offset, OriginId);

macro_rules! bounded_fields {
    ($($ty:ident $most:expr;)*) => {$(
        impl Field for $ty {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }
            fn take(from: &mut &[u8]) -> Result<$ty, BodyError> {
                let number = Field::take(from)?;
                if number > $most { Err(BodyError) } else { Ok($ty(number)) }
            }
        }
    )*};
}
// Nodes do arithmetic on these numbers from peers, so they are bounded. Offsets need no bound: a
// client's offset is only compared, and one outside the log is answered with `OutOfRange`.
bounded_fields! {
    BlockNo POSITION_MAX;
    Epoch EPOCH_MAX;
}

/// Writes the length of a string or list as a u16. The cluster's limits keep every body below
/// `FRAME_BODY`, so a length that does not fit is a bug in this node.
fn put_len(len: usize, out: &mut Vec<u8>) {
    let len = u16::try_from(len).expect("bodies are bounded by FRAME_BODY");
    len.put(out);
}

macro_rules! enum_fields {
    ($($ty:ident { $($name:ident = $number:literal),* })*) => {$(
        impl Field for $ty {
            fn put(&self, out: &mut Vec<u8>) {
                let number: u8 = match self { $($ty::$name => $number,)* };
                number.put(out);
            }
            fn take(from: &mut &[u8]) -> Result<$ty, BodyError> {
                match u8::take(from)? { $($number => Ok($ty::$name),)* _ => Err(BodyError) }
            }
        }
    )*};
}
enum_fields! {
    Channel { Data = 1, Control = 2, Star = 3 }
    PauseReason { SlowDisk = 1, HighLoad = 2, Manual = 3 }
    ReplicaHistory { Whole = 0, Lost = 1, Blank = 2 }
    Operation { Open = 1, Commit = 2, List = 3, Set = 4, Delete = 5 }
    Position { Offset = 0, Start = 1, End = 2 }
    Marking { Keep = 0, Replace = 1 }
    ClaimKind { Attend = 1, Take = 2, Release = 3, Leave = 4 }
    SecretStep { Accept = 1, Use = 2, Retire = 3 }
}

impl Field for CreditLimits {
    fn put(&self, out: &mut Vec<u8>) {
        self.records.put(out);
        self.bytes.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<CreditLimits, BodyError> {
        Ok(CreditLimits {
            records: Field::take(from)?,
            bytes: Field::take(from)?,
        })
    }
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_len(self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }
    fn take(from: &mut &[u8]) -> Result<String, BodyError> {
        let len = usize::from(u16::take(from)?);
        let (head, rest) = from.split_at_checked(len).ok_or(BodyError)?;
        *from = rest;
        Ok(core::str::from_utf8(head)
            .map_err(|_| BodyError)?
            .to_owned())
    }
}

impl Field for NodeAddress {
    fn put(&self, out: &mut Vec<u8>) {
        self.node.put(out);
        self.address.put(out);
        self.cores.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<NodeAddress, BodyError> {
        let (node, address) = (Field::take(from)?, Field::take(from)?);
        Ok(NodeAddress {
            node,
            address,
            cores: Field::take(from)?,
        })
    }
}

impl Field for ListedDisk {
    fn put(&self, out: &mut Vec<u8>) {
        self.node.put(out);
        self.generation.put(out);
        self.disk.put(out);
        self.address.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<ListedDisk, BodyError> {
        Ok(ListedDisk {
            node: Field::take(from)?,
            generation: Field::take(from)?,
            disk: Field::take(from)?,
            address: Field::take(from)?,
        })
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_len(self.len(), out);
        self.iter().for_each(|item| item.put(out));
    }
    fn take(from: &mut &[u8]) -> Result<Vec<T>, BodyError> {
        let len = usize::from(u16::take(from)?);
        // The list grows as items parse, so a false length allocates nothing.
        (0..len).map(|_| T::take(from)).collect()
    }
}

/// A nonce or a proof.
impl Field for [u8; 32] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn take(from: &mut &[u8]) -> Result<[u8; 32], BodyError> {
        let (head, rest) = from.split_first_chunk().ok_or(BodyError)?;
        *from = rest;
        Ok(*head)
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        u8::from(*self).put(out);
    }

    fn take(from: &mut &[u8]) -> Result<bool, BodyError> {
        match u8::take(from)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(BodyError),
        }
    }
}

/// A flag, then the value if the flag is set.
impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(from: &mut &[u8]) -> Result<Option<T>, BodyError> {
        bool::take(from)?.then(|| T::take(from)).transpose()
    }
}
