//! Tests of the bridge between a scripted runtime and a scripted remote broker on loopback.

mod connecting;
mod fixture;
mod inbound;
mod outbound;
mod retained;
mod validation;
