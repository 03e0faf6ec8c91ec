/** Tracks which servers have yet to respond to this server's requests. Start at `Requests.open`. */
import { randomBytes } from "node:crypto";

import { type ClusterResponse, MessageType } from "socket.io-adapter";

import { AdapterError } from "./error";
import type { Roster } from "./roster";

export interface Request {
  namespace: string;
  timeoutMs: number;
  onResponse(response: ClusterResponse): void;
  /** Is called once, when all servers have responded or the time is up. Acknowledgments of clients may follow. */
  onEnd(error: Error | null): void;
}

interface Pending {
  request: Request;
  timer: NodeJS.Timeout;
  missing: Set<string>;
  responded: Set<string>;
  /** The acknowledgments that the clients of the servers in `responded` still owe. */
  missingAcks: number;
  /** Whether `missing` may still grow. */
  discovering: boolean;
  ended: boolean;
}

/**
 * A request is sent at once, so that it keeps its order with other events. It succeeds only after discovery, because a
 * server that has just connected cannot tell whether the responses are complete.
 */
export class Requests {
  private readonly pending = new Map<string, Pending>();
  private discovering = true;

  constructor(private readonly roster: Roster) {}

  get isIdle(): boolean {
    return this.pending.size === 0;
  }

  /** Whether it is known that no other server has a namespace. */
  isAlone(namespace: string): boolean {
    return !this.discovering && this.roster.members(namespace).length === 0;
  }

  /** Registers a request, and calls `send` with its ID before it can end. */
  open(request: Request, send: (requestId: string) => void): void {
    const id = randomBytes(8).toString("hex");
    const pending: Pending = {
      request,
      timer: setTimeout(() => this.expire(id, pending), request.timeoutMs),
      missing: new Set(this.roster.members(request.namespace)),
      responded: new Set(),
      missingAcks: 0,
      discovering: this.discovering,
      ended: false,
    };
    this.pending.set(id, pending);
    send(id);
    this.settle(id, pending);
  }

  receive(sender: string, response: ClusterResponse): void {
    const id = response.data.requestId;
    const pending = this.pending.get(id);
    if (!pending) return;
    if (response.type === MessageType.BROADCAST_ACK) {
      if (!pending.responded.has(sender)) return;
      pending.missingAcks--;
    } else {
      if (pending.ended) return;
      pending.missing.delete(sender);
      pending.responded.add(sender);
      if (response.type === MessageType.BROADCAST_CLIENT_COUNT) pending.missingAcks += response.data.clientCount;
    }
    pending.request.onResponse(response);
    this.settle(id, pending);
  }

  beginDiscovery(): void {
    this.discovering = true;
  }

  /** Records that a server has answered the greeting. It therefore also receives the requests that followed it. */
  discover(server: string): void {
    for (const { request, missing, responded, discovering } of this.pending.values()) {
      if (discovering && !responded.has(server) && this.roster.has(server, request.namespace)) missing.add(server);
    }
  }

  endDiscovery(): void {
    this.discovering = false;
    for (const pending of this.pending.values()) pending.discovering = false;
    this.refresh();
  }

  /** Stops waiting for servers that have left the roster. */
  refresh(): void {
    for (const [id, pending] of this.pending) {
      const { missing, request } = pending;
      for (const server of missing) if (!this.roster.has(server, request.namespace)) missing.delete(server);
      this.settle(id, pending);
    }
  }

  private settle(id: string, pending: Pending): void {
    if (pending.discovering || pending.missing.size > 0) return;
    if (pending.missingAcks <= 0) {
      clearTimeout(pending.timer);
      this.pending.delete(id);
    }
    end(pending, null);
  }

  private expire(id: string, pending: Pending): void {
    this.pending.delete(id);
    const error = pending.discovering
      ? new AdapterError("REQUEST_FAILED", "failed to reach the other servers: not connected to zwerm, or only just")
      : new Error(`timeout reached: missing ${pending.missing.size} responses`);
    end(pending, error);
  }
}

function end(pending: Pending, error: Error | null): void {
  if (pending.ended) return;
  pending.ended = true;
  pending.request.onEnd(error);
}
