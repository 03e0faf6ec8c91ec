// The form for the definition of a connector. The main settings of a type have fields, and the others are edited as
// JSON, so that none is lost. Start at `definitionFields`.

import { h } from "../dom.js";
import { FieldError, field, input, lines, select, textarea } from "../widgets/form.js";
import { HIDDEN } from "./connector-secrets.js";

/** @import { Definition } from "./connector-secrets.js" */

/**
 * How a value is entered. An empty field omits its setting.
 * @typedef {object} Kind
 * @property {(name: string) => HTMLInputElement | HTMLTextAreaElement | HTMLSelectElement} control
 * @property {(value: any) => string} format
 * @property {(text: string) => unknown} parse
 */

/** @type {Kind} */
const TEXT = { control: input, format: String, parse: (text) => text.trim() };
/** @type {Kind} */
const TEMPLATE = { control: (name) => textarea(name, ""), format: String, parse: (text) => text };
/** @type {Kind} A number, or text with a unit. */
const AMOUNT = { ...TEXT, parse: (text) => (/^\s*\d{1,15}\s*$/.test(text) ? Number(text) : text.trim()) };
/** @type {Kind} */
const LIST = { ...TEMPLATE, format: (value) => [value].flat().join("\n"), parse: lines };
/** @type {Kind} */
const ONE_OR_LIST = { ...LIST, parse: (text) => (lines(text).length === 1 ? text.trim() : lines(text)) };
/** @type {Kind} The entries of a bridge, if they have nothing but a filter. */
const ROUTES = {
  ...LIST,
  format: (entries) => LIST.format([entries].flat().map((entry) => entry?.filter)),
  parse: (text) => lines(text).map((filter) => ({ filter })),
};

/**
 * @param {string} fallback What applies without the setting.
 * @param {[value: string | boolean, label: string][]} options
 * @returns {Kind}
 */
function choice(fallback, ...options) {
  /** @type {[string, string][]} */
  const shown = options.map(([value, label]) => [`${value}`, label]);
  return {
    control: (name) => select(name, [["", `Default (${fallback})`], ...shown]),
    format: String,
    parse: (text) => options.find(([value]) => `${value}` === text)?.[0],
  };
}

/** @typedef {[key: string, label: string, kind: Kind, hint?: string]} Setting */

const FILE = "The name of a file in the secrets directory of each node.";
/** @type {Setting} */
const FROM = ["from", "Topic filters", LIST, "One on each line, such as plant/+/temp."];
/** @type {Setting} */
const PASSWORD = ["password_file", "Password file", TEXT, FILE];
/** @type {Setting} */
const TLS = ["tls", "TLS", choice("required", [true, "Required"], [false, "Off"])];

/** @type {Record<string, { label: string, settings: Setting[], example: string }>} */
export const TYPES = {
  mqtt: {
    label: "MQTT bridge",
    settings: [
      ["address", "Address", ONE_OR_LIST, "Such as mqtts://broker.example. Further lines are fallbacks."],
      ["out", "Send topics", ROUTES, "One filter on each line."],
      ["in", "Receive topics", ROUTES, "One filter on each line."],
      ["client_id", "Client ID", TEXT, "By default, it is derived from the cluster and the name."],
      ["user", "User", TEXT],
      PASSWORD,
    ],
    example: '{"protocol": "5", "ca": "ca.pem"}',
  },
  webhook: {
    label: "Webhook",
    settings: [
      FROM,
      ["url", "URL", TEXT, "If it contains a key, put it in a file, and set url_file instead."],
      ["secret_file", "Signing secret file", TEXT, FILE],
      ["token_file", "Bearer token file", TEXT, FILE],
      ["template", "Body template", TEMPLATE, "By default, the body is a batch of messages in JSON."],
    ],
    example: '{"where": [{"pointer": "/value", "greater_than": 80}]}',
  },
  postgres: {
    label: "PostgreSQL",
    settings: [
      FROM,
      ["url", "URL", TEXT, "postgres://USER@HOST:5432/DATABASE, without a password."],
      PASSWORD,
      TLS,
      ["table", "Table", TEXT, "By default, mqtt_messages. The connector's test can create it."],
    ],
    example: '{"ca": "ca.pem", "batch": 500}',
  },
  kafka: {
    label: "Kafka",
    settings: [
      FROM,
      ["brokers", "Brokers", LIST, "One HOST:PORT on each line."],
      ["topic", "Kafka topic", TEXT, "A name, or a template such as plant.{topic[2]}."],
      TLS,
      [
        "sasl",
        "SASL",
        choice("none", ["plain", "PLAIN"], ["scram-sha-256", "SCRAM-SHA-256"], ["scram-sha-512", "SCRAM-SHA-512"]),
      ],
      ["user", "User", TEXT],
      PASSWORD,
    ],
    example: '{"key": "{topic}", "compression": "zstd"}',
  },
  republish: {
    label: "Republish",
    settings: [
      FROM,
      ["topic", "New topic", TEXT, "A template, such as alarms/{topic[2]}."],
      ["payload", "New payload", TEMPLATE, "A template. By default, the original payload."],
    ],
    example: '{"where": [{"pointer": "/value", "greater_than": 80}]}',
  },
  stream: {
    label: "Stream",
    settings: [
      FROM,
      ["max_age", "Maximum age", TEXT, "Such as 12h or 30d. By default, 7d."],
      ["max_messages", "Maximum messages", AMOUNT, "By default, 1000000."],
      ["max_bytes", "Maximum size", AMOUNT, "Such as 1GiB. By default, 256MiB."],
      ["readers", "Reader roles", LIST, "The roles whose clients may read it over MQTT, one on each line."],
    ],
    example: '{"queue_qos0": false}',
  },
};

