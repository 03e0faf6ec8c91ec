// The parts of the HTTP API that the dashboard uses, for the type checker. crates/api-types defines and documents them.

declare namespace Api {
  type Role = "read" | "operate" | "admin";
  type CheckResult = "ok" | "warning" | "failed";

  interface Caller { name: string; role: Role; logged_in: boolean; node: string }
  interface Missing { name: string; reason: string; message: string }
  interface Page<T> { items: T[]; next: string | null; version?: number }
  interface BulkResult { count: number; examples: string[]; next: string | null; missing: Missing[] }

  interface Cluster {
    cluster_id: string | null;
    served_by: string;
    now_ms: number;
    health: "healthy" | "warning" | "critical";
    summary: string;
    levels: { cluster: number; newest: number; held_back_by: string[] };
    replicas: number;
    quorum: { all: number; unavailable: number; one_failure_away: number };
    totals: {
      connected: number;
      persistent_sessions: number;
      offline_sessions: number;
      retained: number;
      queued_messages: number;
      queued_bytes: number;
      drops_per_s: Record<string, number>;
      publish_ack_p99_ms: number | null;
    };
    rates: Rates;
    nodes: Node[];
    shards: Shard[];
    alarms: Alarm[];
  }
  interface Rates { messages_in: number; messages_out: number; bytes_in: number; bytes_out: number }
  interface Node {
    id: string;
    name: string;
    zone: string | null;
    state: "up" | "down";
    suspended: boolean;
    last_suspension: { symptom: "silence" | "disk" | "lag" | "link"; peer: string | null; since_ms: number } | null;
    draining: boolean;
    leaving: boolean;
    damaged: boolean;
    full: boolean;
    since_ms: number;
    mqtt_addr: string;
    http_addr: string;
    memory_bytes: number | null;
    memory_limit_bytes: number | null;
    status: {
      version: string;
      node: { uptime_s: number };
      drain: { state: "serving" | "draining" | "drained" };
      sessions: { connected: number };
      rates: Rates;
      storage: { space: { state: "ok" | "low" | "full"; total_bytes: number; free_bytes: number } | null };
    } | null;
  }
  interface Shard {
    group: string;
    leader: string | null;
    replicas: { node: string; voter: boolean; lag: number | null }[];
    moving: boolean;
  }
  interface Alarm {
    name: string;
    severity: "warning" | "critical";
    node: string | null;
    since_ms: number;
    message: string;
    remedy: string;
    connector: string | null;
  }
  interface EndedAlarm extends Alarm { ended_ms: number }
  interface History { interval_s: number; nodes: { samples: Sample[] }[] }
  interface Sample {
    at_ms: number;
    connected: number;
    messages_in_per_s: number;
    messages_out_per_s: number;
    drops_per_s: Record<string, number>;
    queued_messages: number;
  }
  interface Top {
    busiest: { name: string; messages_per_s: number; bytes_per_s: number }[];
    slow: { client_id: string; queued_messages: number; oldest_ms: number | null; cause: string }[];
    missing: Missing[];
  }

  interface Client {
    id: string;
    mount_point?: string | null;
    protocol: "mqtt" | "socketio" | "connector";
    node: { name: string } | null;
    connected: boolean;
    since_ms: number | null;
    persistent: boolean;
    expires_ms: number | null;
    subscription_count: number | null;
    queued_messages: number;
    queued_bytes: number;
    connection: Connection | null;
  }
  interface Connection {
    address: string | null;
    user: string | null;
    version: string;
    transport: string;
    keep_alive_s: number;
    session_expiry_s: number;
    in_flight: number;
    in_flight_limit: number;
    write_blocked: boolean;
    messages_in: number;
    messages_out: number;
    in_per_s: number;
    out_per_s: number;
    drops: { reason: string; count: number }[];
    limits?: Limits;
    socket: { id: string; namespace: string; rooms: string[] } | null;
  }
  interface ClientDetail extends Client {
    shard: number;
    subscriptions: Subscription[];
    will_topic: string | null;
    queue_limit_messages: number | null;
  }
  interface Subscription {
    client_id: string;
    filter: string;
    qos: number;
    no_local: boolean;
    retain_as_published: boolean;
    identifier: number | null;
    persistent: boolean;
  }
  interface ClientEvent { at_ms: number; node: string; kind: string; detail: string; topic: string | null }
  interface Explanation {
    result: CheckResult;
    answer: string;
    checks: { name: string; result: CheckResult; message: string; remedy: string | null }[];
    missing: Missing[];
  }

