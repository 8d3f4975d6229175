//! Tests of the memory behind buffers.

use super::*;

const KIB: usize = 1024;

#[test]
fn the_parts_of_a_huge_page_live_apart() {
    for (size, count) in [(64 * KIB, 32), (HUGE_PAGE / 2, 2), (2 * HUGE_PAGE, 1)] {
        let mut parts = Memory::in_huge_pages(size);
        assert_eq!(parts[0].as_ptr().addr() % HUGE_PAGE, 0);
        assert_eq!(parts.len(), count);
        let mut kept = parts.remove(count / 2);
        kept.fill(7);
        assert!(parts.iter().all(|part| **part == vec![0; size]));
        drop(parts);
        assert!(*kept == vec![7; size]);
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
