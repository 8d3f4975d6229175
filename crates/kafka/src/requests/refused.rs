//! Requests that are offered only so that their refusal has a name. Without them, some clients
//! would wait in silence.

use super::{Close, check_items, text};
use crate::caller::Asked;
use crate::errors::{Error, Refusal};
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, CreatePartitionsRequest,
    CreatePartitionsResponse,
};

pub async fn new_group_protocol(
    asked: &Asked,
    _: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Close> {
    let why = "millrace has only the classic group protocol; fix: set group.protocol=classic";
    let refusal = asked.refuse(Refusal::new(Error::UnsupportedVersion, why));
    let answer = ConsumerGroupHeartbeatResponse::default().with_error_code(refusal.error.code());
    Ok(answer.with_error_message(Some(text(why))))
}

pub async fn more_partitions(
    asked: &Asked,
    request: CreatePartitionsRequest,
) -> Result<CreatePartitionsResponse, Close> {
    check_items([request.topics.len()])?;
    let why = "a topic keeps its number of partitions, because keys would move; fix: create \
               another topic with more";
    let code = asked
        .refuse(Refusal::new(Error::PolicyViolation, why))
        .error
        .code();
    let results = request.topics.into_iter().map(|it| {
        let result = CreatePartitionsTopicResult::default().with_name(it.name);
        result
            .with_error_code(code)
            .with_error_message(Some(why.into()))
    });
    Ok(CreatePartitionsResponse::default().with_results(results.collect()))
}
