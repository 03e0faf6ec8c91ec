//! A socketioxide implementation of the part of `../reference.js` that `../figures.js` measures. Usage: `oxide PORT`.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::Value;
use socketioxide::SocketIo;
use socketioxide::extract::{AckSender, Data, SocketRef};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

async fn connected(socket: SocketRef) {
    socket.on("message-with-ack", async |Data::<Value>(data), ack: AckSender| drop(ack.send(&data)));
    socket.on("tell-all", async |io: SocketIo, Data::<(String, Value)>((event, data))| {
        drop(io.emit(event, &data).await);
    });
}

#[tokio::main]
async fn main() -> std::io::Result<()> {
    let port = std::env::args().nth(1).and_then(|port| port.parse().ok()).unwrap_or(3000);
    let (layer, io) = SocketIo::builder()
        .ping_interval(Duration::from_secs(25))
        .ping_timeout(Duration::from_secs(20))
        // socketioxide drops packets that do not fit in this buffer.
        .max_buffer_size(10_000)
        .build_layer();
    io.ns("/", connected);
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    axum::serve(listener, axum::Router::new().layer(layer)).await
}
