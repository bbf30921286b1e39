// Matches keys against the glob patterns of `weft invalidate --pattern`.

const [STAR, QUESTION_MARK, BACKSLASH] = Buffer.from("*?\\");
const ANY_BYTES = -1;
const ANY_BYTE = -2;

/**
 * Returns a test for the pattern. It compares UTF-8 bytes, as the mesh does. A regular expression
 * could take exponential time.
 */
export function matcherOf(pattern: string): (key: string) => boolean {
  const steps: number[] = [];
  const bytes = Buffer.from(pattern).values();
  for (const byte of bytes) {
    const literal = byte === BACKSLASH ? (bytes.next().value ?? byte) : byte;
    steps.push(byte === STAR ? ANY_BYTES : byte === QUESTION_MARK ? ANY_BYTE : literal);
  }
  return (text) => {
    const key = Buffer.from(text);
    // The step after the last `*`, and the offset from which it was last tried.
    let [retryStep, retryOffset] = [-1, 0];
    let step = 0;
    for (let offset = 0; offset < key.length;) {
      if (steps[step] === ANY_BYTES) {
        [retryStep, retryOffset] = [++step, offset];
      } else if (steps[step] === ANY_BYTE || steps[step] === key[offset]) {
        step++;
        offset++;
      } else if (retryStep < 0) {
        return false;
      } else {
        [step, offset] = [retryStep, ++retryOffset];
      }
    }
    return steps.slice(step).every((rest) => rest === ANY_BYTES);
  };
}
