//! Tests of the figures of a window.

use super::*;

#[test]
fn waiting_for_the_disk_is_idle_and_guest_time_counts_once() {
    let stat = "cpu  100 1 20 300 50 2 3 4 70 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n";
    assert_eq!(machine_ticks(stat), Some([350, 480]));
    assert_eq!(machine_ticks("cpu 1 2"), None);
}

#[test]
fn bytes_are_of_one_node_and_cpu_time_is_of_all() {
    let mut window = Window {
        nodes: 3,
        acked: 2_000_000,
        cpu_s: 0.5,
        write_bytes: 660_000_000,
        link_bytes: 420_000_000,
        ..Window::default()
    };
    assert_eq!(window.written_per_byte(100), 1.1);
    assert_eq!(window.sent_per_byte(100), 1.05);
    assert_eq!(window.cpu_s_per_million(), 0.25);
    window.write_bytes = 0;
    assert!(window.text(100).starts_with("- bytes written"));
}
