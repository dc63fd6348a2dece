// Slots, which keep the idempotency keys that a client makes up from filling the records of shards.
//
// A shard keeps only the newest answer of each slot, and refuses an older call. A slot therefore serves one call at a
// time, and serves another only after a definite answer. The key of a call names its slot, so that a repeat with that
// key finds the record from any process.

/** @typedef {{ name: string, number: number }} Slot */

export const SLOT_HEADER = "Quoring-Slot";
const MAX_NUMBER = 1_000_000_000;
const MAX_FREE_SLOTS = 4096;

const drawn = new Uint32Array(4);

const randomName = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");

/** Draws anew each time. Two processes from one snapshot would repeat a counter, or the buffer of `randomUUID`. */
export const randomKey = () => crypto.getRandomValues(drawn).join("-");

/** @type {(slot: Slot, random: string) => string} */
export const keyIn = ({ name, number }, random) => `slot:${name}:${number}:${random}`;

/** @type {(key: string) => Record<string, string>} The header for the slot that the key of a cell's write names. */
export function slotHeaders(key) {
  const found = /^slot:([\da-f]{32}:([1-9]\d{0,9})):./.exec(key);
  return found && Number(found[2]) <= MAX_NUMBER ? { [SLOT_HEADER]: found[1] } : {};
}

/** The free slots of a client. */
export class Slots {
  #isOffered = false;
  /** @type {Slot[]} */
  #free = [];
  /** Tells this process from the one whose snapshot it has started from. */
  #origin = performance.timeOrigin;

  /**
   * Learns from the answer to a write whether the cluster offers slots.
   * @type {(answer: import("./failures.js").Answer, isInSlot: boolean) => void}
   */
  note({ status, headers }, isInSlot) {
    if (status < 300 && headers.get(SLOT_HEADER) === "offered") this.#isOffered = true;
    // The slot itself may be what the node cannot serve.
    else if (status === 503 && isInSlot) this.#isOffered = false;
  }

  /** @type {() => Slot | null} Returns a slot with the number for one call, if the cluster offers slots. */
  take() {
    if (!this.#isOffered) return null;
    if (this.#origin !== performance.timeOrigin) this.forget();
    const { name, number } = this.#free.pop() ?? { name: randomName(), number: 0 };
    return { name, number: number + 1 };
  }

  /** Drops the free slots, because a copy of this process uses them, too. */
  forget() {
    [this.#free, this.#origin] = [[], performance.timeOrigin];
  }

  /**
   * Frees the slot of a call that has a definite answer. Any other call may be repeated, and needs its record.
   * @param {Slot | null} slot
   */
  giveBack(slot) {
    if (slot && slot.number < MAX_NUMBER && this.#free.length < MAX_FREE_SLOTS) this.#free.push(slot);
  }
}
