// V8's promise hooks, which only Node is sure to have. Bun declares them, and throws when they are used.

import { type HookCallbacks, promiseHooks } from "node:v8";

let areMissing = false;

/**
 * Returns the function that removes the hooks, or nothing if the runtime has no promise hooks.
 * @internal
 */
export function installHooks(hooks: HookCallbacks): (() => void) | undefined {
  if (areMissing) return undefined;
  try {
    return promiseHooks.createHook(hooks) as () => void;
  } catch {
    areMissing = true;
    return undefined;
  }
}
