//! Requests that are offered only so that their refusal has a name. Without them, some clients
//! would wait in silence.

use super::{Close, text};
use crate::caller::Asked;
use crate::errors::{Error, Refusal};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

pub async fn new_group_protocol(
    asked: &Asked,
    _: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Close> {
    let why = "millrace has only the classic group protocol; fix: set group.protocol=classic";
    let refusal = asked.refuse(Refusal::new(Error::UnsupportedVersion, why));
    let answer = ConsumerGroupHeartbeatResponse::default().with_error_code(refusal.error.code());
    Ok(answer.with_error_message(Some(text(why))))
}
