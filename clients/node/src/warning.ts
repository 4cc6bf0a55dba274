/** Control characters, format characters such as those that reorder a line, and line separators. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/**
 * Reports a failure where throwing would mask another error, or look like a failed commit. The message is one line of printable text,
 * because an error may quote a user's input, which must not forge a line of the log.
 */
export function warn(message: string, cause?: unknown): void {
  const text = cause instanceof Error ? `${message}: ${cause.message}` : message;
  const warning = new Error(text.replace(UNPRINTABLE, escaped), { cause });
  warning.name = "SeriatimWarning";
  process.emitWarning(warning);
}

function escaped(character: string): string {
  return character === "\n" ? "\\n" : `\\u{${character.codePointAt(0)?.toString(16)}}`;
}
