#!/usr/bin/env bash
# A node of its own for figures.js, with an empty folder: figures.sh PORT MQTT HTTP PEERS, four ports
# ZWERM=PROGRAM names the program; without, it is the one on the PATH.
set -euo pipefail
folder=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)/target/figures
rm -rf "$folder"
mkdir -p "$folder"
cat >"$folder/zwerm.toml" <<T
[node]
data_dir = "$folder/data"
[[listener]]
kind = "ws"
bind = "127.0.0.1:$1"
[[listener]]
kind = "mqtt"
bind = "127.0.0.1:$2"
[http]
bind = "127.0.0.1:$3"
[cluster]
listen = "127.0.0.1:$4"
[limits]
connect_rate = 5000
connect_burst = 5000
T
exec "${ZWERM:-zwerm}" serve --config "$folder/zwerm.toml"
