//! The memory behind one buffer: zeroed, aligned for direct I/O, and returned to the kernel on
//! drop.
//!
//! Large buffers lie in transparent huge pages. A write is then one piece of memory for the kernel
//! and the drive, instead of one for every 4 KiB. If the kernel has no huge page to give, the
//! memory consists of ordinary pages. Read `buffers.rs` next.

use glommio::io::DmaBuffer;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};
use std::ops::{Deref, DerefMut, Range};
use std::rc::Rc;

/// The size of a huge page on x86-64, and on arm64 with pages of 4 KiB.
pub(crate) const HUGE_PAGE: usize = 2 << 20;

/// The bytes of a buffer.
#[derive(Debug)]
pub(crate) struct Memory(Kind);

#[derive(Debug)]
enum Kind {
    Heap(DmaBuffer),
    /// A part of a mapping that only this value refers to.
    Mapped(*mut [u8], Rc<Mapping>),
}

/// It is unmapped whole, because holes would count against the process's limit of mappings.
#[derive(Debug)]
struct Mapping {
    start: *mut u8,
    len: usize,
}

impl Memory {
    /// `size` bytes in ordinary pages.
    pub(super) fn new(size: usize) -> Memory {
        let mut memory = Memory(Kind::Heap(glommio::allocate_dma_buffer_global(size)));
        // No byte stays uninitialized, and the pages are faulted in.
        memory.fill(0);
        memory
    }

    /// As many buffers of `size` bytes, a power of two, as fill a huge page; at least one.
    pub(crate) fn in_huge_pages(size: usize) -> Vec<Memory> {
        assert!(size.is_power_of_two(), "the parts must fill the mapping");
        let len = size.max(HUGE_PAGE);
        let Some(start) = map(len) else {
            return vec![Memory::new(size)];
        };
        let mapping = Rc::new(Mapping { start, len });
        let bytes = |at| std::ptr::slice_from_raw_parts_mut(start.wrapping_add(at), size);
        let part = |at| Memory(Kind::Mapped(bytes(at), Rc::clone(&mapping)));
        let mut parts = Vec::from_iter((0..len).step_by(size).map(part));
        // Faults the pages in.
        parts[0].fill(0);
        parts
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: each part keeps the mapping alive, so none is left.
        let result = unsafe { munmap(self.start.cast(), self.len) };
        debug_assert_eq!(result, Ok(()), "pages of our own can be given back");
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
            Kind::Mapped(bytes, _) => unsafe { &**bytes },
        }
    }
}

impl DerefMut for Memory {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Kind::Heap(buffer) => buffer.as_bytes_mut(),
            // SAFETY: as in `deref`, and `self` is borrowed exclusively.
            Kind::Mapped(bytes, _) => unsafe { &mut **bytes },
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        if let Kind::Mapped(_, mapping) = &self.0 {
            if Rc::strong_count(mapping) == 1 {
                return;
            }
            // Otherwise khugepaged would fill the hole again, beyond the node's budget.
            // SAFETY: the range is mapped, and this advice changes no byte.
            let _ = unsafe { madvise(mapping.start.cast(), mapping.len, Advice::LinuxNoHugepage) };
        }
        let whole = whole_pages(self.as_ptr().addr(), self.len(), rustix::param::page_size());
        if whole.is_empty() {
            return;
        }
        let (start, len) = (self[whole.clone()].as_mut_ptr().cast(), whole.len());
        // SAFETY: the range consists of whole pages that belong only to this value, and nothing
        // reads them again. The heap's allocator may keep the addresses, but not the pages.
        let result = unsafe { madvise(start, len, Advice::LinuxDontNeed) };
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
