//! Receives the body of a request, within the memory that all bodies share.

use super::body::{self, Collector};
use super::{Clients, Gateway, HttpError};
use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE, EXPECT, TRANSFER_ENCODING};
use axum::http::{HeaderMap, HeaderName};
use flate2::bufread::MultiGzDecoder;
use futures_lite::StreamExt;
use futures_lite::future::poll_once;
use millrace_http::listen::Activity;
use millrace_http::room;
use millrace_wire::limits::{GATEWAY_BODY_BYTES, GATEWAY_SMALL_BYTES};
use std::io::Read;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

/// How long a body may wait for memory, and then how long it may take to arrive.
const UPLOAD: Duration = Duration::from_secs(120);
/// How far a body may lag behind that pace while others wait for its memory.
const LAG: Duration = Duration::from_secs(2);
/// About half of what a connection receives at once.
const FULL_PIECE_BYTES: usize = 32 << 10;
/// How long a refused body may be silent, and how long one above the limit is read.
const DISCARD: Duration = Duration::from_secs(10);
/// How long a refused body within the limit is read: as long as an accepted one may take in all.
const DISCARD_MOST: Duration = UPLOAD.saturating_mul(2);

/// The body of a request, not read yet.
pub(super) struct Upload {
    stream: BodyDataStream,
    /// Whether it is packed with gzip, or why it cannot be read.
    is_gzip: Result<bool, HttpError>,
    /// The client sends nothing until the body is read.
    waits: bool,
    pub(super) content_type: String,
    pub(super) activity: Activity,
}

/// A whole body, unpacked.
pub(super) struct Received {
    pub(super) bytes: Vec<u8>,
    _memory: Option<OwnedSemaphorePermit>,
}

/// The names in a header that lists codings, in lower case.
fn codings(headers: &HeaderMap, name: HeaderName) -> Vec<String> {
    let values = headers.get_all(name).iter();
    let names = values.flat_map(|it| it.to_str().unwrap_or("?").split(','));
    let names = names.map(|name| name.trim().to_ascii_lowercase());
    names
        .filter(|it| !["", "identity", "chunked"].contains(&&**it))
        .collect()
}

fn is_gzip(headers: &HeaderMap, content_type: &str) -> Result<bool, HttpError> {
    if content_type.starts_with("multipart/form-data") {
        let text = "the body is a multipart form; fix: use `curl --data-binary @FILE`";
        return Err(HttpError::bad(text));
    }
    let mut all = codings(headers, CONTENT_ENCODING);
    all.extend(codings(headers, TRANSFER_ENCODING));
    match &all[..] {
        [] => Ok(false),
        [only] if only == "gzip" || only == "x-gzip" => Ok(true),
        _ => {
            let text = "this Content-Encoding is not supported; fix: use gzip, or none";
            Err(HttpError::new(415, "unsupported_encoding", text))
        }
    }
}

impl Upload {
    pub(super) fn new(headers: &HeaderMap, body: Body, activity: Activity) -> Upload {
        let content_type = headers.get(CONTENT_TYPE).map(|it| it.as_bytes());
        let content_type = String::from_utf8_lossy(content_type.unwrap_or_default());
        let content_type = content_type.to_ascii_lowercase();
        Upload {
            stream: body.into_data_stream(),
            is_gzip: is_gzip(headers, &content_type),
            waits: headers.contains_key(EXPECT),
            content_type,
            activity,
        }
    }

    /// Refuses what the headers alone rule out.
    pub(super) fn check(&self) -> Result<(), HttpError> {
        self.is_gzip.clone()?;
        if HttpBody::size_hint(&self.stream).lower() > GATEWAY_BODY_BYTES as u64 {
            return Err(body::too_large());
        }
        Ok(())
    }

