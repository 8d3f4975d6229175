//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs. `settings.rs` judges each setting.
//!
//! AlterConfigs resets the settings that it omits, except the limits and the policy: a reset of
//! those could delete records.

use super::{Close, admin, check_items, text, told};
use crate::caller::{Asked, Right};
use crate::cluster::topics::{Change, Finder, Topic};
use crate::errors::{Error, Refusal};
use crate::settings::{self, Described, Setup};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use millrace_wire::catalog::{POLICY, RETENTION_BYTES, RETENTION_MS};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;
/// How often a change is tried while other changes overtake it.
const ATTEMPTS: usize = 8;

pub async fn describe(
    asked: &Asked,
    request: DescribeConfigsRequest,
) -> Result<DescribeConfigsResponse, Close> {
    check_items([request.resources.len()])?;
    let (mut finder, mut answer) = (
        asked.shared().catalog.finder(),
        DescribeConfigsResponse::default(),
    );
    finder.confirm().await;
    for wanted in request.resources {
        let (found, mut one) = (
            settings_of(asked, &mut finder, &wanted).await,
            DescribeConfigsResult::default(),
        );
        (one.error_code, one.error_message) = told(&found);
        let keys = wanted.configuration_keys.unwrap_or_default();
        for setting in found.unwrap_or_default() {
            if keys.is_empty() || keys.iter().any(|it| it == setting.key) {
                let result = DescribeConfigsResourceResult::default()
                    .with_name(text(setting.key))
                    .with_read_only(wanted.resource_type != TOPIC)
                    .with_config_source(setting.source())
                    .with_config_type(setting.kind)
                    .with_documentation(None);
                one.configs
                    .push(result.with_value(Some(text(setting.value))));
            }
        }
        let one = one.with_resource_type(wanted.resource_type);
        answer
            .results
            .push(one.with_resource_name(wanted.resource_name));
    }
    Ok(answer)
}

async fn settings_of(
    asked: &Asked,
    finder: &mut Finder<'_>,
    wanted: &DescribeConfigsResource,
) -> Result<Vec<Described>, Refusal> {
    let shared = asked.shared();
    match wanted.resource_type {
        TOPIC => {
            let topic = asked
                .topic(finder, &wanted.resource_name, Right::See)
                .await?;
            Ok(setup_of(asked, &topic).described(shared.promises()))
        }
        // The empty name stands for the changed settings of all brokers.
        BROKER if wanted.resource_name.is_empty() => Ok(Vec::new()),
        BROKER => Ok(settings::of_broker(
            shared.kafka.auto_create_shards,
            shared.promises(),
        )),
        _ => Err(only_topics(asked)),
    }
}

fn only_topics(asked: &Asked) -> Refusal {
    let why = "only topics have settings here; fix: see `millrace config` for those of a node";
    asked.refuse(Refusal::new(Error::InvalidRequest, why))
}

/// A key, what to do with it, and the value.
type Setting<'a> = (&'a str, i8, Option<&'a str>);

#[derive(Clone, Copy, PartialEq)]
enum Omitted {
    Kept,
    Reset,
}

/// The nodes' files decide for `default`, until it gets limits of its own.
fn is_configured(topic: &Topic) -> bool {
    topic.is_default() && topic.key.stamp == 0
}

fn setup_of(asked: &Asked, topic: &Topic) -> Setup {
    let mut setup = topic.setup.clone();
    if is_configured(topic) {
        setup.limits = asked.shared().config.trim_limits();
    }
    setup
}

