// Extracts the code from the documentation.

import { readFileSync } from "node:fs";

/** The TypeScript and JavaScript blocks of the guide and of the package's README. */
export const SNIPPETS = ["../../../docs/guide/browser.md", "../../README.md"].flatMap((path) => {
  const page = readFileSync(new URL(path, import.meta.url), "utf8");
  return [...page.matchAll(/^```[jt]s\n(.*?)^```/gms)].map((match) => match[1]!);
});

/** Returns the first snippet that contains `text`. */
export function snippet(text: string): string {
  const found = SNIPPETS.find((code) => code.includes(text));
  if (!found) {
    throw new Error(`no snippet contains ${text}`);
  }
  return found;
}
