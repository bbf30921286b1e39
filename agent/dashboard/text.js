// Formats figures, and makes untrusted text safe to read.

/** Stands for an unknown figure, which is not the same as zero. */
export const UNKNOWN = "–";

/** Longer than any finding or remedy that Weft writes. */
const CHARACTERS_MAX = 600;
/** Characters that are invisible or that change the layout of their neighbours. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;

/** @typedef {number | null | undefined} Figure */

/**
 * Truncates text, and replaces control, bidirectional and zero-width characters with escapes.
 * @param {string} text
 */
export function visible(text) {
  return truncate(text).replace(INVISIBLE, (character) => {
    return `\\u{${character.codePointAt(0)?.toString(16)}}`;
  });
}

/** @param {string} text */
export function truncate(text, charactersMax = CHARACTERS_MAX) {
  if (text.length <= charactersMax) {
    return text;
  }
  // A character takes at most two UTF-16 units.
  const characters = [...text.slice(0, 2 * charactersMax + 1)];
  return characters.length > charactersMax
    ? `${characters.slice(0, charactersMax).join("")}…`
    : text;
}

/** Quotes an argument of a suggested command for a POSIX shell. @param {string} word */
export function shellQuote(word) {
  return /^[\w@%+:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

const WHOLE = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

/**
 * Formats a value with three digits, in the largest unit that it reaches.
 * @param {Figure} value
 * @param {[size: number, suffix: string][]} units The smallest first.
 */
function scaled(value, units) {
  if (typeof value !== "number") {
    return UNKNOWN;
  }
  // The factor selects the next unit for a value that rounds up to it.
  const [size, suffix] = units.findLast(([size]) => value >= size * 0.9995) ?? units[0];
  const number = value / size;
  return SHORT.format(number < 10 ? Math.round(number * 100) / 100 : number) + suffix;
}

/** @param {Figure} value */
export const count = (value) => (typeof value === "number" ? WHOLE.format(value) : UNKNOWN);

/** @param {Figure} value */
export const compact = (value) =>
  scaled(value, [
    [1, ""],
    [1e3, "k"],
    [1e6, "M"],
    [1e9, "G"],
  ]);

/** @param {Figure} value */
export const bytes = (value) =>
  scaled(value, [
    [1, " B"],
    [2 ** 10, " KiB"],
    [2 ** 20, " MiB"],
    [2 ** 30, " GiB"],
  ]);

/** @param {Figure} ms */
export const millis = (ms) =>
  scaled(ms, [
    [1, " ms"],
    [1e3, " s"],
    [6e4, " min"],
    [36e5, " h"],
    [864e5, " d"],
  ]);

/** @param {Figure} us */
export const micros = (us) =>
  scaled(us, [
    [1, " µs"],
    [1e3, " ms"],
    [1e6, " s"],
  ]);

/** @param {Figure} ratio */
export const percent = (ratio) =>
  typeof ratio === "number" ? `${(ratio * 100).toFixed(1)}%` : UNKNOWN;

/** Formats an elapsed time in whole units. @param {number} ms */
export function age(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  /** @type {[number, string][]} */
  const units = [
    [86400, "d"],
    [3600, "h"],
    [60, "min"],
  ];
  const [size, unit] = units.find(([size]) => seconds >= 2 * size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

/** Formats a Unix time in the browser's time zone. @param {number} atMs */
export const clock = (atMs) => CLOCK.format(atMs);

/** @param {number} number @param {string} one @param {string} [many] */
export const plural = (number, one, many = `${one}s`) =>
  `${count(number)} ${number === 1 ? one : many}`;

/** Lists the first few names, and counts the rest. @param {string[]} names */
export function some(names, shown = 3) {
  const rest = names.length > shown ? ` and ${names.length - shown} more` : "";
  return names.slice(0, shown).join(", ") + rest;
}

/** Compares names so that `web-2` precedes `web-10`. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);
