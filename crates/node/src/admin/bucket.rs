//! The admin routes that control forward tasks and query the bucket's index.
//!
//! | request | answer |
//! |---|---|
//! | `POST /forward/TASK/pause`, `.../resume` | stops a task from sending, or lets it go on |
//! | `POST /forward/TASK/remove` | deletes the queue files of a task that is no longer configured |
//! | `POST /forward/TASK/backfill?from=&to=&entries=` | queues existing records for forwarding |
//! | `GET /forward/TASK/backfill` | the progress of the backfill |
//! | `GET /entry?name=&from=&to=` | where the records of an entry are in the logs |
//!
//! The admin thread passes each request to the bucket and waits (`status/bucket.rs`).

use super::http::{Desk, ONLY_SHOWS, json_page, refuse};
use crate::status::{BucketOrder, BucketWish};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(5);

/// The query parameters of a request.
#[derive(Debug, Deserialize)]
pub(super) struct Range {
    #[serde(default)]
    from: u64,
    #[serde(default = "end_of_time")]
    to: u64,
    /// The name of the entry to look up.
    #[serde(default)]
    name: String,
    /// The request continues from the previous page.
    #[serde(default)]
    goes_on: bool,
    /// Patterns of entries, with commas between them.
    #[serde(default)]
    entries: String,
}

fn end_of_time() -> u64 {
    u64::MAX
}

pub(super) async fn order(
    State(desk): State<Desk>,
    Path((task, action)): Path<(String, String)>,
    Query(range): Query<Range>,
) -> Response {
    let wish = match action.as_str() {
        "pause" | "resume" => {
            let pause = action == "pause";
            BucketWish::Pause { task, pause }
        }
        "remove" => BucketWish::Remove { task },
        "backfill" => BucketWish::Backfill {
            task,
            entries: patterns(&range.entries),
            times: (range.from, range.to),
        },
        _ => {
            let text = "no such order; there are pause, resume, remove and backfill";
            return refuse(StatusCode::NOT_FOUND, text.to_owned());
        }
    };
    if !desk.control {
        return refuse(StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned());
    }
    give(&desk, wish).await
}

pub(super) async fn progress(
    State(desk): State<Desk>,
    Path((task, _)): Path<(String, String)>,
) -> Response {
    give(&desk, BucketWish::Progress { task }).await
}

pub(super) async fn entry(State(desk): State<Desk>, Query(range): Query<Range>) -> Response {
    let wish = BucketWish::Rows {
        entry: range.name,
        times: (range.from, range.to),
        is_first: !range.goes_on,
    };
    give(&desk, wish).await
}

fn patterns(text: &str) -> Vec<String> {
    let patterns = text.split(',').map(str::trim);
    let patterns = patterns.filter(|pattern| !pattern.is_empty());
    patterns.map(str::to_owned).collect()
}

async fn give(desk: &Desk, wish: BucketWish) -> Response {
    let (answer, told) = oneshot::channel();
    if !desk.board.bucket().leave(BucketOrder { wish, answer }) {
        let text = "this node has no bucket; fix: set bucket.name and restart it";
        return refuse(StatusCode::NOT_FOUND, text.to_owned());
    }
    match timeout(PATIENCE, told).await {
        Ok(Ok(Ok(answer))) => json_page(StatusCode::OK, &answer),
        Ok(Ok(Err(why))) => refuse(StatusCode::CONFLICT, why),
        _ => {
            let text = "the bucket does not answer; it may carry the order out later";
            refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
        }
    }
}
