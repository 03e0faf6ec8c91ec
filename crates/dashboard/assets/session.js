// The current user and the permissions of their role. The node enforces the role; the pages only follow it.

import { get, hasStatus, post } from "./api.js";

/** @type {Api.ApiRole[]} */
export const ROLES = ["read", "operate", "admin"];

/** @type {Api.Caller | null} */
let caller = null;
/** Whether several nodes have answered at this address. */
let isBalanced = false;
/** @type {(() => void)[]} */
const listeners = [];

/** @param {Api.Caller | null} next */
function setCaller(next) {
  if (caller && next && caller.node !== next.node) isBalanced = true;
  const isSame = caller?.name === next?.name && caller?.logged_in === next?.logged_in;
  if (!isSame) for (const listener of listeners) listener();
  caller = next;
}

/**
 * Registers a function that discards data that outlives a page, when the user logs in or out.
 * @param {() => void} listener
 */
export const onCallerChange = (listener) => listeners.push(listener);

/** Returns the node that serves the dashboard, or `null` behind a load balancer. */
export const servingNode = () => (isBalanced ? null : (caller?.node ?? null));

/** Returns the caller, or `null` if the node requires a login. */
export const currentCaller = () => caller;

/** @param {Api.ApiRole} role */
export const can = (role) => caller !== null && ROLES.indexOf(caller.role) >= ROLES.indexOf(role);

/** Asks the node who the caller is. */
export async function identify() {
  const answer = await get("whoami").catch((error) =>
    hasStatus(error, 401) || hasStatus(error, 403) ? null : Promise.reject(error),
  );
  setCaller(answer);
}

/**
 * Exchanges a credential for a session cookie, which scripts cannot read.
 * @param {{ token: string } | { code: string }} credential
 */
export async function logIn(credential) {
  setCaller(await post("login", credential));
}

export async function logOut() {
  await post("logout");
  await identify();
}
