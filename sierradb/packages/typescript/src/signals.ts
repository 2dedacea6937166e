// Ends waits when a signal aborts or a caller's time is over.

import { TIMER_MAX_MS } from "./limits.js";

type Signals = readonly (AbortSignal | undefined)[];

// A signal gets one listener, because Node.js warns of a leak if more than ten reads share it.
const waiters = new WeakMap<AbortSignal, Set<() => void>>();

/** Settles like `work`, but rejects with the reason of a signal as soon as one aborts. The work itself goes on. */
export function until<T>(work: Promise<T>, signals: Signals): Promise<T> {
  return new Promise((resolve, reject) => {
    const sets = signals.flatMap((signal) => (signal ? waitersOf(signal) : []));
    const forget = (): void => sets.forEach((set) => set.delete(wake));
    const wake = (): void => {
      const aborted = signals.find((signal) => signal?.aborted);
      if (!aborted) return;
      forget();
      reject(aborted.reason);
    };
    for (const set of sets) set.add(wake);
    work.finally(forget).then(resolve, reject);
    wake();
  });
}

export async function pause(milliseconds: number, signals: Signals): Promise<void> {
  let timer;
  try {
    await until(new Promise((resolve) => (timer = after(milliseconds, () => resolve(undefined)))), signals);
  } finally {
    clearTimeout(timer);
  }
}

export function after(milliseconds: number, action: () => void): NodeJS.Timeout {
  return setTimeout(action, Math.min(Math.max(0, milliseconds), TIMER_MAX_MS));
}

function waitersOf(signal: AbortSignal): Set<() => void> {
  const known = waiters.get(signal);
  if (known) return known;
  const set = new Set<() => void>();
  signal.addEventListener("abort", () => set.forEach((wake) => wake()), { once: true });
  waiters.set(signal, set);
  return set;
}
