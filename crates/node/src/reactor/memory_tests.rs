//! Tests of the memory behind buffers.

use super::*;

const KIB: usize = 1024;

#[test]
fn the_halves_of_a_huge_page_live_apart() {
    let (first, second) = Memory::new(HUGE_PAGE / 2);
    let mut second = second.unwrap();
    assert_eq!(first.as_ptr().addr() % HUGE_PAGE, 0);
    assert_eq!(first.as_ptr_range().end, second.as_ptr());
    second.fill(7);
    assert!(first.iter().all(|byte| *byte == 0));
    drop(first);
    assert!(second.iter().all(|byte| *byte == 7));
}

#[test]
fn other_sizes_come_alone() {
    for size in [4 * KIB, HUGE_PAGE / 4, HUGE_PAGE, 2 * HUGE_PAGE] {
        let (memory, other) = Memory::new(size);
        assert_eq!((memory.len(), other.is_none()), (size, true));
    }
}

/// On machines with pages of 16 or 64 KiB a buffer's first and last page may hold other things too.
#[test]
fn only_pages_of_a_buffer_alone_are_given_back() {
    let buffer = (3 * 4 * KIB, 128 * KIB);
    assert_eq!(whole_pages(buffer.0, buffer.1, 4 * KIB), 0..128 * KIB);
    assert_eq!(
        whole_pages(buffer.0, buffer.1, 64 * KIB),
        52 * KIB..116 * KIB
    );
    assert!(whole_pages(4 * KIB, 8 * KIB, 64 * KIB).is_empty());
    assert!(whole_pages(60 * KIB, 8 * KIB, 64 * KIB).is_empty());
}
