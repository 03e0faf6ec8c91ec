//! `zwerm ctl role`: manages roles with their ACL rules, limits and mount points.
//!
//! Start at [`run`].

use anyhow::Context as _;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::Value;
use zwerm_api_types::{
    AccessPolicy, LimitValue, Named, NewRule, PolicyChange, RoleChange, RoleRow, RuleNumber, RuleObject,
};
use zwerm_server::access::rule;
use zwerm_terminal::{one_line, print, print_json};

use super::rights::{change, fetch_policy};
use super::target::Target;
use super::values::{fields, or_dash, role_limits};
use crate::status::table::Table;

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl role allow plant all 'home/#' 'status/%c'      %c is the client ID, %u the user name
  zwerm ctl role deny plant all 'home/safe/#' --first      insert before the existing rules; the first match wins
  zwerm ctl role allow plant subscribe '$SYS/#' --from 10.0.0.0/8
  zwerm ctl role show plant                                list the role's rules with their numbers
  zwerm ctl role drop plant 2                              remove the second rule of plant
  zwerm ctl role drop everyone 1                           remove the default rule, which allows everything
  zwerm ctl role remove plant

An operation that no rule allows is denied. A user's roles are evaluated first, then the role everyone, which
applies to all clients. Clients without a user name have the role anonymous, followed by everyone. When the command
returns, the change is in effect on all nodes, including for connected clients.";

const SET_EXAMPLES: &str = "\
Examples:
  zwerm ctl role set tenant --mount-point 'tenants/%u/'    give each user its own topics and client IDs
  zwerm ctl role set tenant --max-connections 100 --max-packet-size 64KiB --max-session-expiry 7d
  zwerm ctl role set tenant --max-connections none         remove a limit

Settings that are not given keep their values, and `none` removes any of them. For each setting, the first role of a
client that has it wins. Limits only tighten those of the node, and apply from a client's next connection. A client whose
mount point changes is disconnected.";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Add an allow rule to a role, creating the role if necessary
    #[command(after_help = EXAMPLES)]
    Allow(RuleArguments),
    /// Add a deny rule to a role, creating the role if necessary
    #[command(after_help = EXAMPLES)]
    Deny(RuleArguments),
    /// Remove a rule from a role
    #[command(after_help = EXAMPLES)]
    Drop(DropArguments),
    /// Set the mount point and the limits of a role, creating the role if necessary
    #[command(after_help = SET_EXAMPLES)]
    Set(SetArguments),
    /// List all roles
    #[command(after_help = EXAMPLES)]
    List(Target),
    /// Show the mount point, the limits and the numbered rules of a role
    #[command(after_help = EXAMPLES)]
    Show(NameArguments),
    /// Delete a role that is not assigned to any user
    #[command(after_help = EXAMPLES)]
    Remove(NameArguments),
}

