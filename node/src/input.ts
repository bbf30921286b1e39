// Validates the arguments of the public API, and gives keys the text of `weft::key` in Rust.

import type { CacheOptions, Key, TagOptions } from "./types.ts";

// The limits of the wire protocol.
const KEY_BYTES_MAX = 65_536;
const TAG_BYTES_MAX = 256;
const TAGS_MAX = 64;

/** The text of `null`, as in PostgreSQL's `COPY`. */
const NULL = "\\N";

export interface Settings {
  capacity: number;
  ttl: number;
  repeatAfter: number | undefined;
}

export function checkName(name: string): void {
  if (typeof name !== "string" || !/^[!-~]{1,64}$/.test(name)) {
    throw new TypeError(
      "weft: a cache's name must have 1 to 64 printable ASCII characters and no spaces",
    );
  }
}

export function settingsOf(options: CacheOptions): Settings {
  checkOptions(options, ["capacity", "ttl", "repeatAfter"]);
  const { capacity = 10_000, ttl = 300_000, repeatAfter } = options;
  if (!Number.isSafeInteger(capacity) || capacity < 1) {
    throw new RangeError("weft: capacity must be a whole number of entries, at least 1");
  }
  if (typeof ttl !== "number" || !(ttl > 0)) {
    throw new RangeError("weft: ttl must be a positive number of milliseconds, or Infinity");
  }
  if (
    repeatAfter !== undefined &&
    repeatAfter !== 0 &&
    (typeof repeatAfter !== "number" || !(repeatAfter >= 100 && repeatAfter <= 60_000))
  ) {
    throw new RangeError(
      "weft: repeatAfter must be 0, or a number of milliseconds from 100 to 60,000",
    );
  }
  return { capacity, ttl, repeatAfter };
}

/** Returns the text of a key, without checking its length. Returns `undefined` for a wrong type. */
export function uncheckedText(key: Key): string | undefined {
  if (typeof key === "string") {
    // No string may have the text of `null`.
    return key[0] === "\\" && /^\\+N$/.test(key) ? `\\${key}` : key;
  }
  if (Number.isSafeInteger(key) || typeof key === "bigint" || typeof key === "boolean") {
    return `${key}`;
  }
  return key === null ? NULL : undefined;
}

export function keyText(key: Key): string {
  const text = uncheckedText(key);
  if (text === undefined) {
    const found = typeof key === "number" ? `the number ${key}` : `a value of type ${typeof key}`;
    throw new TypeError(
      `weft: cannot use ${found} as a key; pass a string, safe integer, bigint, boolean or null`,
    );
  }
  return checkText("key", text, 0, KEY_BYTES_MAX);
}

export function keyTexts(...keys: (Key | readonly Key[])[]): string[] {
  return keys.flat().map(keyText);
}

export function tagTexts(tags: readonly string[]): string[] {
  if (!Array.isArray(tags) || !Array.from(tags).every((tag) => typeof tag === "string")) {
    throw new TypeError("weft: tags must be an array of strings");
  }
  return tags.map((tag: string) => checkText("tag", tag, 1, TAG_BYTES_MAX));
}

/** Returns the tags of a load or a write. */
export function tagsOf(options: TagOptions = {}): string[] {
  checkOptions(options, ["tags"]);
  return tagTexts(options.tags ?? []);
}

export function checkTagCount(tags: string[]): void {
  if (tags.length > TAGS_MAX) {
    throw new RangeError(`weft: an entry has ${tags.length} tags, but the limit is ${TAGS_MAX}`);
  }
}

export function checkFunction(name: string, value: unknown): void {
  if (typeof value !== "function") {
    throw new TypeError(`weft: the ${name} must be a function, such as () => db.query(...)`);
  }
}

function checkText(kind: string, text: string, min: number, max: number): string {
  // UTF-8 cannot carry it, so other processes could not invalidate it.
  if (!text.isWellFormed()) {
    throw new TypeError(`weft: a ${kind} has half of a surrogate pair; use toWellFormed()`);
  }
  const bytes = Buffer.byteLength(text);
  if (bytes < min || bytes > max) {
    throw new RangeError(`weft: a ${kind} must have ${min} to ${max} bytes, but has ${bytes}`);
  }
  return text;
}

function checkOptions(options: object, known: string[]): void {
  const isObject = typeof options === "object" && options !== null && !Array.isArray(options);
  const name = isObject ? Object.keys(options).find((name) => !known.includes(name)) : undefined;
  if (!isObject || name !== undefined) {
    const problem = isObject
      ? `unknown option ${JSON.stringify(name)}`
      : "options must be an object";
    throw new TypeError(`weft: ${problem}; this call takes { ${known.join(", ")} }`);
  }
}
