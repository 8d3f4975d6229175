//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup. `groups/members.rs` decides.

use super::{Close, check_items, text};
use crate::caller::Asked;
use crate::errors::{Error, Refusal, code_of};
use crate::groups::{Answer, Claim, Join, Profile, Reply, Request, Sync};
use crate::limits::GROUP_NAME_BYTES;
use crate::random;
use bytes::Bytes;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

/// The first version of JoinGroup in which a new member is first told its id.
const ASKS_FOR_ID: i16 = 4;
/// The first version of JoinGroup whose answer may name no protocol.
const WITHOUT_PROTOCOL: i16 = 7;
/// The first version of SyncGroup that must name the protocol.
const NAMES_PROTOCOL: i16 = 5;
/// The first version of LeaveGroup with a list of members.
const WITH_MEMBERS: i16 = 3;
/// Assignors that one member may name. Each is compared with those of all other members.
const PROTOCOLS: usize = 32;
/// The characters of a client's id that the coordinator keeps.
const CLIENT_ID_CHARS: usize = 200;

/// Whether the caller may use this group, and the coordinator takes its name.
pub fn check_group(asked: &Asked, group: &str) -> Result<(), Error> {
    asked.allows_group(group)?;
    if group.len() > GROUP_NAME_BYTES {
        let why = format!("a group's id has at most {GROUP_NAME_BYTES} bytes; fix: shorten it");
        return Err(asked.refuse(Refusal::new(Error::InvalidGroupId, why)).error);
    }
    Ok(())
}

/// Asks the coordinator. The right is checked again afterwards, because the answer may have waited.
pub async fn ask(asked: &Asked, group: &str, request: Request) -> Answer {
    check_group(asked, group)?;
    let answer = asked.shared().coordinator.ask(group, request).await;
    if let Err(error) = answer {
        let why = match error {
            Error::GroupMaxSizeReached => {
                "a group's members may take an eighth of kafka.memory_bytes, and all groups a \
                 quarter; fix: raise it, split the group, or after an upgrade run \
                 `millrace finalize --yes`"
            }
            Error::InvalidSessionTimeout => {
                "a session lasts 6 s to 30 minutes; fix: set session.timeout.ms to 45000"
            }
            _ => "",
        };
        asked.refuse(Refusal::new(error, why));
    }
    asked.allows_group(group).and(answer)
}

/// As [`ask`]. Only offsets may have a group without a name.
async fn ask_named(asked: &Asked, group: &str, request: Request) -> Answer {
    if group.is_empty() {
        return Err(Error::InvalidGroupId);
    }
    ask(asked, group, request).await
}

pub fn claim(member: &str, instance: &Option<StrBytes>, generation: i32) -> Claim {
    Claim {
        member: member.to_owned(),
        instance: instance.as_deref().map(str::to_owned),
        generation,
    }
}

/// A name and a copy of its bytes. A slice would keep the whole request in memory.
fn owned(name: &str, bytes: &[u8]) -> (String, Bytes) {
    (name.to_owned(), Bytes::copy_from_slice(bytes))
}

pub async fn join(asked: &Asked, request: JoinGroupRequest) -> Result<JoinGroupResponse, Close> {
    if request.protocols.len() > PROTOCOLS || request.protocol_type.len() > GROUP_NAME_BYTES {
        return Err(Close::malformed());
    }
    let client_id = String::from_iter(asked.client_id.chars().take(CLIENT_ID_CHARS));
    let instance = request.group_instance_id.as_deref().map(str::to_owned);
    let session_ms = request.session_timeout_ms.max(0) as u64;
    let prefix = String::from_iter(
        instance
            .as_ref()
            .unwrap_or(&client_id)
            .chars()
            .take(CLIENT_ID_CHARS),
    );
    let join = Join {
        member: request.member_id.to_string(),
        new_id: format!("{prefix}-{}", Uuid::from_u64_pair(random(), random())),
        asks_for_id: asked.version >= ASKS_FOR_ID,
        protocol_type: request.protocol_type.to_string(),
        profile: Profile {
            host: format!("/{}", asked.caller.address.ip()),
            rebalance_ms: u64::try_from(request.rebalance_timeout_ms).unwrap_or(session_ms),
            protocols: request
                .protocols
                .into_iter()
                .map(|it| owned(&it.name, &it.metadata))
                .collect(),
            instance,
            client_id,
            session_ms,
        },
    };
    let failed = JoinGroupResponse::default()
        .with_protocol_name((asked.version < WITHOUT_PROTOCOL).then(StrBytes::new))
        .with_member_id(request.member_id);
    Ok(
        match ask_named(asked, &request.group_id, Request::Join(join)).await {
            Ok(Reply::Joined(joined)) => {
                let members = joined.members.into_iter().map(|it| {
                    let member = JoinGroupResponseMember::default().with_member_id(text(it.id));
                    member
                        .with_group_instance_id(it.instance.map(text))
                        .with_metadata(it.subscription)
                });
                JoinGroupResponse::default()
                    .with_generation_id(joined.generation)
                    .with_protocol_type(Some(text(joined.protocol_type)))
                    .with_protocol_name(Some(text(joined.protocol)))
                    .with_leader(text(joined.leader))
                    .with_member_id(text(joined.member))
                    .with_members(members.collect())
            }
            Ok(Reply::IdGiven(id)) => failed
                .with_error_code(Error::MemberIdRequired.code())
                .with_member_id(text(id)),
            other => failed.with_error_code(code_of(&other)),
        },
    )
}

