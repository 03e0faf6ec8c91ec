// A back end: a client of MQTT that does in topics what a server of Socket.IO does with `io` and `socket`.
//
// Start at BackEnd.connect.

import mqtt from "mqtt";
import { within } from "../../clients/js/check.mjs";

export const SEVERAL = "application/vnd.socketio+json";
const BINARY = "application/octet-stream";

/** A name as one level of a topic. */
export function level(name) {
  return name.replace(/[%/+#\u0000-\u001f\u007f-\u009f]/g, (character) =>
    [...Buffer.from(character)].map((byte) => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`).join(""),
  );
}

/** Arguments as a payload and its Content Type. */
function written(args) {
  if (args.length === 0) return ["", undefined];
  if (args.length > 1) return [JSON.stringify(args), SEVERAL];
  if (args[0] instanceof Uint8Array) return [Buffer.from(args[0]), BINARY];
  return [JSON.stringify(args[0]), "application/json"];
}

export class BackEnd {
  messages = []; // that nobody has asked for
  waiting = [];
  asked = 0;

  static async connect([host, port]) {
    const backEnd = new BackEnd();
    backEnd.client = await mqtt.connectAsync({ host, port, protocol: "mqtt", protocolVersion: 5, reconnectPeriod: 0 });
    backEnd.answers = `answers/${backEnd.client.options.clientId}`;
    backEnd.client.on("message", (topic, payload, { retain, properties }) =>
      backEnd.arrived({ topic, payload, text: payload.toString(), retain, ...properties }),
    );
    await backEnd.subscribe(`${backEnd.answers}/+`);
    return backEnd;
  }

  arrived(message) {
    const place = this.waiting.findIndex(({ fits }) => fits(message));
    if (place < 0) this.messages.push(message);
    else this.waiting.splice(place, 1)[0].resolve(message);
  }

  async subscribe(...filters) {
    for (const { qos } of await this.client.subscribeAsync(filters, { qos: 1 })) {
      if (qos > 1) throw new Error(`no subscription to ${filters}: ${qos}`);
    }
  }

  /** The next message of a topic, or of one that a regular expression fits, if it is subscribed to. */
  next(wanted) {
    const fits = ({ topic }) => (wanted instanceof RegExp ? wanted.test(topic) : wanted === topic);
    const place = this.messages.findIndex(fits);
    if (place >= 0) return Promise.resolve(this.messages.splice(place, 1)[0]);
    return within(new Promise((resolve) => this.waiting.push({ fits, resolve })), `a message at ${wanted}`);
  }

  publish(topic, payload, options = {}) {
    return within(this.client.publishAsync(topic, payload, { qos: 1, ...options }), `acknowledgement of ${topic}`);
  }

  /** An event to `all`, or `to/ROOM`. `except`: rooms and sockets. */
  emit(to, [name, ...args], { namespace = "main", except, ...options } = {}) {
    const properties = except ? { userProperties: { except } } : {};
    return this.answer(`$io/${namespace}/${to}/${level(name)}`, args, { ...options, properties });
  }

  /** Arguments to a topic: what a callback is to be called with. */
  answer(topic, args, { properties, ...options } = {}) {
    const [payload, contentType] = written(args);
    const all = { ...properties, ...(contentType && { contentType }) };
    return this.publish(topic, payload, { ...options, properties: all });
  }

  /** Publishes with a Response Topic; what comes there. */
  async ask(topic, value) {
    this.asked += 1;
    const responseTopic = `${this.answers}/${this.asked}`;
    const correlationData = Buffer.from(`question ${this.asked}`);
    await this.answer(topic, [value], { properties: { responseTopic, correlationData } });
    const answer = await this.next(responseTopic);
    if (!correlationData.equals(answer.correlationData ?? Buffer.alloc(0))) throw new Error("other correlation data");
    return answer;
  }

  /** A command of `$io/main/do`. */
  async do(command) {
    const { text } = await this.ask("$io/main/do", command);
    return JSON.parse(text);
  }

  end() {
    return this.client.endAsync();
  }
}
