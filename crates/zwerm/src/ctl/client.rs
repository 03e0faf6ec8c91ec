//! `zwerm ctl client`: lists and inspects clients, disconnects them, and deletes their sessions.
//!
//! `client_text` formats the results. Start at [`run`].

use clap::{Args, Subcommand};
use zwerm_access::{MOUNT_PREFIX, Mount};
use zwerm_api_types::{
    ClientDetail, ClientEvent, ClientRow, ClientsQuery, DeleteClientRequest, DeletedClient, Disconnected,
    FilterQuery, Page, QueueQuery, RemovedSubscription,
};
use zwerm_http_client::HttpError;
use zwerm_terminal::{note, one_line, print, print_json};

use super::bulk::{Bulk, Confirmation, Verb};
use super::client_filter::ClientFilter;
use super::client_text;
use super::listing::{Limit, Listing, report_missing};
use super::target::{INSPECT_TIMEOUT, Target, client_path, with_query};
use super::values::now_ms;

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl client list --prefix pump-           list the clients whose ID starts with pump-
  zwerm ctl client show pump-7                   show its connection, session and subscriptions
  zwerm ctl client queue pump-7                  list the messages that wait for it
  zwerm ctl client events pump-7                 show when it connected, and why it was disconnected
  zwerm ctl client kick pump-7                   disconnect it, and keep its session
  zwerm ctl client delete pump-7                 delete its session with its queue";

const LIST: &str = "\
Examples:
  zwerm ctl client list                          list connected clients and offline sessions, sorted by ID
  zwerm ctl client list --prefix pump- --node node-2
  zwerm ctl client list --contains 4F2A          find a client by a part of its ID
  zwerm ctl client list --offline --min-queued 1000
  zwerm ctl client list --detail                 add the user, address and protocol version
  zwerm ctl client list --json | jq -r '.[].id'

FOR is how long the client has been connected or offline. A client is listed if it satisfies all options.";

const SHOW: &str = "\
Examples:
  zwerm ctl client show pump-7
  zwerm ctl client show pump-7 --json | jq -r '.subscriptions[].filter'

A client without a persistent session exists only while it is connected. `zwerm ctl client events` also knows clients
that are gone.";

const QUEUE: &str = "\
Examples:
  zwerm ctl client queue pump-7                  list the waiting messages, oldest first
  zwerm ctl client queue pump-7 --limit 5 --payload

Listing a queue does not change it. A message stays in the queue until the client has acknowledged it.";

const EVENTS: &str = "\
Examples:
  zwerm ctl client events pump-7                 show its connections, denials and drops, newest last
  zwerm ctl client events pump-7 --json | jq '.[] | select(.kind == \"taken_over\")'

Each node keeps its recent events in memory, and loses them when it restarts.";

const KICK: &str = "\
Examples:
  zwerm ctl client kick pump-7                   close the connection of pump-7
  zwerm ctl client kick --address 10.0.4.0/24    count the matching clients, and ask before disconnecting them

An MQTT 5 client receives 0x98 (Administrative action). A persistent session and its queue are kept. Most clients connect
again at once; `zwerm ctl ban add` prevents that.";

const DELETE: &str = "\
Examples:
  zwerm ctl client delete pump-7                 delete the session of pump-7 with its subscriptions and its queue
  zwerm ctl client delete --prefix test- --offline --yes
  zwerm ctl client delete --offline-for 30d      count the abandoned sessions, and ask before deleting them
  zwerm ctl client delete pump-7 --json --http http://10.0.0.1:8080

The queued messages are lost. A connected client is disconnected (MQTT 5: 0x8E) and its will is published. It may connect
again and start a new session; `zwerm ctl ban add` prevents that. The command also works when the disks are full, and
`zwerm status` then lists the largest queues.";

const PURGE: &str = "\
Examples:
  zwerm ctl client purge pump-7                  count the queued messages, and ask before deleting them
  zwerm ctl client purge pump-7 --yes

A connected client stays connected, and can still receive the messages that were already on their way.";

const UNSUBSCRIBE: &str = "\
Examples:
  zwerm ctl client unsubscribe pump-7 'plant/#'
  zwerm ctl client unsubscribe worker-1 '$share/workers/jobs'

