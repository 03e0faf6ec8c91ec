//! Messaging on a cluster: clients, sessions, failover, restarts and membership changes.

mod differential;
mod drain;
mod durable;
mod failover;
mod growth;
mod interop;
mod large;
mod linearizable;
mod panics;
mod pauses;
mod pipelining;
mod real_input;
mod replicas;
mod rolling_restart;
mod session_limits;
mod shared_subscriptions;
mod slow_links;
mod stale_actions;
mod storm;
mod surroundings;
mod takeover;
mod transports;
mod wills;
mod work_queue;
mod zones;
