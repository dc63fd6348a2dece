// What the package uses of Node 20, and what TypeScript 4.8 does not know of browsers. No types can be installed for
// them without the npm registry.

declare module "node:process" {
  const process: {
    env: Record<string, string | undefined>;
    argv: string[];
    pid: number;
    on(event: "exit", listener: () => void): void;
  };
  export default process;
}

declare module "node:async_hooks" {
  export class AsyncLocalStorage<Store> {
    getStore(): Store | undefined;
    run<T>(store: Store, work: () => T): T;
    disable(): void;
  }
}

declare module "node:fs" {
  export function readFileSync(path: string | URL): Uint8Array;
  export function writeFileSync(path: string, text: string): void;
  export function openSync(path: string, flags: string): number;
  export function closeSync(descriptor: number): void;
  export function mkdtempSync(prefix: string): string;
  export function rmSync(path: string, options: { recursive: boolean; force: boolean; maxRetries: number }): void;
}

declare module "node:child_process" {
  interface Child {
    pid?: number;
    exitCode: number | null;
    signalCode: string | null;
    kill(signal: string): void;
    ref(): void;
    unref(): void;
  }
  export function spawn(program: string, words: string[], options: { cwd: string; env: object; stdio: object }): Child;
}

declare module "node:events" {
  export function once(emitter: object, event: string): Promise<unknown[]>;
}

declare module "node:net" {
  interface Server {
    listen(port: number, host: string): Server;
    address(): { port: number };
    close(): Server;
  }
  export function createServer(): Server;
}

declare module "node:os" {
  export function tmpdir(): string;
}

declare module "node:path" {
  export function resolve(...parts: string[]): string;
}

declare module "node:stream" {
  export const Readable: { toWeb(stream: unknown): ReadableStream<Uint8Array> };
}

declare module "node:timers/promises" {
  export function setTimeout(ms: number, value?: undefined, options?: { signal?: AbortSignal }): Promise<void>;
}

declare module "node:assert/strict" {
  const assert: {
    (value: unknown): asserts value;
    equal(actual: unknown, expected: unknown): void;
    deepEqual(actual: unknown, expected: unknown): void;
    rejects(promise: Promise<unknown>, expected: unknown): Promise<void>;
  };
  export default assert;
}

declare module "node:tls" {
  export function createSecureContext(options: { ca?: string; cert?: string; key?: string }): object;
}

declare module "node:https" {
  interface Answer {
    statusCode: number;
    headers: Record<string, string>;
    resume(): void;
  }
  export class Agent {
    constructor(options: { keepAlive: boolean; timeout: number; secureContext: object });
  }
  export function request(
    url: string,
    options: { method?: string; headers?: HeadersInit; signal?: AbortSignal | null; agent: Agent },
    onAnswer: (answer: Answer) => void,
  ): { on(event: "error", listener: (error: Error) => void): void; end(body?: unknown): void };
}
