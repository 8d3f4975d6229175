//! ListGroups, DescribeGroups and DeleteGroups.

use super::membership::ask;
use super::{Close, check_items, text};
use crate::caller::Asked;
use crate::coordinator;
use crate::errors::{Error, code_of};
use crate::groups::{Reply, Request};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse,
};
use millrace_node::security::Need;
use millrace_wire::cursors::Name;
use std::collections::BTreeSet;

/// A tool asks every broker, and joins their lists.
pub async fn list(asked: &Asked, request: ListGroupsRequest) -> Result<ListGroupsResponse, Close> {
    let (shared, answer) = (asked.shared(), ListGroupsResponse::default());
    let groups = match shared.coordinator.ask("", Request::List).await {
        Ok(Reply::Listed(groups)) => groups,
        _ => {
            let stream = shared.catalog.known().groups.clone();
            let is_led =
                |log: Option<u16>| log.is_some_and(|it| shared.leaders().leader(it).is_some());
            let is_elsewhere = stream.is_none_or(|it| is_led(it.logs[0]));
            let has_none = is_elsewhere && !coordinator::is_here(asked.worker());
            let loading = Error::CoordinatorLoadInProgress.code();
            return Ok(answer.with_error_code(if has_none { 0 } else { loading }));
        }
    };
    let states = BTreeSet::from_iter(request.states_filter.iter().map(|it| it.to_lowercase()));
    let wanted = groups.into_iter().filter(|(name, group)| {
        (states.is_empty() || states.contains(&group.state.to_lowercase()))
            && asked.caller.has(Need::Cursor(Name::new(name)))
    });
    let listed = wanted.map(|(name, group)| {
        ListedGroup::default()
            .with_group_id(GroupId(text(name)))
            .with_protocol_type(text(group.protocol_type))
            .with_group_state(group.state.into())
    });
    Ok(answer.with_groups(listed.collect()))
}

pub async fn describe(
    asked: &Asked,
    request: DescribeGroupsRequest,
) -> Result<DescribeGroupsResponse, Close> {
    check_items([request.groups.len()])?;
    let (mut answer, mut seen) = (DescribeGroupsResponse::default(), BTreeSet::new());
    for name in request.groups {
        if !seen.insert(name.clone()) {
            continue;
        }
        let found = ask(asked, &name, Request::Describe).await;
        let mut one = DescribedGroup::default()
            .with_group_id(name)
            .with_error_code(code_of(&found));
        if let Ok(Reply::Described(group)) = found {
            let members = group.members.into_iter().map(|it| {
                DescribedGroupMember::default()
                    .with_member_id(text(it.id))
                    .with_group_instance_id(it.instance.map(text))
                    .with_client_id(text(it.client_id))
                    .with_client_host(text(it.host))
                    .with_member_metadata(it.subscription)
                    .with_member_assignment(it.assignment)
            });
            one = one
                .with_group_state(group.state.into())
                .with_protocol_type(text(group.protocol_type))
                .with_protocol_data(text(group.protocol))
                .with_members(members.collect());
        }
        answer.groups.push(one);
    }
    Ok(answer)
}

pub async fn delete(
    asked: &Asked,
    request: DeleteGroupsRequest,
) -> Result<DeleteGroupsResponse, Close> {
    check_items([request.groups_names.len()])?;
    let mut answer = DeleteGroupsResponse::default();
    for name in request.groups_names {
        let code = code_of(&ask(asked, &name, Request::Delete).await);
        answer.results.push(
            DeletableGroupResult::default()
                .with_group_id(name)
                .with_error_code(code),
        );
    }
    Ok(answer)
}
