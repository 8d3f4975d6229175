//! ListGroups, DescribeGroups and DeleteGroups.

use super::membership::{ask, check_group};
use super::offsets::confirmed;
use super::{Close, check_items, text};
use crate::caller::{Asked, Right};
use crate::cluster::topics::Topics;
use crate::coordinator;
use crate::errors::{Error, code_of};
use crate::groups::{Description, Place, Reply, Request};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse,
};
use millrace_node::security::Need;
use millrace_wire::names::cursor_of_group;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A tool asks every broker, and joins their lists.
pub async fn list(asked: &Asked, request: ListGroupsRequest) -> Result<ListGroupsResponse, Close> {
    let (shared, answer) = (asked.shared(), ListGroupsResponse::default());
    let Ok(Reply::Listed(groups)) = shared.coordinator.ask("", Request::List).await else {
        let code = match has_no_groups(asked).await {
            true => 0,
            false => Error::CoordinatorLoadInProgress.code(),
        };
        return Ok(answer.with_error_code(code));
    };
    let states = BTreeSet::from_iter(request.states_filter.iter().map(|it| it.to_lowercase()));
    let wanted = groups.into_iter().filter(|(name, group)| {
        (states.is_empty() || states.contains(&group.state.to_lowercase()))
            && asked.caller.has(Need::Cursor(Some(cursor_of_group(name))))
    });
    let listed = wanted.map(|(name, group)| {
        ListedGroup::default()
            .with_group_id(GroupId(text(name)))
            .with_protocol_type(text(group.protocol_type))
            .with_group_state(group.state.into())
    });
    Ok(answer.with_groups(listed.collect()))
}

/// Whether another node coordinates the groups, or there are none. A node that has just started
/// has not read the list of topics yet, so that proves nothing.
async fn has_no_groups(asked: &Asked) -> bool {
    let shared = asked.shared();
    let Some(topics) = shared.catalog.confirmed().await else {
        return false;
    };
    let is_led = |log: Option<u16>| log.is_some_and(|it| shared.leaders().leader(it).is_some());
    let is_elsewhere = topics.groups.as_ref().is_none_or(|it| is_led(it.logs[0]));
    is_elsewhere && !coordinator::is_here(asked.worker())
}

pub async fn describe(
    asked: &Asked,
    mut request: DescribeGroupsRequest,
) -> Result<DescribeGroupsResponse, Close> {
    check_items([request.groups.len()])?;
    let mut seen = BTreeSet::new();
    request.groups.retain(|it| seen.insert(it.clone()));
    let checked = Vec::from_iter(request.groups.iter().map(|it| check_group(asked, it)));
    let allowed = request
        .groups
        .iter()
        .zip(&checked)
        .filter(|it| it.1.is_ok());
    let describe = Request::Describe(allowed.map(|it| it.0.to_string()).collect());
    let mut found = match asked.shared().coordinator.ask("", describe).await {
        Ok(Reply::Described(all)) => Ok(all.into_iter()),
        other => Err(other.err().unwrap_or(Error::UnknownServerError)),
    };
    let groups = request
        .groups
        .into_iter()
        .zip(checked)
        .map(|(name, checked)| {
            let group = checked.and_then(|()| {
                let group = found.as_mut().map_err(|it| *it)?.next();
                // The answer may have waited.
                asked.allows_group(&name)?;
                Ok(group.expect("each name has one"))
            });
            let one = DescribedGroup::default().with_error_code(code_of(&group));
            described(one.with_group_id(name), group.unwrap_or_default())
        });
    Ok(DescribeGroupsResponse::default().with_groups(groups.collect()))
}

fn described(one: DescribedGroup, group: Description) -> DescribedGroup {
    let members = group.members.into_iter().map(|it| {
        DescribedGroupMember::default()
            .with_member_id(text(it.id))
            .with_group_instance_id(it.instance.map(text))
            .with_client_id(text(it.client_id))
            .with_client_host(text(it.host))
            .with_member_metadata(it.subscription)
            .with_member_assignment(it.assignment)
    });
    one.with_group_state(group.state.into())
        .with_protocol_type(text(group.protocol_type))
        .with_protocol_data(text(group.protocol))
        .with_members(members.collect())
}

/// Deleting a group deletes its offsets, so it needs the right to read their partitions.
pub async fn delete(
    asked: &Asked,
    request: DeleteGroupsRequest,
) -> Result<DeleteGroupsResponse, Close> {
    check_items([request.groups_names.len()])?;
    let mut finder = asked.shared().catalog.finder();
    let topics = confirmed(&mut finder).await;
    let topics = topics.map(|it| (it, Arc::new(readable(asked, it))));
    let mut answer = DeleteGroupsResponse::default();
    for name in request.groups_names {
        let deleted = async {
            let (topics, readable) = topics.clone()?;
            match ask(asked, &name, Request::Delete(readable)).await? {
                Reply::Unreadable(place) => Err(refuse_to_delete(asked, topics, place)),
                _ => Ok(()),
            }
        };
        let one = DeletableGroupResult::default().with_error_code(code_of(&deleted.await));
        answer.results.push(one.with_group_id(name));
    }
    Ok(answer)
}

fn readable(asked: &Asked, topics: &Topics) -> BTreeSet<Place> {
    let mut places = BTreeSet::new();
    for topic in topics.by_stream.values() {
        let may_read = |it: &i32| asked.has(Right::Read, topic.key.name, Some(*it));
        let partitions = (0..topic.logs.len() as i32).filter(may_read);
        places.extend(partitions.filter_map(|it| topic.place(it).ok()));
    }
    places
}

/// Logs the right that is missing. If none is, the topic has just changed, and the client retries.
fn refuse_to_delete(asked: &Asked, topics: &Topics, place: Place) -> Error {
    let is_denied = topics.by_stream.values().any(|topic| {
        let lacks_right = |it| asked.allows(Right::Read, topic.key.name, Some(it)).is_err();
        topic.partition_of(place).is_some_and(lacks_right)
    });
    match is_denied {
        true => Error::GroupAuthorizationFailed,
        false => Error::CoordinatorLoadInProgress,
    }
}
