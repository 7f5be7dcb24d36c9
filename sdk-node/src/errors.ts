/**
 * The errors of the client: one class for each kind of error of the Rust client, all of them a {@link QuorateError}. The Rust
 * client chooses the kind and the text.
 */

/** The properties that every error has. */
export interface ErrorDetails {
  /** A stable, machine-readable error code such as `timeout` or `storage_full`. More specific than the error's type. */
  readonly code: string;
  /** Whether retrying the same call later may succeed. */
  readonly retryable?: boolean;
  /** Whether the write may have been stored, and may therefore become visible, even though the call failed. */
  readonly maybeApplied?: boolean;
  /** The last node that was tried. */
  readonly node?: string | undefined;
  /** The number of times the operation was sent to a node. */
  readonly attempts?: number;
  /** The time between the start of the call and the failure, in milliseconds. */
  readonly elapsedMs?: number;
  /** The number of replicas required, if too few succeeded. */
  readonly need?: number | undefined;
  /** The number of replicas that succeeded, if too few did. */
  readonly got?: number | undefined;
}

/** The base class of all errors from calls to the cluster. A missing key is not an error. */
export class QuorateError extends Error implements ErrorDetails {
  readonly code: string;
  readonly retryable: boolean;
  readonly maybeApplied: boolean;
  readonly node: string | undefined;
  readonly attempts: number;
  readonly elapsedMs: number;
  readonly need: number | undefined;
  readonly got: number | undefined;
  /**
   * If entries of a batch failed, the result or error of every entry, in input order.
   *
   * The batch's error has the class and code of the first failure that is not retryable, or else of the first failure.
   * It is `maybeApplied` if any write succeeded or may have.
   */
  declare readonly results?: readonly unknown[];

  constructor(message: string, details: ErrorDetails) {
    super(message);
    this.code = details.code;
    this.retryable = details.retryable ?? false;
    this.maybeApplied = details.maybeApplied ?? false;
    this.node = details.node;
    this.attempts = details.attempts ?? 0;
    this.elapsedMs = details.elapsedMs ?? 0;
    this.need = details.need;
    this.got = details.got;
  }

  override get name(): string {
    return this.constructor.name;
  }
}

/** The operation timed out. */
export class TimeoutError extends QuorateError {}

/** Too few replicas are reachable or able to serve the request. */
export class UnavailableError extends QuorateError {}

/** Too few replicas responded to the coordinator in time. */
export class QuorumTimeoutError extends QuorateError {}

/** A node or the client's own limits rejected the request before it had any effect. Retry later. */
export class OverloadedError extends QuorateError {}

/** The key has reached the sibling limit. Read it, merge the values, and write the result with the read's context. */
export class TooManySiblingsError extends QuorateError {}

/**
 * A conditional write failed because the key's current value did not match. Read the key again
 * before retrying.
 */
export class ConflictError extends QuorateError {}

/** A condition of a transaction was false, so none of its actions took effect. */
export class ConditionError extends ConflictError {
  /** The position of the action in the transaction, from 0. If several conditions were false, that of the first. */
  readonly index: number;
  /** The name of the action's bucket. */
  readonly bucket: string;
  /** The group, if the key is an item of one. */
  readonly group: Buffer | undefined;
  /** The action's key: the string that was passed, or a copy of the bytes. */
  readonly key: string | Buffer;

  constructor(message: string, details: ErrorDetails & Partial<Pick<ConditionError, 'index' | 'bucket' | 'group' | 'key'>>) {
    super(message, details);
    this.index = details.index ?? 0;
    this.bucket = details.bucket ?? '';
    this.group = details.group;
    this.key = details.key ?? '';
  }
}

/** A single value was requested, but the key has siblings. Merge them, or use `update`. */
export class SiblingsError extends QuorateError {}

/** A key, value or context exceeds its size limit. */
export class TooLargeError extends QuorateError {}

/** The request is invalid. Retrying it unchanged will not help. */
export class InvalidRequestError extends QuorateError {}

/** The credentials are missing or invalid. */
export class UnauthenticatedError extends QuorateError {}

/** The user lacks permission for the request. */
export class ForbiddenError extends QuorateError {}

/**
 * No node was reachable, the connection was lost before the response arrived, or the node belongs to a different
 * cluster.
 */
export class ConnectionError extends QuorateError {}

/** The client was closed. */
export class ClientClosedError extends QuorateError {}

/** The replicas' records for the key failed checksum verification. */
export class CorruptError extends QuorateError {}

/** A stored value is not valid text or JSON, or its codec rejected it. */
export class DecodeError extends QuorateError {
  /** The bucket that contains the key. */
  readonly bucket: string;
  /** The group, if the key is an item of one. */
  readonly group: Buffer | undefined;
  readonly key: Buffer;
  /** The bytes that could not be decoded. */
  readonly bytes: Buffer;

  constructor(message: string, details: ErrorDetails & Partial<Pick<DecodeError, 'bucket' | 'group' | 'key' | 'bytes'>> & { cause?: unknown }) {
    super(message, details);
    this.bucket = details.bucket ?? '';
    this.group = details.group;
    this.key = details.key ?? Buffer.alloc(0);
    this.bytes = details.bytes ?? Buffer.alloc(0);
    if ('cause' in details) {
      Object.defineProperty(this, 'cause', { value: details.cause, writable: true, configurable: true });
    }
  }
}

/** A bug in the client or a node. */
export class InternalError extends QuorateError {}
