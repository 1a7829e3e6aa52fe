// Applies D1 migrations, and records them in the same table as `wrangler d1 migrations apply`.
import { readFileSync, readdirSync } from 'node:fs';
import { splitStatements } from '../runtime/bindings/sqlite/statements.js';
import { rejectTransactionControl, transaction } from './d1.js';

/** How long to wait for another process that is migrating the database, in milliseconds. The start then fails. */
const LOCK_MS_MAX = 5 * 60_000;
const SQLITE_BUSY = 5;

/** Applies all pending files of `directory`, or none. */
export function migrate(connection, directory, tableName) {
  const table = `"${tableName.replaceAll('"', '""')}"`;
  const files = readdirSync(directory)
    .filter((name) => name.endsWith('.sql'))
    .sort((a, b) => Number.parseInt(a, 10) - Number.parseInt(b, 10) || (a < b ? -1 : 1));

  const pending = () => {
    const rows = connection.prepare(`SELECT name FROM ${table}`).all();
    const applied = new Set(rows.map((row) => row.name));
    return files.filter((name) => !applied.has(name));
  };
  const apply = (name) => {
    try {
      for (const statement of splitStatements(readFileSync(`${directory}/${name}`, 'utf8'))) {
        rejectTransactionControl(statement);
        connection.exec(statement.sql);
      }
    } catch (error) {
      throw new Error(`failed to apply migration ${name}: ${error.message}`);
    }
    connection.prepare(`INSERT INTO ${table} (name) VALUES (?)`).run(name);
    return name;
  };

  const applied = retryWhileLocked(() => {
    connection.exec(`CREATE TABLE IF NOT EXISTS ${table} (
      id INTEGER PRIMARY KEY AUTOINCREMENT,
      name TEXT UNIQUE,
      applied_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP NOT NULL
    )`);
    if (pending().length === 0) return [];
    // Another process may apply the files before this one gets the lock.
    return transaction(connection, 'IMMEDIATE', () => pending().map(apply));
  });
  for (const name of applied) console.log(`applied migration ${name}`);
}

/** Repeats an operation while the database is locked. Each attempt waits for the lock. */
function retryWhileLocked(operation) {
  const deadline = Date.now() + LOCK_MS_MAX;
  for (;;) {
    try {
      return operation();
    } catch (error) {
      if (error.errcode !== SQLITE_BUSY || Date.now() > deadline) throw error;
    }
  }
}
