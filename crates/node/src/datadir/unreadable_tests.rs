//! Tests of unreadable pages. They either simulate the errors or read unmapped memory of this
//! process, for which the kernel returns EIO. `tests/slow/repair.rs` covers a device that returns
//! EIO.

use super::*;

/// Reads `count` pages, starting at `first`, from a file of `pages` pages in which `bad` are
/// unreadable. Returns the result and the first byte of each page. A readable page contains its
/// page number.
fn read(bad: &[u64], pages: u64, first: u64, count: u64) -> (i32, Vec<u8>) {
    let page = PAGE as u64;
    let mut bytes = vec![0; (count * page) as usize];
    let mut retry = ReadRetry::new(first * page, bytes.len(), pages * page, libc::EIO);
    let mut reads = 0;
    while let Some(span) = retry.next() {
        reads += 1;
        assert!(reads <= 2 * count + 2, "the reads do not end");
        let from = span.position / page;
        let asked = from..from + (span.len as u64).div_ceil(page);
        if asked.clone().any(|page| bad.contains(&page)) {
            retry.ended(-libc::ENODATA);
            continue;
        }
        let there = asked.take_while(|page| *page < pages);
        let mut end = span.start;
        for number in there {
            bytes[end..end + PAGE].fill(number as u8);
            end += PAGE;
        }
        retry.ended((end - span.start) as i32);
    }
    let came_to = retry.finish(&mut bytes);
    (came_to, bytes.chunks(PAGE).map(|page| page[0]).collect())
}

#[test]
fn only_the_bad_pages_are_lost() {
    let whole = 8 * PAGE as i32;
    let (count, found) = read(&[13], 100, 10, 8);
    assert_eq!(
        (count, found),
        (whole, vec![10, 11, 12, ONES, 14, 15, 16, 17])
    );
    let (count, found) = read(&[10, 11, 17], 100, 10, 8);
    let expected = vec![ONES, ONES, 12, 13, 14, 15, 16, ONES];
    assert_eq!((count, found), (whole, expected));
}

/// One bad page does not show whether the device works, so another page is read.
#[test]
fn a_single_page_is_lost_if_another_one_can_be_read() {
    let page = PAGE as i32;
    assert_eq!(read(&[5], 100, 5, 1), (page, vec![ONES]));
    assert_eq!(read(&[0], 100, 0, 1), (page, vec![ONES]));
    assert_eq!(read(&[5, 99], 100, 5, 1), (page, vec![ONES]));
}

/// A disconnected device may return, so its data is not treated as damaged.
#[test]
fn a_device_that_reads_nothing_is_an_error() {
    let all: Vec<u64> = (0..100).collect();
    assert_eq!(read(&all, 100, 5, 8).0, -libc::EIO);
    assert_eq!(read(&[0, 1], 2, 0, 2).0, -libc::EIO);
}

#[test]
fn the_end_of_the_file_is_still_told() {
    let (count, found) = read(&[8], 10, 8, 4);
    assert_eq!(count, 2 * PAGE as i32);
    assert_eq!(found[..2], [ONES, 9]);
}

/// If a retry fails with anything but a media error, the whole read returns that error.
#[test]
fn other_errors_are_not_read_around() {
    let mut retry = ReadRetry::new(0, 4 * PAGE, 100 * PAGE as u64, libc::EIO);
    assert!(retry.next().is_some());
    retry.ended(-libc::EBADF);
    assert_eq!(retry.next(), None);
    assert_eq!(retry.finish(&mut [0; 4 * PAGE]), -libc::EBADF);
}

/// Tests the blocking `read_at` with a real EIO from the kernel.
#[test]
fn a_page_that_is_not_there_reads_as_ones() {
    let len = 4 * PAGE;
    // The first page lies past the end of an empty file. Another thread could fill a mere hole.
    // SAFETY: this maps new memory at an address that the kernel chooses, then replaces its first
    // page. Nothing else refers to that memory.
    let address = unsafe {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        let rights = libc::PROT_READ | libc::PROT_WRITE;
        let address = libc::mmap(std::ptr::null_mut(), len, rights, flags, -1, 0);
        assert_ne!(address, libc::MAP_FAILED);
        let empty = libc::memfd_create(c"empty".as_ptr(), libc::MFD_CLOEXEC);
        let fixed = libc::MAP_SHARED | libc::MAP_FIXED;
        assert_eq!(libc::mmap(address, PAGE, rights, fixed, empty, 0), address);
        assert_eq!(libc::close(empty), 0);
        address as u64
    };
    let memory = File::open("/proc/self/mem").unwrap();
    let mut bytes = vec![1; len];
    read_at(&memory, &mut bytes, address).unwrap();
    assert!(bytes[..PAGE].iter().all(|byte| *byte == ONES));
    assert!(bytes[PAGE..].iter().all(|byte| *byte == 0));
    // SAFETY: the memory above.
    unsafe { libc::munmap(address as *mut libc::c_void, len) };
}

/// Some kernels end a direct read early on btrfs: only 0 is the end of a file.
#[test]
fn a_short_read_goes_on_behind_what_it_read() {
    let len = 8 * PAGE;
    let span = |start: usize| Span {
        position: (PAGE + start) as u64,
        start,
        len: len - start,
    };
    let mut retry = ReadRetry::after_short(PAGE as u64, len, 3 * PAGE + 5);
    assert_eq!(retry.next(), Some(span(3 * PAGE)));
    retry.ended(2 * PAGE as i32);
    assert_eq!(retry.next(), Some(span(5 * PAGE)));
    let mut ends = ReadRetry::after_short(PAGE as u64, len, 5 * PAGE);
    retry.ended(3 * PAGE as i32);
    assert_eq!(retry.next(), None);
    assert_eq!(retry.finish(&mut vec![0; len]), len as i32);
    ends.ended(0);
    assert_eq!(ends.next(), None);
    assert_eq!(ends.finish(&mut vec![0; len]), 5 * PAGE as i32);
}
