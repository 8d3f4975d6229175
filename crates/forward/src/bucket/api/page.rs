//! One page of a query: the records that fit one response, in the format that the client asked for.

use crate::bucket::records::Found;
use crate::rules::http::{Head, Header, RECORDS_MOST, write_page};
use crate::rules::multi;
use millrace_wire::limits::{BUCKET_PAGE_BYTES, BUCKET_PAGE_HEADER_BYTES};

/// The format of a page. The route decides it.
pub(super) enum Format {
    /// The address names the entry.
    OneEntry(String),
    /// The headers name the entries.
    Entries,
}

/// Records in ascending order of time.
pub(super) struct Page {
    heads: Heads,
    values: Vec<u8>,
    records: usize,
}

enum Heads {
    /// With the bytes of their headers.
    OneEntry(Vec<Head>, usize),
    Entries(multi::Page),
}

impl Page {
    pub(super) fn new(format: &Format) -> Page {
        Page {
            heads: match format {
                Format::OneEntry(_) => Heads::OneEntry(Vec::new(), 0),
                Format::Entries => Heads::Entries(multi::Page::default()),
            },
            values: Vec::new(),
            records: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Adds a record unless the page is full. The first record always fits.
    pub(super) fn push(&mut self, entry: &str, time: u64, found: &Found) -> bool {
        let bytes = self.values.len() + found.value.len();
        if self.records == RECORDS_MOST || bytes > BUCKET_PAGE_BYTES && !self.is_empty() {
            return false;
        }
        let length = found.value.len() as u64;
        match &mut self.heads {
            Heads::OneEntry(heads, bytes) => {
                let labels = found.labels.iter();
                let labels = labels.map(|(name, value)| (&name[..], &value[..]));
                let head = Head::to_read(time, length, labels);
                let (name, text) = head.to_batch();
                *bytes += name.len() + text.len() + 4;
                if *bytes > BUCKET_PAGE_HEADER_BYTES && !heads.is_empty() {
                    return false;
                }
                heads.push(head);
            }
            Heads::Entries(page) => {
                if !page.push(entry, time, length, &found.labels, BUCKET_PAGE_HEADER_BYTES) {
                    return false;
                }
            }
        }
        self.values.extend_from_slice(&found.value);
        self.records += 1;
        true
    }

    /// The headers and the body. `last` marks the query's final page.
    pub(super) fn finish(self, last: bool) -> (Vec<Header>, Vec<u8>) {
        let headers = match self.heads {
            Heads::OneEntry(heads, _) => write_page(&heads, last),
            Heads::Entries(page) => page.finish(self.values.len(), last),
        };
        (headers, self.values)
    }
}