pub async fn sync(asked: &Asked, request: SyncGroupRequest) -> Result<SyncGroupResponse, Close> {
    check_items([request.assignments.len()])?;
    let names_none = request.protocol_type.is_none() || request.protocol_name.is_none();
    if asked.version >= NAMES_PROTOCOL && names_none {
        let code = Error::InconsistentGroupProtocol.code();
        return Ok(SyncGroupResponse::default().with_error_code(code));
    }
    let sync = Sync {
        claim: claim(
            &request.member_id,
            &request.group_instance_id,
            request.generation_id,
        ),
        protocol_type: request.protocol_type.as_deref().map(str::to_owned),
        protocol: request.protocol_name.as_deref().map(str::to_owned),
        assignments: request
            .assignments
            .into_iter()
            .map(|it| owned(&it.member_id, &it.assignment))
            .collect(),
    };
    let answer = SyncGroupResponse::default();
    Ok(
        match ask_named(asked, &request.group_id, Request::Sync(sync)).await {
            Ok(Reply::Synced(kind, protocol, assignment)) => answer
                .with_protocol_type(Some(text(kind)))
                .with_protocol_name(Some(text(protocol)))
                .with_assignment(assignment),
            // Clients do not expect it here. They join again, and the group is loaded by then.
            Err(Error::CoordinatorLoadInProgress) => {
                answer.with_error_code(Error::RebalanceInProgress.code())
            }
            other => answer.with_error_code(code_of(&other)),
        },
    )
}

pub async fn heartbeat(
    asked: &Asked,
    request: HeartbeatRequest,
) -> Result<HeartbeatResponse, Close> {
    let claim = claim(
        &request.member_id,
        &request.group_instance_id,
        request.generation_id,
    );
    let code = match ask_named(asked, &request.group_id, Request::Heartbeat(claim)).await {
        // As in Kafka: the member goes on, and its session restarts once the group is loaded.
        Err(Error::CoordinatorLoadInProgress) => 0,
        answer => code_of(&answer),
    };
    Ok(HeartbeatResponse::default().with_error_code(code))
}

pub async fn leave(asked: &Asked, request: LeaveGroupRequest) -> Result<LeaveGroupResponse, Close> {
    check_items([request.members.len()])?;
    let claims = match asked.version >= WITH_MEMBERS {
        true => request
            .members
            .iter()
            .map(|it| claim(&it.member_id, &it.group_instance_id, -1))
            .collect(),
        false => vec![claim(&request.member_id, &None, -1)],
    };
    let answer = LeaveGroupResponse::default();
    Ok(
        match ask_named(asked, &request.group_id, Request::Leave(claims)).await {
            Ok(Reply::Each(each)) if asked.version < WITH_MEMBERS => {
                answer.with_error_code(code_of(&each[0]))
            }
            Ok(Reply::Each(each)) => {
                let members = request.members.into_iter().zip(each).map(|(it, outcome)| {
                    let member = MemberResponse::default().with_error_code(code_of(&outcome));
                    member
                        .with_member_id(it.member_id)
                        .with_group_instance_id(it.group_instance_id)
                });
                answer.with_members(members.collect())
            }
            other => answer.with_error_code(code_of(&other)),
        },
    )
}
