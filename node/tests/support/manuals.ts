// The pages and examples whose programs the tests run.

import { readFileSync } from "node:fs";
import { join } from "node:path";

const ROOT = join(import.meta.dirname, "../../..");

/** The programs of 0.1.3's manual, each under the path that it had in that release. */
export const RELEASED = join(ROOT, "tests/compat/b2a8843/programs/node");
export const MANUALS = { current: ROOT, released: RELEASED };

/** Returns the code that a Markdown page has in one language. */
export function codeBlocks(page: string, language: string): string[] {
  const pattern = new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms");
  return Array.from(readFileSync(page, "utf8").matchAll(pattern), ([, code]) => code!);
}
