//! Follows a shard from an application on tokio: it reads the stored records, then waits for more.
//!
//! ```text
//! cargo run --release --example consume_tokio -- 127.0.0.1:7200
//! ```

use millrace::{Error, Failure, Message, Reader, ReaderConfig, Start};

/// Passes the committed records of a shard to `each`, oldest first, until it returns false.
pub async fn consume(
    address: &str,
    shard: u16,
    mut each: impl FnMut(Message) -> bool,
) -> Result<(), Error> {
    let config = ReaderConfig::new(shard).follow();
    let mut reader = Reader::connect(address, &config).await?;
    loop {
        match reader.next_record().await {
            // To continue after a restart, store the offset together with your result.
            Ok(Some(message)) => {
                if !each(message) {
                    return Ok(());
                }
            }
            // Only a reader that does not follow comes to an end.
            Ok(None) => return Ok(()),
            // Retention has trimmed unread records: continue at the oldest one that is left.
            Err(Error::Failed(Failure::OutOfRange { offset, start, .. })) if offset < start => {
                reader.seek(Start::First);
            }
            Err(error) => return Err(error),
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args()
        .nth(1)
        .unwrap_or("127.0.0.1:7200".to_owned());
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_all()
        .build()?
        .block_on(consume(&address, 0, |message| {
            let value = String::from_utf8_lossy(&message.value);
            println!("{} {value}", message.offset);
            true
        }))?;
    Ok(())
}