  interface Payload { text: string | null; base64: string | null; truncated: boolean }
  interface StoredMessage {
    topic: string;
    qos: number;
    size: number;
    publisher: string;
    received_ms: number | null;
    expires_ms: number | null;
  }
  interface QueuedMessage extends StoredMessage { position: number; persistent: boolean; payload: Payload | null }
  interface RetainedMessage extends StoredMessage {
    payload: Payload;
    properties: {
      content_type: string | null;
      response_topic: string | null;
      user_properties: { name: string; value: string }[];
    };
  }
  interface TopicLevel {
    name: string;
    topic: string;
    message: StoredMessage | null;
    descendants: number;
    descendants_exact: boolean;
  }
  interface Published { results: { accepted: boolean; reason_code: number; reason: string }[] }

  interface TraceRecord {
    type: "record";
    at_us: number;
    node: string;
    step: string;
    client: string | null;
    detail: string | null;
    packet_id: number | null;
    message: TracedMessage | null;
  }
  interface TracedMessage {
    id: string;
    topic: string;
    publisher: string;
    qos: number;
    retain: boolean;
    size: number;
    payload: Payload | null;
  }
  type TraceItem =
    | TraceRecord
    | { type: "started"; nodes: string[]; missing: Missing[]; ends_ms: number }
    | { type: "skipped"; count: number }
    | ({ type: "lost" } & Missing)
    | { type: "idle" | "ended" };

  interface Connector {
    name: string;
    type: string;
    state: string;
    paused_reason: string | null;
    definition: Record<string, unknown>;
    changed_ms: number;
    lag_messages: number;
    dead_letters: number;
    not_queued: number;
    workers: ConnectorWorker[];
    missing_files: { node: { name: string }; problem: string }[];
  }
  interface ConnectorWorker {
    index: number;
    client_id: string;
    node: { name: string };
    state: string;
    since_ms: number;
    remote: string | null;
    lag_messages: number;
    queue_usage: number;
    delivered: number;
    unconfirmed: number;
    dropped: number | null;
    filtered: number;
    received: number;
    skipped: Record<string, number>;
    recent_errors: { at_ms: number; message: string }[];
    recent_skipped: { at_ms: number; topic: string; reason: string; detail: string }[];
  }
  interface DeadLetter { position: number; topic: string; dead_letter: { at_ms: number; reason: string; detail: string } }
  interface ConnectorTest { node: { name: string }; steps: string[]; warnings: string[]; error: string | null }

  type Rule = Record<string, string | string[]>;
  type Limits = Record<string, number>;
  interface AclRole { name: string; rules: Rule[]; mount_point?: string; limits?: Limits; of_file: boolean }
  interface ClearedCaches { cleared: string[]; failed: { node: string; error: string }[]; missing: Missing[] }
  interface Roles { version: number; roles: AclRole[] }
  interface User {
    name: string;
    roles: string[];
    client_ids: string[];
    disabled: boolean;
    has_password: boolean;
    of_file: boolean;
  }
  interface Ban { on: Record<string, string>; until_ms: number | null; reason: string }
  interface ChangeOutcome {
    version: number;
    changed: { what: string; name: string; is: "new" | "changed" | "deleted"; details: string[] }[];
    warnings: string[];
  }
  interface AclTest { verdict: "allowed" | "filtered" | "refused" | "depends"; reason: string; notes: string[] }
  interface Denial {
    at_ms: number;
    node: string;
    times: number;
    what: string;
    client_id: string;
    user: string | null;
    topic: string;
    reason: string;
  }
  interface PolicyAudit { changes: { at_ms: number; version: number; by: string; what: string[] }[] }
  interface Token { name: string; role: Role; created_ms: number; expires_ms: number | null }
  interface Action {
    at_ms: number;
    node: string;
    by: string;
    method: string;
    route: string;
    object: string | null;
    status: number;
  }
}
