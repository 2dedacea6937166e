// Lends connections whose server version and database id have been checked.
//
// Requests that start in one turn of the event loop share a connection, so they need one system call.
// Later requests take another one, because replies come in order and a slow request would delay them.

import type { Address } from "./address.js";
import { Closed, DatabaseChanged, Invalid, Unavailable } from "./errors.js";
import * as limits from "./limits.js";
import { Link } from "./link.js";
import { Router, type LayoutReply } from "./router.js";

/** A node is too old. During an upgrade, another node can be new enough. */
export class Unsupported extends Invalid {}

export interface Demand {
  deadline: number;
  leader: Address | undefined;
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

/** The requests for one leader, or for none. They have their own slots, so that a frozen node cannot occupy all. */
interface Queue {
  slots: Slots;
  shared?: Loan;
}

export class Pool {
  readonly router: Router;
  /** The connection that was used last is at the end. */
  readonly #idle: Link[] = [];
  readonly #polling = new Set<Link>();
  readonly #queues = new Map<Address | undefined, Queue>();
  readonly #blockingSlots = new Slots(limits.BLOCKING_CONNECTIONS_MAX);
  #isClosed = false;

  constructor(readonly addresses: readonly Address[], readonly attemptTimeout: number, public databaseId: string) {
    this.router = new Router(addresses, (address) => this.#askLeads(address));
    for (const leader of [undefined, ...addresses]) this.#queues.set(leader, { slots: new Slots(limits.CONNECTIONS_MAX) });
  }

  /** The caller must await `ready` unless `link` is set, and call `giveBack` whatever happens. */
  borrow(demand: Demand): Loan {
    const { use, block } = demand;
    const queue = this.#queues.get(demand.leader)!;
    if (use === "shared" && queue.shared?.users && queue.shared.users < limits.PIPELINE_MAX) {
      queue.shared.users++;
      return queue.shared;
    }
    const loan: Loan = { users: 1, slots: use === "worker" ? undefined : block ? this.#blockingSlots : queue.slots };
    loan.ready = this.#connect(loan, demand);
    if (use === "shared") {
      queue.shared = loan;
      setImmediate(() => (queue.shared = undefined));
    }
    return loan;
  }

  giveBack(loan: Loan): void {
    if (--loan.users > 0 || !loan.address) return;
    if (loan.link) this.#keep(loan.link);
    loan.slots?.release();
  }

  checkOpen(): void {
    if (this.#isClosed) throw new Closed("the store is closed");
  }

  close(): void {
    this.#isClosed = true;
    this.closeIdle();
    for (const link of this.#polling) link.close();
  }

  closeIdle(): void {
    for (const link of this.#idle.splice(0)) link.close();
  }

  #keep(link: Link): void {
    if (!link.isOpen || this.#isClosed) return link.close();
    link.keep();
    if (this.#idle.push(link) > limits.IDLE_CONNECTIONS_MAX) this.#idle.shift()!.close();
  }

  #takeIdle(address: Address): Link | undefined {
    for (let index = this.#idle.length - 1; index >= 0; index--) {
      const link = this.#idle[index]!;
      if (link.address !== address && this.router.layout) continue;
      this.#idle.splice(index, 1);
      if (link.address === address && link.isOpen) return link;
      link.close();
    }
    return undefined;
  }

  async #askLeads(address: Address): Promise<number[]> {
    const link = this.#takeIdle(address) ?? new Link(address, this.attemptTimeout);
    this.#polling.add(link);
    try {
      if (!link.isOpen) await this.#open(link);
      link.expireIn(this.attemptTimeout);
      return (await link.send<LayoutReply>(["HELLO", "3", "LAYOUT"])).leads;
    } catch (error) {
      // A firewall may have dropped the idle connections too.
      for (let idle; (idle = this.#takeIdle(address)); ) idle.close();
      throw error;
    } finally {
      this.#polling.delete(link);
      this.#keep(link);
    }
  }

  async #connect(loan: Loan, { deadline, block, leader }: Demand): Promise<Link> {
    const waiting = loan.slots?.acquire(deadline);
    if (waiting) await waiting;
    const address = (loan.address = this.router.choose(leader));
    this.checkOpen();
    loan.link = this.#takeIdle(address) ?? (await this.#open(new Link(address, this.attemptTimeout)));
    loan.link.expireIn(this.attemptTimeout + block);
    return loan.link;
  }

  async #open(link: Link): Promise<Link> {
    const { address } = link;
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
