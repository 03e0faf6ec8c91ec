//! The check `mount_point`: whether the topic is within the mount points of the subscriber and the publisher.

use zwerm_api_types::Cause;

use super::facts::{Facts, Party};
use super::finding::{Finding, Weight};
use super::question::mount_of;
use super::wording::{list, quote};

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(ambiguous(&facts.subscriber));
    findings.extend(confined(facts, &facts.subscriber, "receive"));
    if let Some(publisher) = &facts.publisher {
        findings.extend(ambiguous(publisher));
        findings.extend(confined(facts, publisher, "publish to"));
    } else if facts.is_topic_translated {
        let summary =
            format!("{} is the topic that a publisher without a mount point must use.", facts.quoted_topic());
        findings.push(Finding::new(Weight::Background, None, summary));
    }
    findings
}

/// Returns whether the topic is outside the subscriber's mount point, so that no filter or rule can help.
pub(super) fn excludes_topic(facts: &Facts) -> bool {
    mount_of(&facts.subscriber.id).is_some_and(|mount| mount.strip(&facts.topic).is_none())
}

fn ambiguous(party: &Party) -> Option<Finding> {
    let others: Vec<String> = party.namesakes.iter().map(|id| quote(id)).collect();
    let summary = format!(
        "{} has no session without a mount point, but the ID is used by {}.",
        quote(&party.id),
        list(&others)
    );
    // If a client without a mount point has used the ID too, its own history is the better answer.
    let weight = if party.last_end().is_some() { Weight::Background } else { Weight::Blocking };
    (!others.is_empty()).then(|| {
        Finding::new(weight, Cause::AmbiguousClientId, summary)
            .remedy("Ask again with the full ID, in single quotes in a shell, or with the full topic.")
    })
}

fn confined(facts: &Facts, party: &Party, action: &str) -> Option<Finding> {
    let mount = mount_of(&party.id)?;
    let name = quote(&party.id);
    let prefix = quote(mount.as_str());
    if let Some(own) = mount.strip(&facts.topic) {
        return Some(Finding::fine(format!(
            "{name} has the mount point {prefix}, and sees the topic as {}.",
            quote(own)
        )));
    }
    let topic = facts.quoted_topic();
    let remedy = match mount.topic(&facts.topic) {
        Ok(full) => format!(
            "What this client calls {topic} is {} for clients without a mount point. Use that topic in those \
             clients, and in this question.",
            quote(&full)
        ),
        Err(error) => format!("Use a client without a mount point, because {error}."),
    };
    let summary = format!("{name} cannot {action} {topic}, which is outside its mount point {prefix}.");
    Some(Finding::new(Weight::Blocking, Cause::OutsideMountPoint, summary).remedy(remedy))
}
