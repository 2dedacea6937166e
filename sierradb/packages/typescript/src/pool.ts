// Lends connections whose server version and database id have been checked.
//
// Requests that start in one turn of the event loop share a connection, so they need one system call.
// Later requests take another one, because replies come in order and a slow request would delay them.

import type { Address } from "./address.js";
import { Closed, DatabaseChanged, Invalid, Unavailable } from "./errors.js";
import * as limits from "./limits.js";
import { Link } from "./link.js";

/** A node is too old. During an upgrade, another node can be new enough. */
export class Unsupported extends Invalid {}

export interface Demand {
  deadline: number;
  /** How long the server may wait before it replies. */
  block: number;
  /** A worker is exempt from the limits, so that busy handlers cannot cost it a lease. */
  use: "shared" | "alone" | "worker";
}

interface Loan {
  users: number;
  slots?: Slots;
  /** It is set once the loan has its slot. */
  address?: Address;
  link?: Link;
  ready?: Promise<Link>;
}

export class Pool {
  readonly #idle: Link[] = [];
  readonly #slots = new Slots(limits.CONNECTIONS_MAX);
  readonly #blockingSlots = new Slots(limits.BLOCKING_CONNECTIONS_MAX);
  // Every node serves every key, and using one node keeps causes before their effects.
  #current = 0;
  #shared?: Loan;
  #isClosed = false;

  constructor(readonly addresses: readonly Address[], readonly attemptTimeout: number, public databaseId: string) {}

  /** The caller must await `ready` unless `link` is set, and call `giveBack` whatever happens. */
  borrow(demand: Demand): Loan {
    const { use, block } = demand;
    if (use === "shared" && this.#shared?.users && this.#shared.users < limits.PIPELINE_MAX) {
      this.#shared.users++;
      return this.#shared;
    }
    const loan: Loan = { users: 1, slots: use === "worker" ? undefined : block ? this.#blockingSlots : this.#slots };
    loan.ready = this.#connect(loan, demand);
    if (use === "shared") {
      this.#shared = loan;
      setImmediate(() => (this.#shared = undefined));
    }
    return loan;
  }

  giveBack(loan: Loan): void {
    if (--loan.users > 0 || !loan.address) return;
    if (loan.link?.isOpen && !this.#isClosed && this.#idle.length < limits.IDLE_CONNECTIONS_MAX) {
      loan.link.keep();
      this.#idle.push(loan.link);
    } else {
      loan.link?.close();
    }
    loan.slots?.release();
  }

  failOver(failed: Address | undefined): void {
    if (this.addresses[this.#current] === failed) this.#current = (this.#current + 1) % this.addresses.length;
  }

  checkOpen(): void {
    if (this.#isClosed) throw new Closed("the store is closed");
  }

  close(): void {
    this.#isClosed = true;
    this.closeIdle();
  }

  closeIdle(): void {
    for (const link of this.#idle.splice(0)) link.close();
  }

  async #connect(loan: Loan, { deadline, block }: Demand): Promise<Link> {
    const waiting = loan.slots?.acquire(deadline);
    if (waiting) await waiting;
    const address = (loan.address = this.addresses[this.#current]!);
    this.checkOpen();
    let link;
    while ((link = this.#idle.pop()) && !(link.address === address && link.isOpen)) link.close();
    loan.link = link ?? (await this.#open(address));
    loan.link.expireIn(this.attemptTimeout + block);
    return loan.link;
  }

  async #open(address: Address): Promise<Link> {
    const link = new Link(address, this.attemptTimeout);
    try {
      link.expireIn(this.attemptTimeout);
      const { server, version, database_id } = await link.open();
      const isOld = `${version}`.localeCompare(limits.SERVER_VERSION_MIN, "en", { numeric: true }) < 0;
      if (`${server}` !== "sierradb" || isOld || !database_id) {
        throw new Unsupported(
          `${address.name} runs ${server} ${version}, but this package needs SierraDB ` +
            `${limits.SERVER_VERSION_MIN} or later: check the address, or upgrade the server`,
        );
      }
      this.databaseId ||= `${database_id}`;
      if (this.databaseId !== `${database_id}`) {
        this.failOver(address);
        throw new DatabaseChanged(
          `${address.name} has database ${database_id}, not ${this.databaseId}: check the address, ` +
            "or after a restore rebuild what was derived from the events and connect again",
        );
      }
      return link;
    } catch (error) {
      link.close();
      throw error;
    }
  }
}

/** A semaphore whose waiters give up at their deadline. */
class Slots {
  readonly #waiters = new Set<() => void>();

  constructor(private free: number) {}

  /** Returns a promise only if the caller must wait. */
  acquire(deadline: number): Promise<void> | undefined {
    if (this.free > 0) {
      this.free--;
      return undefined;
    }
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#waiters.delete(wake);
        reject(new Unavailable("all connections stayed busy: send fewer requests at once"));
      }, Math.min(Math.max(0, deadline - performance.now()), limits.TIMER_MAX_MS));
      const wake = (): void => {
        this.#waiters.delete(wake);
        clearTimeout(timer);
        resolve();
      };
      this.#waiters.add(wake);
    });
  }

  release(): void {
    const [wake] = this.#waiters;
    if (wake) wake();
    else this.free++;
  }
}