Write the filter as `zwerm ctl client show` lists it. The client stays connected and is not told, and can subscribe again.
Messages that are already queued stay; `zwerm ctl client purge` deletes them.";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List connected clients and the persistent sessions of offline clients
    #[command(after_help = LIST)]
    List(ListArguments),
    /// Show a client's connection, session and subscriptions
    #[command(after_help = SHOW)]
    Show(OneClient),
    /// List the messages that wait for a client
    #[command(after_help = QUEUE)]
    Queue(QueueArguments),
    /// Show a client's recent connections, disconnections, denials and drops
    #[command(after_help = EVENTS)]
    Events(OneClient),
    /// Disconnect one or many clients, and keep their persistent sessions
    #[command(after_help = KICK)]
    Kick(Selection),
    /// Disconnect one or many clients, and delete their sessions and queues
    #[command(after_help = DELETE)]
    Delete(Selection),
    /// Delete the queued messages of a persistent session, and keep its subscriptions
    #[command(after_help = PURGE)]
    Purge(PurgeArguments),
    /// Remove one subscription of a connected or offline client
    #[command(after_help = UNSUBSCRIBE)]
    Unsubscribe(UnsubscribeArguments),
}

#[derive(Debug, Args)]
pub(super) struct UnsubscribeArguments {
    #[command(flatten)]
    client: OneClient,
    /// Topic filter of the subscription
    filter: String,
}

#[derive(Debug, Args)]
pub(super) struct ListArguments {
    #[command(flatten)]
    filter: ClientFilter,
    /// Add the details of each connection
    #[arg(long)]
    detail: bool,
    #[command(flatten)]
    limit: Limit,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct OneClient {
    /// Client ID
    #[arg(value_name = "ID")]
    client_id: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct QueueArguments {
    /// Show the beginning of each payload (4 KiB with --json)
    #[arg(long)]
    payload: bool,
    #[command(flatten)]
    limit: Limit,
    #[command(flatten)]
    client: OneClient,
}

#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Client ID; without it, the options select the clients
    #[arg(value_name = "ID", required_unless_present_any = ["filter", "all"], conflicts_with_all = ["filter", "all", "dry_run"])]
    client_id: Option<String>,
    #[command(flatten)]
    filter: ClientFilter,
    /// Select all clients
    #[arg(long, conflicts_with = "filter")]
    all: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct PurgeArguments {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    client: OneClient,
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::List(arguments) => list(arguments).await,
        Command::Show(client) => naming_mounted(&client, show(&client).await).await,
        Command::Queue(arguments) => queue(arguments).await,
        Command::Events(client) => events(client).await,
        Command::Kick(Selection { client_id: Some(client_id), target, .. }) => {
            let client = OneClient { client_id, target };
            naming_mounted(&client, kick(&client).await).await
        }
        Command::Kick(many) => {
            change_many(many, "/api/v1/bulk/clients/disconnect", Verb::DISCONNECT, "client").await
        }
        Command::Delete(Selection { client_id: Some(client_id), target, .. }) => {
            let client = OneClient { client_id, target };
            naming_mounted(&client, delete(&client).await).await
        }
        Command::Delete(many) => {
            change_many(many, "/api/v1/bulk/clients/delete", Verb::DELETE, "session").await
        }
        Command::Unsubscribe(UnsubscribeArguments { client, filter }) => {
            naming_mounted(&client, unsubscribe(&client, filter).await).await
        }
        Command::Purge(PurgeArguments { confirmation, client }) => {
            let path = client_path(&client.client_id, "/queue/purge")?;
            Bulk { path, verb: Verb::DELETE, noun: "queued message" }.run(&client.target, confirmation).await
        }
    }
}

async fn change_many(
    selection: Selection,
    route: &str,
    verb: Verb,
    noun: &'static str,
) -> anyhow::Result<()> {
    let Selection { filter, all, confirmation, target, .. } = selection;
    let path = with_query(&with_query(route, &ClientsQuery::from(filter))?, &[("all", all)])?;
    Bulk { path, verb, noun }.run(&target, confirmation).await
}

async fn list(arguments: ListArguments) -> anyhow::Result<()> {
    let ListArguments { filter, detail, limit, target } = arguments;
    let filters = ClientsQuery::from(filter);
    let if_empty =
        if filters == ClientsQuery::default() { "there are no clients" } else { "no client matches" };
    let path = with_query("/api/v1/clients", &ClientsQuery { detail: detail.then_some(true), ..filters })?;
    let (node, _) = target.any().await?;
    let listing =
        Listing { path, limit, json: target.json, headings: client_text::headings(detail), if_empty };
    listing.print(&node, |client| client_text::row(client, detail, now_ms())).await
}

async fn show(OneClient { client_id, target }: &OneClient) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let client: ClientDetail = node.inspect(&client_path(client_id, "")?).await?;
    report_missing(&client.missing);
    if target.json { print_json(&client) } else { print(&client_text::describe(&client, now_ms())) }
}

