//! The HTTP API, `zwerm ctl`, the dashboard and monitoring.

mod balanced;
mod bench;
pub(crate) mod bulk;
mod ctl_inspect;
mod culprits;
mod dashboard;
mod inspect_lists;
mod inspect_scale;
mod live_changes;
mod monitoring;
mod node_commands;
mod opentelemetry;
mod operations;
mod outbox_alarm;
pub(crate) mod pagination;
mod prometheus;
mod retained_dumps;
mod reverse_proxy;
mod schemathesis;
mod sys_topics;
mod tenants;
mod tracing;
mod why;
