//! Measures the CPU time that a saturated Socket.IO server spends on an event with an acknowledgment.
//!
//! The clients and the backend are minimal, so that the server is the bottleneck. Without `--mqtt`, the server must
//! acknowledge `message-with-ack` itself. Start at [`measure`].

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BytesMut};
use clap::Args;
use mqttbytes::v4::{Connect, Packet, PubAck, Publish, Subscribe, read};
use mqttbytes::{Error, QoS};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use zwerm_bench::cpu_seconds;

const EXAMPLES: &str = "\
Example:
  cargo run --release -p zwerm-benches -- events --pid PID --ws 127.0.0.1:8083 --mqtt 127.0.0.1:1883

It prints the server's CPU time per event, in microseconds.";

const CLIENTS: u32 = 100;
/// Events in flight per client.
const MAX_INFLIGHT: u32 = 20;
/// Total events per client.
const EVENTS: u32 = 5_000;

const REQUEST: &[u8] =
    b"GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
const EVENT_FILTER: &str = "$io/main/from/+/message-with-ack/#";
const MAX_PACKET_SIZE: usize = 1 << 20;
/// The minimum buffer capacity for a read, in bytes.
const READ_CAPACITY: usize = 64 * 1024;

/// Measure the cost of an acknowledged event on a Socket.IO server
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Process ID of the server
    #[arg(long)]
    pid: u32,
    /// WebSocket address of the server
    #[arg(long, value_name = "HOST:PORT")]
    ws: SocketAddr,
    /// MQTT address of the server, if it is a broker; events are then acknowledged over MQTT
    #[arg(long, value_name = "HOST:PORT")]
    mqtt: Option<SocketAddr>,
}

async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await.with_context(|| address.to_string())?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Waits for data and appends it to `input`.
async fn fill(stream: &mut TcpStream, input: &mut BytesMut) -> Result<()> {
    input.reserve(READ_CAPACITY);
    ensure!(stream.read_buf(input).await? > 0, "the server has closed a connection");
    Ok(())
}

/// Acknowledges each event with its own arguments until the connection fails.
async fn answer(address: SocketAddr) -> Result<()> {
    let mut stream = connect(address).await?;
    let mut input = BytesMut::new();
    let mut output = BytesMut::new();
    let written = Connect::new("answers").write(&mut output).and_then(|_| {
        let subscribe = Subscribe { pkid: 1, ..Subscribe::new(EVENT_FILTER, QoS::AtLeastOnce) };
        subscribe.write(&mut output)
    });
    written.map_err(|error| anyhow::anyhow!("{error:?}"))?;
    loop {
        stream.write_all_buf(&mut output).await?;
        fill(&mut stream, &mut input).await?;
        loop {
            let request = match read(&mut input, MAX_PACKET_SIZE) {
                Ok(Packet::Publish(request)) => request,
                Ok(_) => continue,
                Err(Error::InsufficientBytes(_)) => break,
                Err(error) => bail!("{error:?}"),
            };
            let topic = request.topic.replacen("/from/", "/to/", 1);
            let answer = Publish::from_bytes(topic, QoS::AtMostOnce, request.payload);
            let written =
                PubAck::new(request.pkid).write(&mut output).and_then(|_| answer.write(&mut output));
            written.map_err(|error| anyhow::anyhow!("{error:?}"))?;
        }
    }
}

/// A Socket.IO client and its unprocessed input.
struct Client {
    stream: TcpStream,
    input: BytesMut,
}

/// Appends a short client text frame with an all-zero mask.
fn push_text_frame(output: &mut Vec<u8>, text: std::fmt::Arguments<'_>) -> Result<()> {
    let start = output.len();
    output.extend_from_slice(&[0x81, 0, 0, 0, 0, 0]);
    output.write_fmt(text)?;
    let length = u8::try_from(output.len() - start - 6).ok().filter(|length| *length < 126);
    let length = length.context("too long for a short frame")?;
    *output.get_mut(start + 1).context("no header")? = 0x80 | length;
    Ok(())
}

/// Returns the next server message and the remaining input.
fn next_message(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = match input {
        [_, 126, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]).into(), rest),
        [_, length, rest @ ..] if *length < 126 => ((*length).into(), rest),
        _ => return None,
    };
    rest.split_at_checked(length)
}

impl Client {
    async fn connect(address: SocketAddr) -> Result<Self> {
        let mut client = Self { stream: connect(address).await?, input: BytesMut::new() };
        client.stream.write_all(REQUEST).await?;
        client.read_until(b"\r\n\r\n").await?;
        let end = client.input.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap_or_default();
        client.input.advance(end + 4);
        let mut hello = Vec::new();
        push_text_frame(&mut hello, format_args!("40"))?;
        client.stream.write_all(&hello).await?;
        client.read_until(b"40{").await?;
        client.input.clear();
        Ok(client)
    }

    async fn read_until(&mut self, pattern: &[u8]) -> Result<()> {
        while !self.input.windows(pattern.len()).any(|bytes| bytes == pattern) {
            fill(&mut self.stream, &mut self.input).await?;
        }
        Ok(())
    }

    /// Sends all events, keeping `MAX_INFLIGHT` of them in flight.
    async fn run(mut self) -> Result<()> {
        let mut sent = 0;
        let mut answered = 0;
        let mut output = Vec::new();
        let next = |sent: &mut u32, output: &mut Vec<u8>| {
            *sent += 1;
            push_text_frame(output, format_args!("42{sent}[\"message-with-ack\",{{\"title\":\"milk\"}}]"))
        };
        while sent < MAX_INFLIGHT {
            next(&mut sent, &mut output)?;
        }
        while answered < EVENTS {
            self.stream.write_all(&output).await?;
            output.clear();
            fill(&mut self.stream, &mut self.input).await?;
            let mut rest = &*self.input;
            while let Some((message, remainder)) = next_message(rest) {
                rest = remainder;
                if message.starts_with(b"43") {
                    answered += 1;
                    if sent < EVENTS {
                        next(&mut sent, &mut output)?;
                    }
                } else if message == b"2" {
                    push_text_frame(&mut output, format_args!("3"))?;
                }
            }
            let read = self.input.len() - rest.len();
            self.input.advance(read);
        }
        Ok(())
    }
}

/// Returns the CPU time per event and the events per second.
async fn measure(arguments: Arguments) -> Result<(Duration, f64)> {
    let mut backend = JoinSet::new();
    if let Some(address) = arguments.mqtt {
        backend.spawn(answer(address));
        sleep(Duration::from_millis(500)).await;
    }
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(Client::connect(arguments.ws).await?);
    }
    sleep(Duration::from_millis(500)).await;
    let before = cpu_seconds(arguments.pid)?;
    let started = Instant::now();
    let mut tasks: JoinSet<_> = clients.into_iter().map(Client::run).collect();
    while let Some(request) = tasks.join_next().await {
        request??;
    }
    let used = cpu_seconds(arguments.pid)? - before;
    Ok((used / (CLIENTS * EVENTS), f64::from(CLIENTS * EVENTS) / started.elapsed().as_secs_f64()))
}

#[tokio::main(worker_threads = 2)]
pub(crate) async fn run(arguments: Arguments) -> Result<()> {
    let measured = timeout(Duration::from_secs(120), measure(arguments)).await;
    let (each, rate) =
        measured.context("timed out: not all events were acknowledged within two minutes")??;
    eprintln!("{rate:.0} events per second");
    println!("{:.1}", each.as_secs_f64() * 1e6);
    Ok(())
}