async fn queue(arguments: QueueArguments) -> anyhow::Result<()> {
    let QueueArguments { payload, limit, client: OneClient { client_id, target } } = arguments;
    let query = QueueQuery { payload: payload.then_some(true), ..QueueQuery::default() };
    let listing = Listing {
        path: with_query(&client_path(&client_id, "/queue")?, &query)?,
        limit,
        json: target.json,
        headings: client_text::queue_headings(payload),
        if_empty: &format!("no messages are waiting for \"{client_id}\""),
    };
    let (node, _) = target.any().await?;
    listing.print(&node, |message| client_text::queue_row(message, now_ms())).await
}

async fn events(OneClient { client_id, target }: OneClient) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let events: Page<ClientEvent> = node.inspect(&client_path(&client_id, "/events")?).await?;
    report_missing(&events.missing);
    if target.json {
        return print_json(&events.items);
    }
    if events.items.is_empty() {
        note(&format!("no node remembers an event of \"{client_id}\""));
    }
    print(&client_text::events(&events.items))
}

/// Adds to a failure the full IDs of the clients with a mount point that have sent this ID.
async fn naming_mounted(
    OneClient { client_id, target }: &OneClient,
    outcome: anyhow::Result<()>,
) -> anyhow::Result<()> {
    let Err(error) = outcome else { return Ok(()) };
    if error.downcast_ref::<HttpError>().is_some() {
        return Err(error);
    }
    let query = ClientsQuery {
        prefix: Some(MOUNT_PREFIX.to_owned()),
        contains: Some(format!("//{client_id}")),
        ..ClientsQuery::default()
    };
    let search = async {
        target.any().await?.0.inspect::<Page<ClientRow>>(&with_query("/api/v1/clients", &query)?).await
    };
    let found = search.await.map(|page| page.items).unwrap_or_default();
    let namesakes = found.iter().filter(|row| Mount::split_client_id(&row.id).1 == client_id).take(5);
    let ids: Vec<_> = namesakes.map(|row| format!("'{}'", one_line(&row.id))).collect();
    if ids.is_empty() {
        return Err(error);
    }
    anyhow::bail!("{error:#}; a client with a mount point needs its full ID: {}", ids.join(", "))
}

async fn kick(OneClient { client_id, target }: &OneClient) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let kicked: Disconnected = node.delete(&client_path(client_id, "/connection")?).await?;
    if target.json {
        return print_json(&kicked);
    }
    let id = one_line(&kicked.client_id);
    print(&if kicked.was_connected {
        format!("disconnected \"{id}\"\n")
    } else {
        format!("nothing to change: \"{id}\" is not connected\n")
    })
}

async fn unsubscribe(OneClient { client_id, target }: &OneClient, filter: String) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let path = with_query(&client_path(client_id, "/subscriptions")?, &FilterQuery { filter })?;
    let removed: RemovedSubscription = node.delete(&path).await?;
    if target.json {
        return print_json(&removed);
    }
    print(&format!(
        "removed the subscription of \"{}\" to \"{}\"\n",
        one_line(client_id),
        one_line(&removed.filter)
    ))
}

async fn delete(OneClient { client_id, target }: &OneClient) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let deleted: DeletedClient = node
        .send("/api/v1/client/delete", &DeleteClientRequest { client_id: client_id.clone() }, INSPECT_TIMEOUT)
        .await?;
    if target.json {
        return print_json(&deleted);
    }
    let disconnected = if deleted.was_connected { " and disconnected the client" } else { "" };
    print(&format!("deleted the session of \"{}\"{disconnected}\n", one_line(&deleted.client_id)))
}
