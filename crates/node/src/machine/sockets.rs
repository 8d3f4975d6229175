//! Compares the kernel's limits on TCP buffers with the credit of a link.
//!
//! A connection carries at most one buffer in each round trip, whatever its credit. The node leaves
//! the sizes to the kernel, which raises them up to the third number of `tcp_wmem` and `tcp_rmem`.
//! Both settings belong to the network namespace, and also apply to IPv6.

use super::value;
use millrace_wire::limits::INITIAL_CREDIT_BYTES;
use std::path::Path;

/// Each setting, and the bytes of buffer that a byte in flight needs. The kernel may keep half of a
/// receive buffer for its bookkeeping.
const SETTINGS: [(&str, u64); 2] = [("tcp_wmem", 1), ("tcp_rmem", 2)];

/// Socket buffers that hold less than a link's credit.
#[derive(Debug)]
pub struct SmallBuffers {
    /// Whether the credit was raised for a long line. The default credit also exceeds the usual
    /// buffers, but within one site they are no limit.
    pub is_warning: bool,
    /// The limit and its fix.
    pub text: String,
}

/// `None` if the buffers can hold `credit_bytes`.
pub fn small_buffers(credit_bytes: u64) -> Option<SmallBuffers> {
    small_buffers_in(Path::new("/proc/sys/net/ipv4"), credit_bytes)
}

fn small_buffers_in(root: &Path, credit_bytes: u64) -> Option<SmallBuffers> {
    let (mut window_bytes, mut fixes) = (credit_bytes, Vec::new());
    for (name, factor) in SETTINGS {
        let text = value(&root.join(name))?;
        let numbers: Vec<u64> = text.split_whitespace().flat_map(str::parse).collect();
        let [least, first, most] = numbers[..] else {
            return None;
        };
        // The kernel refuses a larger number.
        let needed = (credit_bytes * factor).min(i32::MAX as u64);
        if most < needed {
            window_bytes = window_bytes.min(most / factor);
            fixes.push(format!("net.ipv4.{name}='{least} {first} {needed}'"));
        }
    }
    if fixes.is_empty() {
        return None;
    }
    let text = format!(
        "TCP buffers hold {} KiB of a link's credit of {} KiB, which is about {} MB/s at a round \
         trip of 100 ms; fix: at both ends of a long line, run sudo sysctl -w {} | sudo tee -a \
         /etc/sysctl.d/90-millrace.conf",
        window_bytes >> 10,
        credit_bytes >> 10,
        window_bytes / 100_000,
        fixes.join(" ")
    );
    let is_warning = credit_bytes > INITIAL_CREDIT_BYTES;
    Some(SmallBuffers { is_warning, text })
}

#[cfg(test)]
mod tests {
    use super::super::put;
    use super::*;

    #[test]
    fn only_the_settings_below_the_credit_are_named() {
        let root = tempfile::tempdir().unwrap();
        let at_mib = |credit: u64| small_buffers_in(root.path(), credit << 20);
        assert!(at_mib(160).is_none(), "the limits are unknown");
        put(root.path(), "tcp_wmem", "4096\t16384\t4194304");
        put(root.path(), "tcp_rmem", "4096\t131072\t6291456");
        assert!(at_mib(3).is_none());
        let only_one = "sysctl -w net.ipv4.tcp_rmem='4096 131072 8388608'";
        assert!(at_mib(4).unwrap().text.contains(only_one));
        assert!(!at_mib(32).unwrap().is_warning);
        let wan = at_mib(160).unwrap();
        assert!(wan.is_warning && wan.text.contains("hold 3072 KiB"));
        assert!(wan.text.contains("tcp_wmem='4096 16384 167772160'"));
        assert!(at_mib(1024).unwrap().text.contains(" 2147483647'"));
    }
}