    /// `shard` is where the body goes, if that is known. It takes no memory until that answers.
    pub(super) async fn receive(
        &mut self,
        gateway: &Gateway,
        clients: &Clients,
        shard: Option<u16>,
    ) -> Result<Received, HttpError> {
        self.check()?;
        let (is_gzip, announced) = (self.is_gzip.clone()?, HttpBody::size_hint(&self.stream));
        // Unpack nothing and reserve nothing for a client that has sent little and may stall.
        let (mut start, mut has_ended) = (Vec::new(), false);
        while !has_ended && start.len() <= GATEWAY_SMALL_BYTES {
            let piece = timeout(UPLOAD, self.next())
                .await
                .map_err(|_| too_slow())??;
            has_ended = piece.is_none();
            start.extend_from_slice(&piece.unwrap_or_default());
        }
        let (announced, most) = (announced.exact(), GATEWAY_BODY_BYTES as u64);
        if is_gzip
            && has_ended
            && let Some(bytes) = unpack_if_small(&start)
        {
            return Ok(Received {
                bytes,
                _memory: None,
            });
        }
        // The length of a compressed body does not tell how much memory it will take.
        let bytes = if is_gzip {
            most
        } else {
            announced.unwrap_or(most)
        };
        let mut memory = None;
        if is_gzip || !has_ended {
            let _hold = self.activity.hold();
            memory = Some(reserve(gateway, clients, shard, bytes).await?);
        }
        let (mut collector, mut received) = (Collector::new(is_gzip), start.len());
        collector.push(&start)?;
        drop(start);
        let began = Instant::now();
        let mut displaced = pin!(gateway.bodies.displaces(bytes));
        while !has_ended {
            let before = received;
            if let Ok(piece) = timeout(LAG / 4, self.next()).await {
                let piece = piece?;
                has_ended = piece.is_none();
                received += piece.as_ref().map_or(0, Bytes::len);
                collector.push(&piece.unwrap_or_default())?;
            }
            let due = UPLOAD.mul_f64(received as f64 / announced.unwrap_or(most).max(1) as f64);
            let gives_way = began.elapsed() > due + LAG && gateway.bodies.is_wanted();
            if !has_ended && (gives_way || began.elapsed() > UPLOAD) {
                return Err(too_slow());
            }
            // A large piece has waited in the socket: the gateway is slow, and not its client.
            let waits_for_client = received - before < FULL_PIECE_BYTES;
            let is_whole = has_ended || announced == Some(received as u64);
            if waits_for_client && !is_whole && poll_once(&mut displaced).await.is_some() {
                let text = "too many bodies arrive slowly; fix: try again, or send smaller ones";
                return Err(HttpError::unavailable(text));
            }
        }
        let bytes = collector.finish()?;
        if let Some(memory) = &mut memory {
            room::shrink(memory, bytes.len());
        }
        Ok(Received {
            bytes,
            _memory: memory,
        })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, HttpError> {
        self.waits = false;
        self.stream.next().await.transpose().map_err(|error| {
            HttpError::bad(format!("the body broke off ({error}); fix: send it again"))
        })
    }

    /// Discards the rest of the body while the response goes out. Otherwise a client that is still
    /// sending would miss the response.
    pub(super) fn discard(mut self) {
        if self.waits || self.stream.is_end_stream() {
            return;
        }
        tokio::spawn(async move {
            let (began, mut bytes) = (Instant::now(), 0);
            let most = |bytes| match bytes {
                ..=GATEWAY_BODY_BYTES => DISCARD_MOST,
                _ => DISCARD,
            };
            while began.elapsed() < most(bytes)
                && let Ok(Some(Ok(piece))) = timeout(DISCARD, self.stream.next()).await
            {
                bytes += piece.len();
            }
        });
    }
}

/// A whole gzip body unpacked, if it is sound and still small.
fn unpack_if_small(packed: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut unpacked = MultiGzDecoder::new(packed).take(GATEWAY_SMALL_BYTES as u64 + 1);
    (unpacked.read_to_end(&mut bytes).ok()? <= GATEWAY_SMALL_BYTES).then_some(bytes)
}

async fn reserve(
    gateway: &Gateway,
    clients: &Clients,
    shard: Option<u16>,
    bytes: u64,
) -> Result<OwnedSemaphorePermit, HttpError> {
    if let Some(shard) = shard {
        clients.shards.until_heard(shard).await?;
    }
    if let Some(memory) = gateway.bodies.try_take(bytes) {
        return Ok(memory);
    }
    let _waiting = clients.shards.wait_for_memory(shard);
    let memory = timeout(UPLOAD, gateway.bodies.take(bytes)).await;
    memory.map_err(|_| HttpError::unavailable("other bodies use all memory; fix: try again"))
}

fn too_slow() -> HttpError {
    let seconds = UPLOAD.as_secs();
    HttpError::unavailable(format!(
        "the body is too slow to arrive within {seconds} s; fix: send smaller ones"
    ))
}
