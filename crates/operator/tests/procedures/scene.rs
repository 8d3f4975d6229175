//! The status documents that a row edits. Node 2 of cluster 1 is `12`, at the address `n12:1`.

use millrace_operator::{Order, Outcome, Reply};
use millrace_wire::capability::Capabilities;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// It has two shards, with 103 and 100 records.
const TEMPLATE: &str = include_str!("../../../../tests/data/status/6f7f514-secondary.json");

#[derive(Clone)]
pub struct Scene {
    /// The nodes that answer.
    pub nodes: BTreeMap<u32, Value>,
    /// The nodes that refuse the operator's token.
    pub refusing: Vec<u32>,
    /// When a slow node first answers a poll.
    pub slow: BTreeMap<u32, Duration>,
    /// What a node does with an order. By default it accepts it, and nothing follows.
    pub react: fn(&mut Scene, u32, &Order) -> Outcome,
}

pub fn address(at: u32) -> String {
    format!("n{at}:1")
}

pub fn addresses(all: &[u32]) -> Vec<String> {
    all.iter().copied().map(address).collect()
}

pub fn member(at: u32, id: u32) -> Value {
    json!({ "node": id, "address": address(at), "connected": true, "disk": at.to_string(),
        "replaced": 0 })
}

pub fn roster(from: &[u32], to: &[u32]) -> Value {
    let step = if from == to { "stable" } else { "copying" };
    json!({ "epoch": 1, "step": step, "from": from, "to": to, "preferred": to[0],
        "waits_for": "", "bytes_left": 0 })
}

/// Sets the value at a path such as `shards.0.role`. `*` is every element.
fn put(into: &mut Value, path: &str, value: &Value) {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    match (key, key.parse::<usize>()) {
        ("", _) => *into = value.clone(),
        ("*", _) => {
            for element in into.as_array_mut().unwrap() {
                put(element, rest, value);
            }
        }
        (_, Ok(index)) => put(&mut into[index], rest, value),
        _ => put(&mut into[key], rest, value),
    }
}

impl Scene {
    /// A sound cluster with every shard on every node. Node 1 leads.
    pub fn of(size: u32) -> Scene {
        let mut scene = Scene {
            nodes: BTreeMap::new(),
            refusing: Vec::new(),
            slow: BTreeMap::new(),
            react: |_, _, _| Ok(Reply::Done),
        };
        scene.site(1, size).set(11, "shards.*.role", "leader");
        scene
    }

    pub fn site(&mut self, cluster: u32, size: u32) -> &mut Scene {
        let ids = Vec::from_iter(1..=size);
        let members = Vec::from_iter(ids.iter().map(|id| member(10 * cluster + id, *id)));
        for id in 1..=size {
            let at = 10 * cluster + id;
            self.blank(at, id)
                .set(at, "members", members.clone())
                .set(at, "resize.cluster_number", "c")
                .set(at, "resize.waiting_disk", ())
                .set(at, "resize.version", 1)
                .set(at, "resize.copies", size)
                .set(at, "shards.*.roster", roster(&ids, &ids))
                .set(at, "shards.*.whole_history", true)
                .set(at, "shards.*.open", true)
                .set(at, "shards.*.high_watermark", 6)
                .set(at, "shards.*.log_end", 6);
        }
        self
    }

    /// Starts an empty node with this id, which waits to join.
    pub fn blank(&mut self, at: u32, id: u32) -> &mut Scene {
        self.nodes
            .insert(at, serde_json::from_str(TEMPLATE).unwrap());
        self.set(at, "node", id)
            .set(at, "cluster", at / 10)
            .set(at, "members", vec![member(at, id)])
            .set(at, "resize.cluster_number", ())
            .set(at, "resize.disk", at.to_string())
            .set(at, "resize.waiting_disk", at.to_string())
            .set(at, "resize.address", address(at))
            .set(at, "resize.has_secret", true)
            .set(at, "capabilities", Capabilities::HERE.names())
            .set(at, "finalized", Capabilities::HERE.names())
            .set(at, "star", ())
            .set(at, "feeds", json!([]))
            .set(at, "shards.*.star", ())
            .set(at, "shards.*.role", "follower")
            .set(at, "shards.*.high_watermark", 0)
            .set(at, "shards.*.log_end", 0)
    }

    /// Edits the node `at`, or all nodes of the cluster with that id.
    pub fn set(&mut self, at: u32, path: &str, value: impl Into<Value>) -> &mut Scene {
        let value = value.into();
        for (key, status) in &mut self.nodes {
            if at == *key || at == key / 10 {
                put(status, path, &value);
            }
        }
        self
    }

    /// The node runs, but the command cannot reach it.
    pub fn hide(&mut self, at: u32) -> &mut Scene {
        self.nodes.remove(&at).expect("it runs");
        self
    }

    pub fn kill(&mut self, at: u32) -> &mut Scene {
        for status in self.nodes.values_mut() {
            let members = status["members"].as_array_mut().unwrap().iter_mut();
            for member in members.filter(|it| it["address"] == address(at)) {
                member["connected"] = false.into();
            }
        }
        self.hide(at)
    }

    pub fn refuse(&mut self, at: u32) -> &mut Scene {
        self.refusing.push(at);
        self.hide(at)
    }

    pub fn delay(&mut self, at: u32, ms: u64) -> &mut Scene {
        self.slow.insert(at, Duration::from_millis(ms));
        self
    }

    pub fn on_order(&mut self, react: fn(&mut Scene, u32, &Order) -> Outcome) -> &mut Scene {
        self.react = react;
        self
    }
}
