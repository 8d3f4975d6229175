//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs. `settings.rs` judges each setting.
//!
//! Both kinds of change leave an omitted limit as it is, because a lower one deletes records.

use super::{Close, admin, check_items, text, told};
use crate::caller::{Asked, Right};
use crate::cluster::topics::{Change, Finder};
use crate::errors::{Error, Refusal};
use crate::settings::{self, Described};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use millrace_client::driver::Retention;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;

/// Kafka's number for where a value comes from: its default, or the topic's own setting.
pub fn source(setting: &Described) -> i8 {
    if setting.is_default { 5 } else { 1 }
}

/// Kafka's number for the type of a value.
fn kind(setting: &Described) -> i8 {
    const BOOLEAN: i8 = 1;
    const STRING: i8 = 2;
    const INT: i8 = 3;
    const LONG: i8 = 5;
    const LIST: i8 = 7;
    match setting.key {
        "cleanup.policy" => LIST,
        key if key.contains("retention") => LONG,
        key if key.ends_with(".enable") => BOOLEAN,
        _ if setting.value.parse::<i32>().is_ok() => INT,
        _ => STRING,
    }
}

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
                    .with_config_source(source(&setting))
                    .with_config_type(kind(&setting))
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
            // The nodes' files decide for `default`, until it gets limits of its own.
            let is_configured = topic.is_default() && topic.key.stamp == 0;
            let limits = if is_configured {
                shared.config.trim_limits()
            } else {
                topic.retention
            };
            Ok(settings::of_topic(limits, shared.promises()))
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

async fn change(
    asked: &Asked,
    (kind, name): (i8, &str),
    changes: Vec<Setting<'_>>,
    is_trial: bool,
) -> Result<(), Refusal> {
    admin::needs_control(asked)?;
    if kind != TOPIC {
        return Err(only_topics(asked));
    }
    let topic = asked
        .topic(&mut asked.shared().catalog.finder(), name, Right::See)
        .await?;
    let promises = asked.shared().promises();
    let limits =
        changes.into_iter().try_fold(
            Retention::new(),
            |limits, (key, action, value)| match action {
                SET | DELETE => {
                    settings::apply(limits, key, value.filter(|_| action == SET), promises)
                }
                _ => Err(Refusal::new(
                    Error::InvalidConfig,
                    "no setting is a list; fix: set it",
                )),
            },
        );
    let limits = limits.map_err(|it| asked.refuse(it))?;
    if !is_trial && limits != Retention::new() {
        admin::change(asked, Change::Set(topic.key.name, limits)).await?;
    }
    Ok(())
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
        (one.error_code, one.error_message) =
            told(&change(asked, resource, changes, request.validate_only).await);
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
        (one.error_code, one.error_message) =
            told(&change(asked, resource, changes, request.validate_only).await);
        let one = one.with_resource_type(wanted.resource_type);
        answer
            .responses
            .push(one.with_resource_name(wanted.resource_name));
    }
    Ok(answer)
}
