/** Resolves two concurrent saves of a session: one wins whole, and a removed field stays removed. */

import { isDeepStrictEqual } from 'node:util';

type Fields = Record<string, unknown>;

/** Returns the JSON to store. It has the cookie of `own`, which is the one that the browser gets. */
export function resolveSaves(loadedJson: string, storedJson: string, ownJson: string): string {
  if (storedJson === loadedJson) {
    return ownJson;
  }
  const [loaded, stored, own] = [fieldsOf(loadedJson), fieldsOf(storedJson), fieldsOf(ownJson)];
  const isRemoved = (name: string): boolean => name in loaded && !(name in stored && name in own);
  const fields = Object.entries(winner(loaded, stored, own)).filter(([name]) => !isRemoved(name));
  return JSON.stringify({ cookie: JSON.parse(ownJson).cookie, ...Object.fromEntries(fields) });
}

/** The last save that undoes no removal. Replacing a value may end a login too, so it beats adding one. */
function winner(loaded: Fields, stored: Fields, own: Fields): Fields {
  const changed = [own, stored].filter((save) => !isDeepStrictEqual(save, loaded));
  if (changed.length < 2) {
    return changed[0] ?? own;
  }
  // Showing flash messages removes their field, which must not discard a concurrent login.
  const names = Object.keys(loaded).filter((name) => name !== 'flash' && name !== 'messages');
  const revokes = (save: Fields, name: string): boolean => isRevoked(loaded, save, name);
  const revoked = names.filter((name) => changed.some((save) => revokes(save, name)));
  const complete = changed.filter((save) => revoked.every((name) => revokes(save, name)));
  const replaces = (save: Fields): boolean =>
    Object.keys(loaded).some((name) => name in save && !isDeepStrictEqual(save[name], loaded[name]));
  // Applying one save's removals to the other could take a `needsSecondFactor` from a different user.
  const agreed = Object.entries(own).filter(([name, value]) => isDeepStrictEqual(value, stored[name]));
  return complete.find(replaces) ?? complete[0] ?? Object.fromEntries(agreed);
}

function fieldsOf(json: string): Fields {
  const { cookie: _, ...fields } = JSON.parse(json);
  return Object.setPrototypeOf(fields, null);
}

/** Whether a save has removed a field or one nested in it, or has set it to null or false. */
function isRevoked(loaded: Fields, save: Fields, name: string): boolean {
  const [before, after] = [loaded[name], save[name]];
  if (isObject(before) && isObject(after)) {
    return Object.keys(before).some((inner) => isRevoked(before, after, inner));
  }
  return !Object.hasOwn(save, name) || (isSet(before) && !isSet(after));
}

function isObject(value: unknown): value is Fields {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function isSet(value: unknown): boolean {
  return value !== null && value !== false;
}
