//! Validates the topics, filters and networks in requests.

use std::net::IpAddr;

use ipnet::IpNet;
use zwerm_admin::ControlError;
use zwerm_wire::{TopicFilter, TopicName};

pub(crate) fn parse_topic(text: &str) -> Result<TopicName, ControlError> {
    TopicName::new(text).map_err(|error| {
        ControlError::Invalid(format!("invalid topic: {error}; use a name without wildcards, such as a/b"))
    })
}

pub(crate) fn parse_filter(text: &str) -> Result<TopicFilter, ControlError> {
    TopicFilter::new(text).map_err(|error| {
        ControlError::Invalid(format!("invalid topic filter: {error}; use a filter such as a/+/c or a/#"))
    })
}

pub(crate) fn parse_network(text: &str) -> Result<IpNet, ControlError> {
    let parsed =
        text.parse().or_else(|_| text.parse::<IpAddr>().map(|address| address.to_canonical().into()));
    let expected = "invalid address: expected an IP address, or a network such as 10.0.4.0/24";
    parsed.map_err(|_| ControlError::Invalid(expected.to_owned()))
}
