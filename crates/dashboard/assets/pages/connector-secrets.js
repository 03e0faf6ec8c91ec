// Hides the parts of a definition in which people put keys although there are secret files, and restores them after an edit.

import { FieldError } from "../widgets/form.js";

/** @typedef {Record<string, any>} Definition */

export const HIDDEN = "[hidden]";

/** @param {string} text */
const hideQuery = (text) => text.replace(/\?.+/s, `?${HIDDEN}`);

/** @type {Record<string, Record<string, (text: string) => string>>} By type and setting. */
const MASKS = {
  // Many services put their token in the path.
  webhook: { url: (text) => text.replace(/^([^/]*\/\/[^/?#]*[/?#]).+/s, `$1${HIDDEN}`), headers: () => HIDDEN },
  // The custom authorizers of AWS take a token in the query of either.
  mqtt: { address: hideQuery, user: hideQuery },
};

/**
 * Replaces each text in a setting, which can also be a list or a table.
 * @param {any} value
 * @param {(text: string, key?: string | number) => string} replace
 */
function mapTexts(value, replace) {
  if (typeof value === "string") return replace(value);
  if (typeof value !== "object" || value === null) return value;
  /** @type {(item: unknown, key: string | number) => unknown} */
  const map = (item, key) => (typeof item === "string" ? replace(item, key) : item);
  if (Array.isArray(value)) return value.map(map);
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, map(item, key)]));
}

/** @param {Definition} definition */
const masksOf = (definition) => Object.entries(MASKS[definition.type] ?? {}).filter(([key]) => key in definition);

/**
 * @param {Definition} definition
 * @returns {Definition}
 */
export const hideSecrets = (definition) => ({
  ...definition,
  ...Object.fromEntries(masksOf(definition).map(([key, mask]) => [key, mapTexts(definition[key], mask)])),
});

/**
 * Puts back the hidden values. One that was changed around its hidden part is an error, because it would send a key
 * to another server.
 * @param {Definition} edited
 * @param {Definition} stored
 * @param {(setting: string) => string} fieldOf
 * @returns {Definition}
 */
export function restoreSecrets(edited, stored, fieldOf) {
  const restored = masksOf(edited).map(([setting, mask]) => [
    setting,
    mapTexts(edited[setting], (text, key) => {
      if (!text.includes(HIDDEN)) return text;
      const old = typeof stored[setting] === "object" ? stored[setting]?.[key ?? 0] : stored[setting];
      if (typeof old === "string" && mask(old) === text) return old;
      throw new FieldError(fieldOf(setting), `Replace ${HIDDEN} in \`${setting}\` with the value, or undo the change.`);
    }),
  ]);
  return { ...edited, ...Object.fromEntries(restored) };
}
