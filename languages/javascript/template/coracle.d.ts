// Type definitions for the modules that `coracle build` provides. All operations are synchronous, and throw on failure.

declare module 'coracle:kv' {
  /** Returns a key-value store that the application's replicas share. The default name is `default`. */
  export function openStore(name?: string): Store;

  export interface Store {
    /** Returns a value as text, or `null` if the key does not exist. */
    get(key: string): string | null;
    getBytes(key: string): Uint8Array<ArrayBuffer> | null;
    getJson<T = unknown>(key: string): T | null;
    has(key: string): boolean;
    set(key: string, value: string | ArrayBuffer | ArrayBufferView): void;
    setJson(key: string, value: unknown): void;
    delete(key: string): void;
    /** Atomically adds `delta`, or 1, and returns the sum. The sum is a `bigint` only if it is not a safe integer. */
    increment(key: string, delta?: number | bigint): number | bigint;
    /** Atomically replaces a value and returns the new one. `change` is called again after a conflicting write. */
    update(key: string, change: (current: string | null) => string): string;
    keys(): IterableIterator<string>;
  }
}

declare module 'coracle:sqlite' {
  /** Returns a database on the application's volume. The default name is `default`. */
  export function openDatabase(name?: string): Database;

  /** An integer is a `bigint` only if it is not a safe integer. */
  export type Value = null | number | bigint | string | Uint8Array<ArrayBuffer>;
  export type Parameter = Value | boolean | ArrayBuffer | ArrayBufferView;

  /** Each call runs one statement. The parameters replace its `?` placeholders. */
  export interface Database {
    all<Row = Record<string, Value>>(sql: string, ...parameters: Parameter[]): Row[];
    /** Returns the first row, or `null` if there is none. */
    get<Row = Record<string, Value>>(sql: string, ...parameters: Parameter[]): Row | null;
    /** Returns each row as an array. */
    values(sql: string, ...parameters: Parameter[]): Value[][];
    run(sql: string, ...parameters: Parameter[]): { changes: number; lastInsertRowid: number | bigint };
    /** Commits when `body` returns, and rolls back if it throws. `body` must be synchronous. */
    transaction<T>(body: () => T extends PromiseLike<unknown> ? never : T): T;
  }
}
