//! Generates example messages. Each field's value depends only on its number and type, so that a golden sample can be
//! verified later. Start at `example`.

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value};

/// Returns a message with as many of `fields` set as oneofs allow, and the numbers of those fields.
pub(crate) fn example(
    descriptor: &MessageDescriptor,
    fields: &[FieldDescriptor],
) -> (DynamicMessage, Vec<u32>) {
    let mut message = DynamicMessage::new(descriptor.clone());
    let mut set: Vec<FieldDescriptor> = Vec::new();
    for field in fields {
        let oneof = field.containing_oneof();
        if oneof.is_some() && set.iter().any(|other| other.containing_oneof() == oneof) {
            continue;
        }
        message.set_field(field, example_value(field));
        set.push(field.clone());
    }
    (message, set.iter().map(FieldDescriptor::number).collect())
}

/// Returns the example value of a field.
pub(crate) fn example_value(field: &FieldDescriptor) -> Value {
    let one = |salt: u32| match field.kind() {
        Kind::Message(descriptor) => Value::Message(nested_example(&descriptor)),
        kind => scalar(&kind, 100 * field.number() + salt),
    };
    if field.is_list() { Value::List(vec![one(0), one(1)]) } else { one(0) }
}

/// Returns a nested message with its first singular scalar field set, if it has one.
fn nested_example(descriptor: &MessageDescriptor) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    let first = descriptor.fields().find(|field| field.kind().as_message().is_none() && !field.is_list());
    if let Some(field) = first {
        message.set_field(&field, example_value(&field));
    }
    debug_assert_eq!(&message.descriptor(), descriptor);
    message
}

fn scalar(kind: &Kind, number: u32) -> Value {
    let signed = i32::try_from(number).unwrap_or(i32::MAX);
    match kind {
        Kind::Bool => Value::Bool(true),
        Kind::String => Value::String(format!("text {number}")),
        Kind::Bytes => Value::Bytes(format!("bytes {number}").into_bytes().into()),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(number),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(number.into()),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(signed),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(signed.into()),
        Kind::Float => Value::F32(1.5),
        Kind::Double => Value::F64(1.5),
        Kind::Enum(values) => {
            // Uses the lowest positive value, because the highest changes when a value is added.
            let first = values.values().map(|value| value.number()).filter(|number| *number > 0).min();
            Value::EnumNumber(first.unwrap_or_default())
        }
        Kind::Message(descriptor) => Value::Message(nested_example(descriptor)),
    }
}
