//! The memory behind one buffer: zeroed, aligned for direct I/O, and returned to the kernel on
//! drop.
//!
//! Buffers of the size of a full block lie in transparent huge pages. The kernel then pins one page
//! for a write instead of 256. If it has no huge page to give, the
//! memory consists of ordinary pages. Read `buffers.rs` next.

use glommio::io::DmaBuffer;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};
use std::ops::{Deref, DerefMut, Range};

/// The size of a huge page on x86-64, and on arm64 with pages of 4 KiB.
const HUGE_PAGE: usize = 2 << 20;

/// The bytes of a buffer.
#[derive(Debug)]
pub(crate) struct Memory(Kind);

#[derive(Debug)]
enum Kind {
    Heap(DmaBuffer),
    /// Whole pages that only this value refers to. They are unmapped on drop.
    Mapped(*mut [u8]),
}

impl Memory {
    /// `size` bytes, a power of two. If they fill half of a huge page, also returns the other half.
    pub(crate) fn new(size: usize) -> (Memory, Option<Memory>) {
        assert!(size.is_power_of_two(), "both halves must fit the mapping");
        let mapped = (2 * size >= HUGE_PAGE).then(|| map(size.max(HUGE_PAGE)));
        let (mut first, second) = match mapped.flatten() {
            Some(start) => {
                let part = |at| std::ptr::slice_from_raw_parts_mut(start.wrapping_add(at), size);
                let part = |at| Memory(Kind::Mapped(part(at)));
                (part(0), (size < HUGE_PAGE).then(|| part(size)))
            }
            None => {
                let buffer = glommio::allocate_dma_buffer_global(size);
                (Memory(Kind::Heap(buffer)), None)
            }
        };
        // No byte stays uninitialized, and the pages are faulted in.
        first.fill(0);
        (first, second)
    }
}

/// Maps `len` bytes at a multiple of `HUGE_PAGE`. `None` if the kernel refuses.
fn map(len: usize) -> Option<*mut u8> {
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the mapping is new, so nothing else refers to it. Both cuts and the advice lie within
    // it and begin at pages. A refusal of the advice only costs speed.
    unsafe {
        let wide = mmap_anonymous(
            std::ptr::null_mut(),
            len + HUGE_PAGE,
            access,
            MapFlags::PRIVATE,
        );
        let wide = wide.ok()?;
        let before = wide.addr().next_multiple_of(HUGE_PAGE) - wide.addr();
        let start = wide.add(before);
        if before > 0 {
            let _ = munmap(wide, before);
        }
        let _ = munmap(start.add(len), HUGE_PAGE - before);
        let _ = madvise(start, len, Advice::LinuxHugepage);
        Some(start.cast())
    }
}

impl Deref for Memory {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Kind::Heap(buffer) => buffer.as_bytes(),
            // SAFETY: the pages are mapped and initialized for as long as `self` lives.
            Kind::Mapped(bytes) => unsafe { &**bytes },
        }
    }
}

impl DerefMut for Memory {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Kind::Heap(buffer) => buffer.as_bytes_mut(),
            // SAFETY: as in `deref`, and `self` is borrowed exclusively.
            Kind::Mapped(bytes) => unsafe { &mut **bytes },
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        let is_mapped = matches!(self.0, Kind::Mapped(_));
        let whole = whole_pages(self.as_ptr().addr(), self.len(), rustix::param::page_size());
        if whole.is_empty() {
            return;
        }
        let (start, len) = (self[whole.clone()].as_mut_ptr().cast(), whole.len());
        // SAFETY: the range consists of whole pages that belong only to this value, and nothing
        // reads them again. The heap's allocator may keep the addresses, but not the pages.
        let result = unsafe {
            if is_mapped {
                munmap(start, len)
            } else {
                madvise(start, len, Advice::LinuxDontNeed)
            }
        };
        debug_assert_eq!(result, Ok(()), "pages of our own can be given back");
    }
}

/// The whole pages within `len` bytes at `address`. A page may be larger than a buffer and shared
/// with other allocations.
fn whole_pages(address: usize, len: usize, page: usize) -> Range<usize> {
    let start = address.next_multiple_of(page) - address;
    let end = ((address + len) / page * page).saturating_sub(address);
    start..end.max(start)
}

#[cfg(test)]
#[path = "memory_tests.rs"]
mod tests;
