// The address of a page, such as `#/client?id=pump-7`. It is in the fragment, so it works under any path prefix.

/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */

/**
 * Encodes parameters with a leading `?`, and omits those that are `null` or `undefined`.
 * @param {Query} query
 */
export function queryString(query) {
  const pairs = Object.entries(query).flatMap(([name, value]) =>
    value == null ? [] : [`${name}=${encodeURIComponent(value)}`],
  );
  return pairs.length ? `?${pairs.join("&")}` : "";
}

/**
 * @param {string} page
 * @param {Query} [query]
 */
export const href = (page, query = {}) => `#/${page}${queryString(query)}`;

export function currentRoute() {
  const [, page, query] = /^#\/([^?]*)(.*)$/s.exec(location.hash) ?? [];
  return { page: page || "overview", params: new URLSearchParams(query) };
}

/**
 * Stores the state of the current page in the address bar, without navigating. An empty value removes its parameter,
 * and parameters that are not named stay.
 * @param {Query} query
 */
export function rememberParams(query) {
  const { page, params } = currentRoute();
  const merged = Object.entries({ ...Object.fromEntries(params), ...query }).filter(([, value]) => value !== "");
  history.replaceState(null, "", href(page, Object.fromEntries(merged)));
}

/** Returns the one-time code of a login link, if there is one, and removes it from the address bar and the history. */
export function takeLoginCode() {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (code === null || location.hash.startsWith("#/")) return null;
  history.replaceState(null, "", href("overview"));
  return code;
}
