/** A random pause in ms after this many earlier failures: at most 2 at first, and at most 250 in the end. */
export function backoff(failures: number): number {
  return Math.random() * Math.min(2 * 2 ** failures, 250);
}
