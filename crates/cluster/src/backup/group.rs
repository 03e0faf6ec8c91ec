//! Writes the chunks of one group of an archive to a blocking output.

use std::io::{self, Write};

use prost::Message as _;

use super::PAGE_BYTES;
use super::format::{EncodedMessages, Writer};
use super::proto::{GroupEnd, Messages, Numbered};

/// Writes a state and its messages, which must come in the order of their numbers. Holds one page of messages in memory.
pub(super) fn write_group(
    group: u32,
    state: &[u8],
    messages: impl IntoIterator<Item = io::Result<Numbered>>,
    writer: &mut Writer,
    out: &mut impl Write,
) -> io::Result<()> {
    out.write_all(&writer.group(group))?;
    for part in state.chunks(PAGE_BYTES) {
        out.write_all(&writer.state(part))?;
    }
    let mut page = Messages::default();
    let mut bytes = 0;
    let mut count = 0;
    let mut messages = messages.into_iter().peekable();
    while let Some(message) = messages.next().transpose()? {
        (bytes, count) = (bytes + message.message.len(), count + 1);
        page.messages.push(message);
        if bytes >= PAGE_BYTES || messages.peek().is_none() {
            let full = EncodedMessages(std::mem::take(&mut page).encode_to_vec().into());
            out.write_all(&writer.messages(&full))?;
            bytes = 0;
        }
    }
    out.write_all(&writer.group_end(GroupEnd { group, messages: count }))
}
