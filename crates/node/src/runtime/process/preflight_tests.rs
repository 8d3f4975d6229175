//! Tests the check for required io_uring operations, on this kernel and on kernels that lack some.

use super::{OPERATIONS, io_uring, memlock_needed, operations};

/// The running kernel supports all required operations. If an operation is missing, the error names
/// it and gives the fix. A kernel that cannot be probed counts as supporting none.
#[test]
fn an_operation_that_the_kernel_does_not_know_is_named() {
    assert!(io_uring().is_ok(), "{:?}", io_uring());
    for (code, name) in OPERATIONS {
        let said = operations(|asked| asked != code).unwrap_err().to_string();
        for word in ["io_uring", &format!("no {name}"), "fix: use Linux 5.8"] {
            assert!(said.contains(word), "no `{word}` in: {said}");
        }
    }
    let said = operations(|_| false).unwrap_err().to_string();
    let named = |(_, name): &(u8, &str)| said.contains(name);
    assert!(OPERATIONS.iter().all(named), "{said}");
}

/// The usual locked-memory limit of 8 MiB is enough for 30 cores.
#[test]
fn the_need_of_locked_memory_is_counted_in_pages() {
    let needed = |cores, page| memlock_needed(cores, page) >> 10;
    assert_eq!(needed(1, 4096), 512);
    assert_eq!(needed(2, 4096), 560, "536 were measured");
    assert_eq!(needed(20, 4096), 5456);
    assert_eq!([4096, 65_536].map(super::usually_lockable_cores), [30, 8]);
    assert_eq!(needed(1, 65_536), 1152);
}
