//! Explains why a client does or does not receive a topic.
//!
//! `question.rs` finds the clients that are meant, and `gather.rs` collects the facts from the cluster, with the queries
//! in `evidence.rs` and `delayed.rs`. Everything else is pure: each check turns the facts into findings, and `answer.rs`
//! chooses the finding that explains the most. Start at [`why`].

mod absence;
mod answer;
mod authorization;
mod availability;
mod backlog;
mod connector;
mod control_character;
mod delayed;
mod drops;
mod evidence;
mod facts;
mod finding;
mod gather;
mod lockout;
mod mount_point;
mod near_miss;
mod publishers;
mod question;
mod session;
mod stream;
mod subscription;
#[cfg(test)]
mod tests;
mod wording;

use std::sync::Arc;

use zwerm_admin::ControlError;
use zwerm_api_types::{Explanation, WhyQuery};
use zwerm_broker::StreamFilter;

pub(crate) use self::delayed::SearchDelayed;
pub(crate) use self::evidence::FindEvidence;
use crate::local::Local;
use crate::topics::parse_topic;

/// Explains why a client does or does not receive a topic. A client that does not exist is explained too.
pub(crate) async fn why(
    local: &Arc<Local>,
    id: String,
    query: WhyQuery,
) -> Result<Explanation, ControlError> {
    let WhyQuery { topic, publisher } = query;
    // A topic that a stream delivers stands for the original one.
    let topic = StreamFilter::parse(&topic).map_or(&*topic, |parts| parts.filter);
    let question = question::resolve(local, &id, parse_topic(topic)?, publisher.as_deref()).await;
    Ok(answer::explain(&gather::gather(local, question).await?))
}
