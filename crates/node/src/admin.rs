//! The HTTP port of a node for operators: health, status, metrics and orders.
//!
//! The admin server runs on its own thread. It reads the status that the cores publish
//! (`status.rs`) and puts orders (control requests) in their mailboxes. No core ever waits for
//! the server, and the server never touches a record.
//!
//! | request | answer |
//! |---|---|
//! | `GET /` | a page that shows the status and keeps it up to date (`admin/page.rs`) |
//! | `GET /livez` | 200 `ok`; 503 if only a restart helps: a core has hung for a minute |
//! | `GET /readyz` | 200 `ok`, or 503 while the node is not ready, such as starting or lagging |
//! | `GET /healthz` | 200 `ok`, or 503 with all reasons, one a line (`status/problems.rs`) |
//! | `GET /status` | the status as JSON, as `millrace status --json` prints it |
//! | `GET /metrics` | everything that has a number, in OpenMetrics text |
//! | `POST /finalize` | finalizes an upgrade on this node; needs `node.admin_control` |
//! | `POST /finalize/compact-records` | the same |
//! | `POST /links/PEER/pause`, `.../resume` | the result per link; needs `node.admin_control` |
//! | `POST /star/...` | changes the star (`admin/star.rs`); needs `node.admin_control` |
//!
//! `admin/bucket.rs` has the bucket's routes. `admin/caller.rs` refuses orders from web pages.
//! `admin/gate.rs` applies the access rules. Read `admin/http.rs` next.

mod bucket;
mod caller;
pub mod gate;
mod http;
pub mod listen;
mod metrics;
mod page;
mod recover;
mod resize;
pub mod secured;
mod star;

use crate::config::{Config, ConfigError, open_port};
use crate::status::Board;
use caller::Names;
pub use millrace_http::room;
use std::net::TcpListener;
use std::sync::Arc;

/// The port, bound and not served yet.
#[derive(Debug)]
pub struct Admin {
    listener: TcpListener,
    control: bool,
    names: Names,
}

/// Binds the admin port. Returns `None` if the configuration disables it.
pub fn bind(config: &Config) -> Result<Option<Admin>, ConfigError> {
    let Some(address) = &config.node.admin else {
        return Ok(None);
    };
    let listener = open_port("node.admin", address)?;
    Ok(Some(Admin {
        listener,
        control: config.node.admin_control,
        names: Names::of(config),
    }))
}

impl Admin {
    /// Starts the thread, which serves until the process ends.
    pub fn start(self, board: Arc<dyn Board>) -> Result<(), ConfigError> {
        let refused = |error: std::io::Error| {
            let rule = "the HTTP port needs a thread and an event loop";
            let fix = "raise the limits of processes and files (ulimit -u, ulimit -n)";
            ConfigError::new("node.admin", error, rule, fix)
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(refused)?;
        let (address, control) = (self.listener.local_addr(), self.control);
        let serve = move || runtime.block_on(http::serve(self, board));
        let thread = std::thread::Builder::new().name("admin".to_owned());
        thread.spawn(serve).map_err(refused)?;
        if let Ok(address) = address {
            tracing::info!(%address, control, "serving status and metrics");
        }
        Ok(())
    }
}
