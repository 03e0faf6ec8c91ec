// Calls the HTTP API of the node that served the page. URLs are relative, so a reverse proxy can add a path prefix.

import { noteMissing } from "./missing.js";
import { queryString } from "./route.js";

/** @import { Query } from "./route.js" */

const READ_TIMEOUT_MS = 15_000;
const CHANGE_TIMEOUT_MS = 60_000;

/** An error response of the node. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message.charAt(0).toUpperCase() + message.slice(1));
    this.status = status;
    /** The words of the node, which can begin with the name of a setting. */
    this.reason = message;
  }
}

/** The node did not respond, or a proxy responded in its place. */
export class Unreachable extends Error {
  constructor() {
    super("The node did not respond.");
  }
}

/**
 * @param {unknown} error
 * @param {number} status
 */
export const hasStatus = (error, status) => error instanceof ApiError && error.status === status;

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : `${error}`);

/** @returns {never} */
function unreachable() {
  throw new Unreachable();
}

/**
 * Sends a request, and returns the response if it reports success.
 * @param {string} method
 * @param {string} path The path below `/api/v1/`.
 * @param {{ query?: Query, body?: unknown, accept?: string, signal?: AbortSignal }} [options]
 */
export async function request(method, path, { query = {}, body, accept = "application/json", signal } = {}) {
  const headers = new Headers({ Accept: accept });
  if (method !== "GET") headers.set("X-Zwerm", "1");
  if (body !== undefined) headers.set("Content-Type", "application/json");
  const url = `api/v1/${path}${queryString(query)}`;
  const response = await fetch(url, { method, headers, body: JSON.stringify(body), signal, cache: "no-store" }).catch(
    unreachable,
  );
  if (response.ok) return response;
  const problem = await response.json().catch(() => null);
  if (typeof problem?.error === "string") throw new ApiError(response.status, problem.error);
  if (response.status >= 502) unreachable();
  throw new ApiError(response.status, `The request failed with HTTP status ${response.status}.`);
}

/**
 * @param {Response} response
 * @param {(text: string) => any} [parse]
 * @returns {Promise<any>}
 */
async function readJson(response, parse = JSON.parse) {
  const text = await response.text().catch(unreachable);
  const value = text ? parse(text) : null;
  noteMissing(value?.missing ?? []);
  return value;
}

/**
 * @param {string} path
 * @param {Query} [query]
 * @param {AbortSignal} [stop]
 */
export function get(path, query, stop) {
  const timeout = AbortSignal.timeout(READ_TIMEOUT_MS);
  return request("GET", path, { query, signal: stop ? AbortSignal.any([timeout, stop]) : timeout }).then(readJson);
}

/**
 * Like `get`, but returns `null` if the object does not exist.
 * @param {string} path
 * @param {Query} [query]
 * @param {(text: string) => unknown} [parse]
 */
export const find = (path, query, parse) =>
  request("GET", path, { query, signal: AbortSignal.timeout(READ_TIMEOUT_MS) }).then(
    (response) => readJson(response, parse),
    (error) => (hasStatus(error, 404) ? null : Promise.reject(error)),
  );

/**
 * @param {string} path
 * @param {unknown} [body]
 * @param {Query} [query]
 */
export const post = (path, body, query) =>
  request("POST", path, { body, query, signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS) }).then(readJson);

/**
 * @param {string} path
 * @param {unknown} body
 */
export const put = (path, body) =>
  request("PUT", path, { body, signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS) }).then(readJson);

/**
 * @param {string} path
 * @param {Query} [query]
 */
export const remove = (path, query) =>
  request("DELETE", path, { query, signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS) }).then(readJson);
