/** The options of `createAdapter`, their defaults and their validation. */
import type { ConnectionOptions } from "node:tls";

/** The options of `tls.connect` that apply to `mqtts://` and `wss://` addresses. */
export type TlsOptions = Pick<
  ConnectionOptions,
  "ca" | "cert" | "key" | "pfx" | "passphrase" | "servername" | "rejectUnauthorized"
>;

/** The options of `createAdapter`. All durations are in milliseconds. */
export interface AdapterOptions {
  /** The start of the MQTT topics. Only servers with the same prefix exchange events. Default: `socket.io`. */
  prefix?: string | undefined;
  /** The user name. Credentials in an address take precedence. */
  username?: string | undefined;
  /** A password or a JWT. A function is called before each connection attempt, and can return a fresh token. */
  password?: string | (() => string | Promise<string>) | undefined;
  /** The trusted certificates, and the client certificate. */
  tls?: TlsOptions | undefined;
  /** How long a node may take to respond before the adapter tries the next one. Default: 5,000. */
  failoverTimeout?: number | undefined;
  /** How often this server announces itself to the others. Default: 5,000. */
  heartbeatInterval?: number | undefined;
  /** How long a server may be silent before requests stop waiting for it. Default: 20,000. */
  heartbeatTimeout?: number | undefined;
  /** How long this server may be disconnected before the others stop waiting for it. Default: 2,000. */
  exitTimeout?: number | undefined;
  /** How long `fetchSockets`, `allRooms` and `serverSideEmit` wait for responses. Default: 25,000. */
  requestsTimeout?: number | undefined;
  /** How long zwerm keeps messages for this server while it is disconnected. Default: 120,000. */
  sessionExpiry?: number | undefined;
  /** How long closing waits for pending requests, and then again for queued messages to be sent. Default: 10,000. */
  closeTimeout?: number | undefined;
  /** The size of the outgoing queue. When it is full, the oldest messages are dropped. Default: 64 MiB. */
  maxQueueBytes?: number | undefined;
}

const NUMBER_DEFAULTS = {
  failoverTimeout: 5_000,
  heartbeatInterval: 5_000,
  heartbeatTimeout: 20_000,
  exitTimeout: 2_000,
  // This exceeds `heartbeatTimeout`, so that a request still succeeds when another server falls silent without a will.
  requestsTimeout: 25_000,
  sessionExpiry: 120_000,
  closeTimeout: 10_000,
  maxQueueBytes: 64 * 1024 * 1024,
};
const OPTION_NAMES = ["prefix", "username", "password", "tls", ...Object.keys(NUMBER_DEFAULTS)];
/** The longest delay that the timers of Node.js support. */
const MAX_NUMBER = 2 ** 31 - 1;
const MAX_PREFIX_BYTES = 200;
const TLS_PROTOCOLS = ["mqtts:", "wss:"];
const PROTOCOLS = ["mqtt:", "ws:", ...TLS_PROTOCOLS];

/** The address of a node. */
export interface Address {
  url: string;
  /** The URL without credentials and query, for events and errors. */
  label: string;
}

type Numbers = typeof NUMBER_DEFAULTS;

/** Validated options with their defaults. */
export interface Settings extends Numbers, Pick<AdapterOptions, "username" | "password" | "tls"> {
  addresses: Address[];
  prefix: string;
}

/** Validates the arguments of `createAdapter`, and throws a TypeError for the first invalid one. */
export function resolveOptions(urls: unknown, options: AdapterOptions): Settings {
  const { username, password, tls, prefix = "socket.io" } = options;
  const list: unknown[] = Array.isArray(urls) ? urls : [urls];
  if (list.length === 0) throw new TypeError('missing address: expected at least one, such as "mqtt://zwerm-1:1883"');
  const addresses = list.map((url, index) => parseAddress(url, index, tls !== undefined));
  const unknown = Object.keys(options).find((name) => !OPTION_NAMES.includes(name));
  if (unknown !== undefined) {
    throw new TypeError(`unknown option "${unknown}": expected one of ${OPTION_NAMES.join(", ")}`);
  }
  if (password !== undefined && username === undefined) {
    throw new TypeError("missing username: set it together with password");
  }
  checkPrefix(prefix);
  return { ...resolveNumbers(options), addresses, prefix, username, password, tls };
}

function parseAddress(url: unknown, index: number, requireTls: boolean): Address {
  const parsed = typeof url === "string" && URL.canParse(url) ? new URL(url) : undefined;
  // The text is not quoted, because it may contain a password.
  if (!parsed?.hostname || !PROTOCOLS.includes(parsed.protocol)) {
    throw new TypeError(
      `invalid address at index ${index}: expected an mqtt, mqtts, ws or wss URL such as "mqtt://zwerm-1:1883"`,
    );
  }
  const label = `${parsed.protocol}//${parsed.host}${parsed.pathname}`;
  if (requireTls && !TLS_PROTOCOLS.includes(parsed.protocol)) {
    throw new TypeError(`invalid address "${label}": the option tls requires mqtts:// or wss://`);
  }
  return { url: parsed.href, label };
}

function checkPrefix(prefix: unknown): void {
  const valid = typeof prefix === "string" && /^(?!\$)[^+#\p{C}]+$/u.test(prefix);
  if (!valid || Buffer.byteLength(prefix) > MAX_PREFIX_BYTES) {
    throw new TypeError(
      `invalid prefix ${JSON.stringify(prefix)}: expected 1 to ${MAX_PREFIX_BYTES} bytes ` +
        'without "+", "#", control characters or a leading "$"',
    );
  }
}

function resolveNumbers(options: AdapterOptions): Numbers {
  const numbers = { ...NUMBER_DEFAULTS };
  for (const name of Object.keys(numbers) as (keyof Numbers)[]) {
    const value = options[name] ?? numbers[name];
    if (!Number.isInteger(value) || value < 1 || value > MAX_NUMBER) {
      throw new TypeError(`invalid ${name} ${String(value)}: expected an integer from 1 to ${MAX_NUMBER}`);
    }
    numbers[name] = value;
  }
  if (numbers.heartbeatTimeout <= numbers.heartbeatInterval) {
    throw new TypeError(
      `invalid heartbeatTimeout ${numbers.heartbeatTimeout}: it must exceed heartbeatInterval (${numbers.heartbeatInterval})`,
    );
  }
  return numbers;
}