#[derive(Debug, Args)]
pub(super) struct RuleArguments {
    /// Name of the role
    role: String,
    /// Operation that the rule applies to
    action: Action,
    /// Topic filters, which may contain the MQTT wildcards # and +
    #[arg(required_unless_present = "any_topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Match all topics, including those that begin with $
    #[arg(long, conflicts_with = "topics")]
    any_topic: bool,
    /// Insert the rule before the role's other rules instead of after them (the first match wins)
    #[arg(long)]
    first: bool,
    /// Match only clients from these IP addresses or ranges, such as 10.0.0.7 or 10.0.0.0/8
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    from: Vec<String>,
    /// Match only clients on the listener with this listener.name
    #[arg(long, value_name = "NAME")]
    listener: Vec<String>,
    /// Match only this user name; `*` matches any sequence of characters
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Match only this client ID; `*` matches any sequence of characters
    #[arg(long, value_name = "ID")]
    client_id: Vec<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Action {
    /// Publish, with or without the retain flag
    Publish,
    /// Subscribe and receive messages
    Subscribe,
    /// Publish and subscribe
    All,
    /// Publish with the retain flag only
    Retain,
}

#[derive(Debug, Args)]
pub(super) struct DropArguments {
    /// Name of the role
    role: String,
    /// Number of the rule, as printed by `role show`
    number: usize,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct SetArguments {
    /// Name of the role
    name: String,
    #[command(flatten)]
    settings: RoleSettings,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct RoleSettings {
    /// Prefix for all topics of the role's clients, which ends with / and may contain %u for the user name
    #[arg(long, value_name = "PREFIX")]
    mount_point: Option<String>,
    /// Connections per user and mount point, on all nodes together
    #[arg(long, value_name = "N")]
    max_connections: Option<String>,
    /// Connections per mount point, on all nodes together
    #[arg(long, value_name = "N")]
    max_tenant_connections: Option<String>,
    /// Subscriptions per session
    #[arg(long, value_name = "N")]
    max_subscriptions: Option<String>,
    /// Messages per second that one connection may publish
    #[arg(long, value_name = "N")]
    max_publish_rate: Option<String>,
    /// Bytes per second that one connection may send, such as 64KiB
    #[arg(long, value_name = "SIZE")]
    max_publish_bytes_rate: Option<String>,
    /// Largest packet that a client may send, such as 256KiB
    #[arg(long, value_name = "SIZE")]
    max_packet_size: Option<String>,
    /// Messages that may wait for one client
    #[arg(long, value_name = "N")]
    max_queued_messages: Option<String>,
    /// Size of the messages that may wait for one client, such as 16MiB
    #[arg(long, value_name = "SIZE")]
    max_queued_bytes: Option<String>,
    /// Longest session expiry interval, in seconds or with a unit, such as 12h or 7d
    #[arg(long, value_name = "DURATION")]
    max_session_expiry: Option<String>,
}

impl RoleSettings {
    fn into_change(self, name: String) -> RoleChange {
        let limits = [
            ("max_connections", self.max_connections),
            ("max_tenant_connections", self.max_tenant_connections),
            ("max_subscriptions", self.max_subscriptions),
            ("max_publish_rate", self.max_publish_rate),
            ("max_publish_bytes_rate", self.max_publish_bytes_rate),
            ("max_packet_size", self.max_packet_size),
            ("max_queued_messages", self.max_queued_messages),
            ("max_queued_bytes", self.max_queued_bytes),
            ("max_session_expiry", self.max_session_expiry),
        ];
        let given =
            limits.into_iter().filter_map(|(limit, text)| Some((limit.to_owned(), LimitValue::Text(text?))));
        RoleChange { name, mount_point: self.mount_point, limits: given.collect() }
    }
}

#[derive(Debug, Args)]
pub(super) struct NameArguments {
    /// Name of the role
    name: String,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Allow(arguments) => add("allow", arguments).await,
        Command::Deny(arguments) => add("deny", arguments).await,
        Command::Drop(DropArguments { role, number, target }) => {
            change(&target, PolicyChange::DropRule(RuleNumber { role, number })).await
        }
        Command::Set(SetArguments { name, settings, target }) => {
            change(&target, PolicyChange::SetRole(settings.into_change(name))).await
        }
        Command::List(target) => list(&target, &fetch_policy(&target).await?),
        Command::Show(NameArguments { name, target }) => show(&target, &fetch_policy(&target).await?, &name),
        Command::Remove(NameArguments { name, target }) => {
            change(&target, PolicyChange::RemoveRole(Named { name })).await
        }
    }
}

async fn add(effect: &str, arguments: RuleArguments) -> anyhow::Result<()> {
    let rule = object(effect, &arguments);
    let RuleArguments { role, first, target, .. } = arguments;
    change(&target, PolicyChange::AddRule(NewRule { role, rule, first })).await
}

/// Builds the JSON form of a rule from the command-line arguments.
fn object(effect: &str, arguments: &RuleArguments) -> RuleObject {
    let RuleArguments { action, topics, from, listener, user, client_id, .. } = arguments;
    let action = match action {
        Action::Publish => "publish",
        Action::Subscribe => "subscribe",
        Action::All => "all",
        Action::Retain => "retain",
    };
    let lists = [
        ("topics", topics),
        ("from", from),
        ("listener", listener),
        ("user", user),
        ("client_id", client_id),
    ];
    let fields = lists.into_iter().filter(|(_, texts)| !texts.is_empty());
    let fields = fields.map(|(key, texts)| (key.to_owned(), Value::from(texts.clone())));
    [(effect.to_owned(), Value::from(action))].into_iter().chain(fields).collect()
}

fn list(target: &Target, rights: &AccessPolicy) -> anyhow::Result<()> {
    if target.json {
        return print_json(&rights.roles);
    }
    let mut table = Table::new(&["<ROLE", ">RULES", ">USERS", "<MANAGED BY", ">LIMITS", "<MOUNT POINT"]);
    for role in &rights.roles {
        let users = rights.users.iter().filter(|user| user.roles.contains(&role.name)).count();
        let managed_by = if role.of_file { "auth.policy_file" } else { "ctl" };
        table.row(vec![
            one_line(&role.name),
            role.rules.len().to_string(),
            users.to_string(),
            managed_by.to_owned(),
            role.limits.len().to_string(),
            or_dash(role.mount_point.as_ref()),
        ]);
    }
    print(&table.draw())
}

fn show(target: &Target, rights: &AccessPolicy, name: &str) -> anyhow::Result<()> {
    let role = rights.roles.iter().find(|role| role.name == name);
    let role = role.with_context(|| format!("there is no role {name:?}; see `zwerm ctl role list`"))?;
    if target.json {
        return print_json(role);
    }
    let mut settings = Vec::from_iter(role.mount_point.clone().map(|prefix| ("Mount point", prefix)));
    settings.extend(role_limits(&role.limits).into_iter().map(|limit| ("Limit", limit)));
    print(&(fields(&settings) + &numbered(role)?))
}

fn numbered(role: &RoleRow) -> anyhow::Result<String> {
    if role.rules.is_empty() {
        return Ok(format!("role {} has no rules\n", one_line(&role.name)));
    }
    let mut text = String::new();
    for (at, object) in role.rules.iter().enumerate() {
        let rule =
            rule(object).context("unsupported rule: the node runs a newer version than this command")?;
        text.push_str(&format!("{:>3}  {}\n", at + 1, one_line(&rule.to_string())));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_numbered_from_one() {
        let object = |text| serde_json::from_str(text).unwrap();
        let rules = vec![
            object(r#"{"deny":"all","topic":"home/safe/#"}"#),
            object(r#"{"allow":"subscribe","from":"10.0.0.0/8"}"#),
        ];
        let role = RoleRow {
            name: "plant".to_owned(),
            rules,
            mount_point: None,
            limits: Default::default(),
            of_file: false,
        };
        let wanted = "  1  deny all home/safe/#\n  2  allow subscribe, from 10.0.0.0/8\n";
        assert_eq!(numbered(&role).unwrap(), wanted);
        let newer = RoleRow { rules: vec![object(r#"{"allow":"all","moon":"full"}"#)], ..role };
        assert!(numbered(&newer).unwrap_err().to_string().contains("runs a newer version"));
    }
}
