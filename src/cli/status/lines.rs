//! Turns the problems of a cluster into lines.
//!
//! A problem that several logs share takes one line, as does a warning that several nodes share.

use millrace::status::cluster::Cluster;
use millrace::status::problems::Problem;
use millrace::status_json::Subject;
use std::collections::BTreeMap;

/// Most logs or nodes listed by name in one line. Beyond that they are only counted.
const NAMED: usize = 8;
/// Most lines of problems, and of warnings.
const LINES: usize = 24;

/// A text, and the logs or nodes that share it.
struct Line {
    text: String,
    noun: &'static str,
    names: Vec<String>,
}

/// The lines, in the order in which their problems were found.
pub(super) fn lines(cluster: &Cluster, problems: &[Problem]) -> Vec<String> {
    let log_noun = if cluster.is_set { "shard" } else { "log" };
    let (mut lines, mut places) = (Vec::<Line>::new(), BTreeMap::new());
    for problem in problems {
        let report = problem.report();
        let (noun, names) = match (problem, report.subject) {
            (Problem::NodeWarns { node, .. }, _) => ("node", vec![node.to_string()]),
            (_, Subject::Log { origin, shard }) => (log_noun, vec![cluster.name((origin, shard))]),
            _ => ("", Vec::new()),
        };
        let text = report.to_string();
        let place = *places.entry(text.clone()).or_insert(lines.len());
        match lines.get_mut(place) {
            Some(line) if !names.is_empty() => line.names.extend(names),
            _ => lines.push(Line { text, noun, names }),
        }
    }
    // The first lines name the causes.
    let more = lines.drain(lines.len().min(LINES)..).count();
    let more = (more > 0).then(|| format!("and {more} more; see `millrace status --detail`"));
    lines.into_iter().map(Line::into_text).chain(more).collect()
}

impl Line {
    fn into_text(self) -> String {
        let Line {
            text,
            noun,
            mut names,
        } = self;
        // The name of a log without a stream stands in brackets, and matters only by itself.
        if !names.iter().all(|it| it.starts_with('(')) {
            names.retain(|it| !it.starts_with('('));
        }
        names.dedup();
        match names.len() {
            0 => text,
            1 => format!("{noun} {}: {text}", names[0]),
            2..=NAMED => format!("{noun}s {}: {text}", names.join(", ")),
            count => {
                let first = names[..NAMED].join(", ");
                format!("{noun}s {first} and {} more: {text}", count - NAMED)
            }
        }
    }
}
