//! Boot ids that can and cannot be read, and the version numbers of distributions.

use super::*;

#[test]
fn an_unreadable_boot_id_is_never_the_last_one() {
    let text = "0f1e2d3c-4b5a-4978-8695-a4b3c2d1e0ff\n";
    let id = read_boot_id(text).expect("a boot id");
    assert_eq!((id[0], id[8], id[15]), (0x0f, 0x86, 0xff));
    for unreadable in ["", "\n", "0f1e2d3c", "0f1e2d3c-4b5a-4978-8695-a4b3c2d1e0fg"] {
        assert_eq!(read_boot_id(unreadable), None, "{unreadable:?}");
    }
    let (one, other) = (new_boot_id(), new_boot_id());
    assert_ne!(one, other);
    // This bit must be 0, because a checkpoint stores its `volatile` flag there.
    assert!([one, other].iter().all(|id| id[8] & 0x40 == 0));
}

#[test]
fn kernels_that_stall_writes_are_known_by_the_version_of_their_authors() {
    let is_told =
        |release, build, signature| upstream(release, build, signature).is_some_and(stalls_writes);
    for (release, build, signature, told) in [
        ("5.15.2-arch1-1", "#1 SMP PREEMPT", "", true),
        ("5.15.3-arch1-1", "#1 SMP PREEMPT", "", false),
        ("5.14.18", "#1 SMP", "", true),
        ("5.14.19", "#1 SMP", "", false),
        ("5.10.46", "#1 SMP", "", false),
        ("6.18.5", "#1 SMP", "", false),
        (
            "5.14.0-4-amd64",
            "#1 SMP Debian 5.14.16-1 (2021-11-03)",
            "",
            true,
        ),
        (
            "5.15.0-3-amd64",
            "#1 SMP Debian 5.15.15-2 (2022-01-30)",
            "",
            false,
        ),
        (
            "5.15.0-30-generic",
            "#31-Ubuntu SMP",
            "Ubuntu 5.15.0-30.31-generic 5.15.35\n",
            false,
        ),
        // Red Hat's kernel has the fix, but its version string does not show that.
        ("5.14.0-362.8.1.el9_3.x86_64", "#1 SMP", "", false),
    ] {
        assert_eq!(is_told(release, build, signature), told, "{release}");
    }
}

#[test]
fn the_lowest_limit_of_a_cgroup_and_those_above_it_counts() {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in [
        ("a/b/memory.max", "max\n"),
        ("a/memory.max", "3000\n"),
        ("c/memory.high", "2000\n"),
        ("memory/d/memory.limit_in_bytes", "1000\n"),
    ] {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let limit = |groups| cgroup_limit(groups, root.path());
    assert_eq!(limit("0::/a/b\n"), Some(3000));
    assert_eq!(limit("0::/c\n"), Some(2000));
    assert_eq!(limit("5:cpu:/a\n4:memory:/d\n"), Some(1000));
    assert_eq!(limit("0::/\n"), None);
}
