/**
 * Tells the other servers that this one exists, and keeps the roster of them.
 *
 * A server greets the others when it starts and after each interruption, and they answer. It announces each namespace
 * once, and then sends one heartbeat for all of them. A server that has missed messages asks their sender for the whole
 * list. zwerm announces a server that exits, by publishing its will.
 */
import { MessageType } from "socket.io-adapter";

import type { Link } from "./link";
import { type Announcement, announcementOf, type Envelope, serverMessage } from "./message";
import type { Settings } from "./options";
import { Requests } from "./requests";
import { Roster } from "./roster";

/** How long the other servers get to answer a greeting. */
const DISCOVERY_MS = 1_000;
const AGING_INTERVAL_MS = 250;

export class Presence {
  readonly roster: Roster;
  readonly requests: Requests;
  private heartbeats: NodeJS.Timeout | undefined;
  private aging: NodeJS.Timeout | undefined;
  private discovery: NodeJS.Timeout | undefined;
  private stopped = false;

  constructor(
    private readonly settings: Settings,
    private readonly link: Link,
    private readonly namespaces: ReadonlyMap<string, unknown>,
  ) {
    this.roster = new Roster(settings.heartbeatTimeout);
    this.requests = new Requests(this.roster);
  }

  /** Sends the first greeting, unless that is done. It must precede the first namespace. */
  start(): void {
    if (this.heartbeats || this.stopped) return;
    this.announce(MessageType.INITIAL_HEARTBEAT, { namespaces: [], wantsNamespaces: true });
    this.heartbeats = setInterval(() => this.announce(MessageType.HEARTBEAT), this.settings.heartbeatInterval);
  }

  stop(): void {
    this.stopped = true;
    for (const timer of [this.heartbeats, this.aging, this.discovery]) clearTimeout(timer);
  }

  /** Silence counts only while this server can reach zwerm, and in ticks, so that its own pauses do not count either. */
  resume(): void {
    if (this.stopped) return;
    this.discovery = setTimeout(() => this.requests.endDiscovery(), DISCOVERY_MS);
    this.aging = setInterval(() => {
      this.roster.age(AGING_INTERVAL_MS);
      this.requests.refresh();
    }, AGING_INTERVAL_MS);
  }

  /** The greeting is queued now, so that it precedes the requests that are made during the interruption. */
  interrupt(): void {
    for (const timer of [this.aging, this.discovery]) clearTimeout(timer);
    this.requests.beginDiscovery();
    this.announce(MessageType.INITIAL_HEARTBEAT);
  }

  receiveWill(sender: string, epoch: number): void {
    this.roster.exit(sender, epoch);
    this.requests.refresh();
  }

  /** Handles a greeting, a heartbeat, or the start or end of a namespace. */
  receive(sender: string, { message, recipient }: Envelope): void {
    const { type, nsp } = message;
    const announcement = announcementOf(message);
    if (type === MessageType.ADAPTER_CLOSE) {
      this.roster.remove(sender, nsp);
      this.requests.refresh();
    } else if (announcement) {
      this.receiveAnnouncement(sender, announcement, type === MessageType.INITIAL_HEARTBEAT, recipient);
    } else {
      this.roster.add(sender, nsp);
    }
  }

  private receiveAnnouncement(sender: string, data: Announcement, isGreeting: boolean, recipient: string | null): void {
    const isComplete = this.roster.update(sender, data);
    if (recipient !== null && recipient !== this.link.clientId) return;
    if (isGreeting) {
      const answer = data.wantsNamespaces ? { namespaces: [...this.namespaces.keys()] } : {};
      this.announce(MessageType.HEARTBEAT, answer, sender);
    } else if (recipient !== null) {
      this.requests.discover(sender);
    }
    if (!isComplete) this.announce(MessageType.INITIAL_HEARTBEAT, { wantsNamespaces: true }, sender);
  }

  private announce(type: MessageType, data: Partial<Announcement> = {}, recipient: string | null = null): void {
    const { clientId, epoch } = this.link;
    if (!this.stopped) this.link.send(serverMessage(type, clientId, { ...data, epoch }), recipient);
  }
}