/// A topic's setup after these changes.
fn judged(
    asked: &Asked,
    topic: &Topic,
    changes: &[Setting<'_>],
    omitted: Omitted,
) -> Result<Setup, Refusal> {
    let invalid = |why| Err(Refusal::new(Error::InvalidConfig, why));
    if changes.iter().any(|it| ![SET, DELETE].contains(&it.1)) {
        return invalid("a list is changed only as a whole; fix: set it");
    }
    let names = |key| changes.iter().any(|it| it.0 == key);
    let files = asked.shared().config.log.retention;
    let has_limit = files.limit_bytes().or(files.age_s).is_some();
    if is_configured(topic) && has_limit && !(names(RETENTION_BYTES) && names(RETENTION_MS)) {
        return invalid(
            "the first change of `default` replaces all retention of the nodes' files; fix: name \
             both retention.bytes and retention.ms",
        );
    }
    let before = setup_of(asked, topic);
    let is_reset = |key: &&str| {
        omitted == Omitted::Reset && ![POLICY, RETENTION_BYTES, RETENTION_MS].contains(key)
    };
    let resets = before
        .settings
        .keys()
        .filter(is_reset)
        .map(|key| (key, None));
    let changes = changes
        .iter()
        .map(|(key, action, value)| (*key, value.filter(|_| *action == SET)));
    let after = before.changed(resets.chain(changes), asked.shared().promises())?;
    let leaders = asked.shared().leaders();
    let mut seats = topic
        .logs
        .iter()
        .flatten()
        .filter_map(|log| leaders.seat(*log));
    let may_lack_keys = topic.is_default() || seats.any(|it| it.first_offset > 0);
    if after.settings.is_compacted() && !topic.is_compacted() && may_lack_keys {
        return invalid(
            "neither `default` nor a topic that has lost records can become compacted; \
             fix: create another topic",
        );
    }
    Ok(after)
}

async fn change(
    asked: &Asked,
    (kind, name): (i8, &str),
    changes: Vec<Setting<'_>>,
    omitted: Omitted,
    is_trial: bool,
) -> Result<(), Refusal> {
    admin::needs_control(asked)?;
    if kind != TOPIC {
        return Err(only_topics(asked));
    }
    for _ in 0..ATTEMPTS {
        let mut finder = asked.shared().catalog.finder();
        if !finder.confirm().await.1 {
            break;
        }
        let topic = asked.topic(&mut finder, name, Right::See).await?;
        let wanted = judged(asked, &topic, &changes, omitted).map_err(|it| asked.refuse(it))?;
        // Tools set the same values again and again. Only limits must also reach the logs.
        let has_limit = changes
            .iter()
            .any(|it| [POLICY, RETENTION_BYTES, RETENTION_MS].contains(&it.0));
        if is_trial || wanted == topic.setup && !has_limit {
            return Ok(());
        }
        let topics = admin::change(asked, Change::Configure(topic.key, wanted.clone())).await?;
        let after = topics.by_stream.get(&topic.key.name);
        if after.is_some_and(|it| it.setup == wanted) {
            return Ok(());
        }
    }
    Err(Error::RequestTimedOut.into())
}

pub async fn alter(
    asked: &Asked,
    request: AlterConfigsRequest,
) -> Result<AlterConfigsResponse, Close> {
    check_items([request.resources.len()])?;
    let mut answer = AlterConfigsResponse::default();
    for wanted in request.resources {
        let changes = wanted
            .configs
            .iter()
            .map(|it| (&*it.name, SET, it.value.as_deref()))
            .collect();
        let resource = (wanted.resource_type, &*wanted.resource_name);
        let mut one = alter_configs_response::AlterConfigsResourceResponse::default();
        (one.error_code, one.error_message) = told(
            &change(
                asked,
                resource,
                changes,
                Omitted::Reset,
                request.validate_only,
            )
            .await,
        );
        let one = one.with_resource_type(wanted.resource_type);
        answer
            .responses
            .push(one.with_resource_name(wanted.resource_name));
    }
    Ok(answer)
}

pub async fn alter_some(
    asked: &Asked,
    request: IncrementalAlterConfigsRequest,
) -> Result<IncrementalAlterConfigsResponse, Close> {
    check_items([request.resources.len()])?;
    let mut answer = IncrementalAlterConfigsResponse::default();
    for wanted in request.resources {
        let changes = wanted.configs.iter();
        let changes = changes
            .map(|it| (&*it.name, it.config_operation, it.value.as_deref()))
            .collect();
        let resource = (wanted.resource_type, &*wanted.resource_name);
        let mut one = incremental_alter_configs_response::AlterConfigsResourceResponse::default();
        (one.error_code, one.error_message) = told(
            &change(
                asked,
                resource,
                changes,
                Omitted::Kept,
                request.validate_only,
            )
            .await,
        );
        let one = one.with_resource_type(wanted.resource_type);
        answer
            .responses
            .push(one.with_resource_name(wanted.resource_name));
    }
    Ok(answer)
}
