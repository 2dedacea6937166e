// Tells a frozen node from a slow one, by asking all addresses for a sign of life while a request is silent.

import type { Address } from "./address.js";
import * as limits from "./limits.js";
import type { Link, Watcher } from "./link.js";

interface Answer {
  address: Address;
  at: number;
}

export class Probes {
  /** The last answer of each node to any request, by its `peer_id`. */
  readonly #answers = new Map<string, Answer>();
  #startedAt = -Infinity;

  constructor(private readonly probeAll: (silentPeer: string) => void) {}

  record({ peer, address }: Link): void {
    if (this.#answers.size > limits.PEERS_MAX) this.#answers.clear();
    this.#answers.set(peer, { address, at: performance.now() });
  }

  /** Calls `leave` with another node's address if that answers within `patience`, and the node of `link` does not. */
  watcher(link: Link, block: number, patience: number, leave: (address: Address) => void): Watcher {
    const threshold = Math.min(limits.PROBE_AFTER_MS + block, limits.PROBE_INTERVAL_MS);
    /** When the probes began, and how long the link had been silent by then. */
    let round: { at: number; silence: number } | undefined;
    return (silence) => {
      const now = performance.now();
      const answeredAt = this.#answers.get(link.peer)?.at ?? -Infinity;
      if (silence < threshold || (round && round.at <= answeredAt)) round = undefined;
      if (silence < threshold || now - answeredAt < limits.PROBE_AFTER_MS) return;
      // Unlike the clock, the silence leaves out most of the time for which the event loop was blocked.
      if (round && silence - round.silence >= patience) {
        for (const { address, at } of this.#answers.values()) if (at >= round.at) return leave(address);
        round = undefined;
      }
      if (now - this.#startedAt >= limits.PROBE_INTERVAL_MS) {
        this.#startedAt = now;
        this.probeAll(link.peer);
      }
      const age = now - this.#startedAt;
      if (age <= silence && this.#startedAt > answeredAt) round ??= { at: this.#startedAt, silence: silence - age };
    };
  }
}
