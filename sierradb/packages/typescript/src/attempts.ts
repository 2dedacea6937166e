// Remembers how the attempts of one request have failed, and concludes where to go next and when to give up.

import type { Address } from "./address.js";
import { Denied, Unavailable, type SierraError } from "./errors.js";
import * as limits from "./limits.js";
import { CertificateRefused } from "./link.js";
import { Unsupported, type Loan } from "./pool.js";

/** The time for retries ran out while the server was silent. */
export class Silent extends Unavailable {}

export class Attempts {
  /** The address of the next attempt. Without one, the router chooses. */
  next?: Address;
  /** How long a silent node may ignore the probes that another one answers. */
  patience = limits.PROBE_INTERVAL_MS;
  needsPause = true;
  #wasSilent = false;
  #refusedCertificate?: Denied;
  /** The first refusal of the login, and the addresses that have yet to be tried. */
  #login?: { refusal: Denied; untried: Set<Address> };
  readonly #addresses: Map<Address, { silences: number; refusals: number; isTooOld: boolean }>;

  constructor(addresses: readonly Address[]) {
    this.#addresses = new Map(addresses.map((address) => [address, { silences: 0, refusals: 0, isTooOld: false }]));
  }

  connectTimeout(address: Address): number {
    return limits.CONNECT_MS * 2 ** this.#addresses.get(address)!.silences;
  }

  /** Throws if another attempt cannot succeed. */
  record(error: SierraError, { address, link, opening, alternative }: Loan): void {
    this.next = alternative;
    this.needsPause = !alternative;
    this.#wasSilent = (link ?? opening)?.wasSilent ?? false;
    if (alternative) this.patience *= 2;
    if (link) this.#login = undefined;
    if (link || !address) return;

    const own = this.#addresses.get(address)!;
    const all = [...this.#addresses.values()];
    if (this.#wasSilent) {
      own.silences++;
    } else if (error instanceof Unsupported) {
      own.isTooOld = true;
      if (all.every((it) => it.isTooOld)) throw error;
    } else if (error instanceof CertificateRefused) {
      this.#refusedCertificate = error;
      this.needsPause = ++own.refusals > limits.CERTIFICATE_REFUSALS;
      if (all.every((it) => it.refusals >= limits.CERTIFICATE_REFUSALS)) throw error;
    } else if (error instanceof Denied) {
      this.#login ??= { refusal: error, untried: new Set(this.#addresses.keys()) };
    }
    if (!this.#login) return;
    this.#login.untried.delete(address);
    [this.next] = this.#login.untried;
    this.needsPause = false;
    if (!this.next) throw this.#login.refusal;
  }

  /** Returns the error of a request whose time is over. */
  expired(timeout: number, last: SierraError): SierraError {
    if (this.#login) return this.#login.refusal;
    const refusal = this.#refusedCertificate;
    const also = refusal && refusal !== last ? `. Before that, ${refusal.message}` : "";
    const Kind = this.#wasSilent && !refusal ? Silent : Unavailable;
    return new Kind(`the request failed for ${timeout} ms: ${last.message}${also}`, { code: last.code });
  }
}
