//! The routes that read and delete retained messages, list delayed ones, and publish messages.

use axum::Json;
use serde::de::IgnoredAny;
use zwerm_api_types::{
    DelayedMessage, DelayedQuery, DeletedRetained, NewMessage, Page, PublishRequest, Published,
    RetainedMessage, RetainedMessageQuery, RetainedQuery, RetainedRow, RetainedTreeQuery, TopicLevel,
    TopicQuery,
};

use super::call::{Call, Reply};
use crate::error::ApiError;
use crate::input::{invalid_body, parse_json};

/// The maximum number of messages in one request.
const MAX_MESSAGES: usize = 1_000;

/// Lists retained messages without their payloads, in the order of their topics.
#[utoipa::path(get, path = "/api/v1/retained", params(RetainedQuery), responses(
    (status = 200, description = "One page of retained messages.", body = Page<RetainedRow>),
))]
pub(super) async fn list_retained(call: &Call) -> Reply<Page<RetainedRow>> {
    Ok(Json(call.node().cluster.retained(call.query()?).await?))
}

/// Lists retained messages with their properties and the first 256 KiB of their payloads, in the order of their topics.
#[utoipa::path(get, path = "/api/v1/retained/messages", params(RetainedQuery), responses(
    (status = 200, description = "One page of retained messages.", body = Page<RetainedMessage>),
))]
pub(super) async fn export_retained(call: &Call) -> Reply<Page<RetainedMessage>> {
    Ok(Json(call.node().cluster.retained_messages(call.query()?).await?))
}

/// Lists the delayed messages that are not published yet, in the order in which they are due.
#[utoipa::path(get, path = "/api/v1/delayed", params(DelayedQuery), responses(
    (status = 200, description = "One page of delayed messages.", body = Page<DelayedMessage>),
))]
pub(super) async fn list_delayed(call: &Call) -> Reply<Page<DelayedMessage>> {
    Ok(Json(call.node().cluster.delayed(call.query()?).await?))
}

/// Lists one level of the tree of retained messages, with counts.
#[utoipa::path(get, path = "/api/v1/retained/tree", params(RetainedTreeQuery), responses(
    (status = 200, description = "One page of topic levels.", body = Page<TopicLevel>),
))]
pub(super) async fn retained_tree(call: &Call) -> Reply<Page<TopicLevel>> {
    Ok(Json(call.node().cluster.retained_tree(call.query()?).await?))
}

/// Returns one retained message with its payload.
#[utoipa::path(get, path = "/api/v1/retained/message", params(RetainedMessageQuery), responses(
    (status = 200, description = "The message.", body = RetainedMessage),
    (status = 404, description = "The topic has no retained message."),
))]
pub(super) async fn show_retained(call: &Call) -> Reply<RetainedMessage> {
    Ok(Json(call.node().cluster.retained_message(call.query()?).await?))
}

/// Deletes a retained message by publishing an empty one, which current subscribers receive.
#[utoipa::path(delete, path = "/api/v1/retained/message", params(TopicQuery), responses(
    (status = 200, description = "The message was deleted.", body = DeletedRetained),
    (status = 404, description = "The topic has no retained message."),
    (status = 409, description = "The broker rejected the empty message."),
))]
pub(super) async fn delete_retained(call: &mut Call) -> Reply<DeletedRetained> {
    let TopicQuery { topic } = call.query()?;
    call.object = Some(topic.clone());
    Ok(Json(call.node().cluster.delete_retained(topic, call.caller()?.name.clone()).await?))
}

/// Publishes one message, or a list of 1 to 1,000 messages in order.
///
/// The response is sent when a client would have received its acknowledgments.
#[utoipa::path(post, path = "/api/v1/publish", request_body = PublishRequest, responses(
    (status = 200, description = "The result of each message.", body = Published),
    (status = 503, description = "The outcome is unknown. A retry may succeed, but may publish a message twice."),
))]
pub(super) async fn publish(call: &mut Call) -> Reply<Published> {
    call.no_query()?;
    let messages = parse_messages(&call.body)?;
    call.object = messages.split_first().map(|(first, rest)| match rest.len() {
        0 => first.topic.clone(),
        more => format!("{} and {more} more", first.topic),
    });
    Ok(Json(call.node().cluster.publish(messages, call.caller()?.name.clone()).await?))
}

/// Parses a [`PublishRequest`]. Deserializing that type would only report that neither of its forms matches.
fn parse_messages(body: &[u8]) -> Result<Vec<NewMessage>, ApiError> {
    let is_list = body.trim_ascii_start().starts_with(b"[");
    let messages: Vec<NewMessage> = if is_list {
        // Counting first takes no memory, whereas a body of tiny messages would expand to many times its size.
        let count = parse_json::<Vec<IgnoredAny>>(body)?.len();
        if !(1..=MAX_MESSAGES).contains(&count) {
            return Err(invalid_body(format!("expected 1 to {MAX_MESSAGES} messages, found {count}")));
        }
        parse_json(body)?
    } else {
        vec![parse_json(body)?]
    };
    for (index, message) in messages.iter().enumerate() {
        let at = if is_list { format!("[{index}].") } else { String::new() };
        if message.qos > 2 {
            return Err(invalid_body(format!("{at}qos: expected 0, 1 or 2, found {}", message.qos)));
        }
        if message.payload.is_some() && message.payload_base64.is_some() {
            return Err(invalid_body(format!("{at}payload_base64: conflicts with `payload`; set only one")));
        }
    }
    Ok(messages)
}
