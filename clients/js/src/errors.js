// Why a call has failed. `types.d.ts` says what each error means.

export class QuoringError extends Error {
  name = "QuoringError";
  /** @type {number | null} */
  status = null;
  /** @type {string | null} */
  kind = null;
  /** @type {string | null} */
  requestId = null;
  /** @type {import("../types.js").QuoringError["failed"]} */
  failed = null;
  mayHaveBeenApplied = false;
}

export class OutcomeUnknown extends QuoringError {
  name = "OutcomeUnknown";
  mayHaveBeenApplied = true;
  /** @type {string | null} */
  idempotencyKey = null;
}

export class Unavailable extends QuoringError {
  name = "Unavailable";
}

export class Conflict extends QuoringError {
  name = "Conflict";
  /** @type {bigint | null} */
  version = null;
}

export class Refused extends QuoringError {
  name = "Refused";
}

export class Unauthorized extends QuoringError {
  name = "Unauthorized";
}

export class Forbidden extends QuoringError {
  name = "Forbidden";
}

export class TooLarge extends QuoringError {
  name = "TooLarge";
}

export class Gone extends QuoringError {
  name = "Gone";
}

export class Locked extends QuoringError {
  name = "Locked";
}

export class LeaseLost extends QuoringError {
  name = "LeaseLost";
}

export class LockLost extends LeaseLost {
  name = "LockLost";
}

export class ForeignAnswer extends QuoringError {
  name = "ForeignAnswer";
}

export class BatchFailed extends QuoringError {
  name = "BatchFailed";
  /** @type {import("../types.js").BatchFailed["results"]} */
  results = [];
}
