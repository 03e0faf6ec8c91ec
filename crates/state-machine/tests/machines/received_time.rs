//! The time at which a queued or retained message was stored.

use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::*;
use zwerm_wire::TopicName;

use crate::commands::*;

#[test]
fn stored_messages_have_the_time_of_their_command() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&durable()).epoch;
    let to = |filter: &str| Subscription { filter: filter.into(), qos: 1, ..Subscription::default() };
    shard.subscribe("client", epoch, &[to("plain"), to("$share/g/shared")]);
    let on = |topic| Some(message(topic, "x"));
    let groups = vec!["$share/g/shared".to_owned()];
    let commands = [
        Command::Enqueue(Enqueue { message: on("plain"), plain: true, ..Enqueue::default() }),
        Command::Enqueue(Enqueue { message: on("shared"), groups, ..Enqueue::default() }),
        Command::Deliver(Deliver {
            client_id: "client".into(),
            message: on("a"),
            qos: 1,
            ..Deliver::default()
        }),
        Command::Retain(Retain { message: on("small"), ..Retain::default() }),
        Command::Retain(Retain { message: on("large"), out_of_line: true, ..Retain::default() }),
    ];
    let commands = commands.map(|command| shard_command(0, command)).into();
    let mut batch = ShardBatch { commands, ..ShardBatch::default() };
    batch.set_time(NOW + 7);
    assert!(batch.commands.iter().all(|command| command.at_ms == NOW + 7));
    shard.shard.apply_batch(&batch);
    shard.take_effects();

    let shard = shard.restored();
    let queued = shard.queue("client", 0).map(|queued| shard.message(queued.message).received_ms);
    let retained = ["small", "large"].map(|topic| {
        let topic = TopicName::new(topic).unwrap();
        shard.retained_message(&topic, NOW).unwrap().message(&topic).received_ms
    });
    assert_eq!(Vec::from_iter(queued.chain(retained)), [NOW + 7; 5]);
}