const OTHER = "other";

/**
 * Parses JSON without rounding large integers, such as a serial number in a condition.
 * @param {string} text
 */
const parseExactly = (text) =>
  JSON.parse(text, (_key, value, /** @type {{ source?: string } | undefined} */ context = undefined) => {
    if (!Number.isInteger(value) || Number.isSafeInteger(value)) return value;
    const { rawJSON } = /** @type {any} */ (JSON);
    if (!rawJSON) throw new Error("This browser would round a large number in the definition.");
    return rawJSON(context?.source);
  });

/**
 * Parses a connector with the exact numbers of its definition.
 * @param {string} text
 */
export const parseConnector = (text) => ({ ...JSON.parse(text), definition: parseExactly(text).definition });

/** @type {(one: unknown, other: unknown) => boolean} */
export const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other);

/**
 * Writes settings as JSON, with one on each line.
 * @param {[string, unknown][]} settings
 */
export const formatSettings = (settings) =>
  `{\n${settings.map(([key, value]) => `  ${JSON.stringify(key)}: ${JSON.stringify(value)}`).join(",\n")}\n}`;

/**
 * Creates the fields for all settings except the name and the type.
 * @param {Definition} definition
 */
export function definitionFields({ type, ...settings }) {
  delete settings.name;
  const { settings: main = [], example = "" } = TYPES[type] ?? {};
  const fields = main.flatMap(([key, label, kind, hint]) => {
    const control = kind.control(key);
    if (key in settings) {
      control.value = kind.format(settings[key]);
      // A value that the field would alter, such as a bridge's entry with a prefix, is edited as JSON.
      const parsed = kind.parse(control.value);
      if (!isSame(parsed, settings[key]) && !isSame([parsed], settings[key])) return [];
    }
    const shownHint = control.value.includes(HIDDEN) ? `Leave it as it is to keep the ${HIDDEN} part.` : hint;
    return [{ key, label, kind, control, initial: control.value, element: field(label, control, shownHint) }];
  });
  const rest = Object.entries(settings).filter(([key]) => !fields.some((shown) => shown.key === key));
  const other = textarea(OTHER, rest.length > 0 ? formatSettings(rest) : "", {
    rows: Math.min(rest.length * 2 + 2, 10),
  });
  const otherHint = other.value.includes(HIDDEN)
    ? `A JSON object. A value that stays ${HIDDEN} is kept.`
    : `A JSON object with any setting of the manual, such as ${example}.`;

  /** @returns {Definition} */
  function readOther() {
    let parsed;
    try {
      parsed = parseExactly(other.value.trim() || "{}");
    } catch (error) {
      throw new FieldError(OTHER, `Invalid JSON: ${/** @type {Error} */ (error).message}`);
    }
    if (parsed?.constructor !== Object) throw new FieldError(OTHER, "Expected a JSON object in braces.");
    for (const key of ["name", "type"])
      if (key in parsed) throw new FieldError(OTHER, `Remove \`${key}\`, which cannot be set here.`);
    return parsed;
  }

  return {
    element: h(
      "div",
      { class: "field-group" },
      fields.map(({ element }) => element),
      field("Other settings", other, otherHint),
    ),
    /** Returns the settings, or throws a `FieldError`. */
    read() {
      const result = readOther();
      for (const { key, label, kind, control, initial } of fields) {
        const isKept = key in settings && control.value === initial;
        if (control.value.trim() === "" && !isKept) continue;
        if (key in result) throw new FieldError(OTHER, `The field “${label}” also sets \`${key}\`. Remove one.`);
        result[key] = isKept ? settings[key] : kind.parse(control.value);
      }
      return result;
    },
    /**
     * Returns the name of the control that has a setting, once `read` has succeeded.
     * @param {string} key
     */
    fieldOf: (key) => (fields.some((shown) => shown.key === key) && !(key in readOther()) ? key : OTHER),
  };
}
