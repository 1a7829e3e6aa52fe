// Checks the behavior in which ncruces/go-sqlite3 differs from the drivers that it substitutes.
package main

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"os"
	"strings"
	"time"

	sqlite3 "github.com/mattn/go-sqlite3"
	"modernc.org/sqlite"
	codes "modernc.org/sqlite/lib"
)

const endlessQuery = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"

var moment = time.Date(2020, 1, 2, 3, 4, 5, 0, time.UTC)

func value(db *sql.DB, query string, args ...any) (result any) {
	must(0, db.QueryRow(query, args...).Scan(&result))
	return result
}

// common returns the error of a duplicate key.
func common(db *sql.DB) error {
	must(db.Exec("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, at DATETIME, ok BOOLEAN); -- end"))
	result := must(db.Exec("INSERT INTO t VALUES (7, :name, :at, 1)", sql.Named("at", moment), sql.Named("name", "a")))
	equal(must(result.LastInsertId()), int64(7))
	equal(value(db, "SELECT at FROM t").(time.Time).Equal(moment), true)
	equal(value(db, "SELECT '2020-01-02T03:04:05Z'"), "2020-01-02T03:04:05Z")
	equal(value(db, `SELECT "text"`), "text")
	equal(value(db, "SELECT typeof(?)", []byte{}), "blob")
	must(db.Exec("CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)"))

	// A transaction is deferred, so it does not exclude another connection's write.
	tx := must(db.Begin())
	must(db.Exec("INSERT INTO t (name) VALUES ('b')"))
	must(tx.Exec("DELETE FROM t"))
	must(0, tx.Rollback())
	equal(value(db, "SELECT count(*) FROM t"), int64(2))

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
	defer cancel()
	_, err := db.ExecContext(ctx, endlessQuery)
	equal(err, context.DeadlineExceeded)

	// A query runs even if no row is requested.
	must(0, must(db.Query("INSERT INTO boxes VALUES (1, 0, 1)")).Close())
	equal(value(db, "SELECT count(*) FROM boxes"), int64(1))

	_, err = db.Exec("INSERT INTO t (name) VALUES ('a')")
	return err
}

// canceledTransaction checks that the connection, and so a database in its memory, outlives a canceled transaction.
func canceledTransaction(driver string) {
	db := must(sql.Open(driver, ":memory:"))
	db.SetMaxOpenConns(1)
	must(db.Exec("CREATE TABLE t (i); INSERT INTO t VALUES (1)"))

	ctx, cancel := context.WithCancel(context.Background())
	must(must(db.BeginTx(ctx, nil)).Exec("DELETE FROM t"))
	cancel()
	equal(value(db, "SELECT count(*) FROM t"), int64(1))
}

type product struct{ total int64 }

func (p *product) Step(factor int64) { p.total *= factor }
func (p *product) Done() int64       { return p.total }

func mattn() {
	dir := must(os.MkdirTemp("", ""))
	db := must(sql.Open("sqlite3", dir+"/a.db?_journal=WAL&_timeout=123"))
	failure := common(db).(sqlite3.Error)
	equal(failure.Code, sqlite3.ErrConstraint)
	equal(failure.ExtendedCode, sqlite3.ErrConstraintUnique)
	equal(failure.Error(), "UNIQUE constraint failed: t.name")
	equal(value(db, "SELECT at || '' FROM t"), "2020-01-02 03:04:05+00:00")
	equal(value(db, "SELECT ok FROM t"), true)
	equal(value(db, "PRAGMA journal_mode"), "wal")
	equal(value(db, "PRAGMA busy_timeout"), int64(123))
	equal(value(db, "PRAGMA foreign_keys"), int64(0))

	// In WAL mode, an open cursor does not block a writer.
	rows := must(db.Query("SELECT id FROM t"))
	equal(rows.Next(), true)
	must(db.Exec("INSERT INTO t (name) VALUES (?); INSERT INTO t (name) VALUES (?)", "c", "d"))
	must(0, rows.Close())
	equal(value(db, "SELECT max(name) FROM t"), "d")

	// Only the first statement of a prepared script runs.
	must(must(db.Prepare("CREATE TABLE zoned (at timestamp with time zone); DROP TABLE zoned")).Exec())
	must(db.Exec("INSERT INTO zoned VALUES (?)", moment))
	equal(value(db, "SELECT at FROM zoned").(time.Time).Equal(moment), true)
	canceledTransaction("sqlite3")

	var connections []*sqlite3.SQLiteConn
	sql.Register("hooked", &sqlite3.SQLiteDriver{ConnectHook: func(conn *sqlite3.SQLiteConn) error {
		connections = append(connections, conn)
		return errors.Join(
			conn.RegisterFunc("repeat", strings.Repeat, true),
			conn.RegisterAggregator("product", func() *product { return &product{1} }, true),
		)
	}})
	const shared = "file::memory:?cache=shared&_fk=on"
	hooked := must(sql.Open("hooked", shared))
	must(hooked.Exec("CREATE TABLE n (i); INSERT INTO n VALUES (3), (4)"))
	equal(value(hooked, "SELECT repeat(product(i) || '', 2) FROM n"), "1212")
	equal(value(hooked, "PRAGMA foreign_keys"), int64(1))
	equal(value(must(sql.Open("sqlite3", shared)), "SELECT count(*) FROM n"), int64(2))

	copied := must(sql.Open("hooked", dir+"/copy.db"))
	must(0, copied.Ping())
	backup := must(connections[1].Backup("main", connections[0], "main"))
	equal(must(backup.Step(-1)), true)
	must(0, backup.Finish())
	equal(value(copied, "SELECT count(*) FROM n"), int64(2))
}

func modernc() {
	sqlite.MustRegisterScalarFunction("twice", 1, func(_ *sqlite.FunctionContext, args []driver.Value) (driver.Value, error) {
		return 2 * args[0].(int64), nil
	})
	path := must(os.MkdirTemp("", "")) + "/a.db"
	db := must(sql.Open("sqlite", path+"?_pragma=foreign_keys(1)"))
	failure := common(db).(*sqlite.Error)
	equal(failure.Code(), codes.SQLITE_CONSTRAINT_UNIQUE)
	equal(failure.Error(), "constraint failed: UNIQUE constraint failed: t.name (2067)")
	equal(value(db, "SELECT at || '' FROM t"), "2020-01-02 03:04:05 +0000 UTC")
	equal(value(db, "PRAGMA foreign_keys"), int64(1))
	equal(value(db, "SELECT twice($2) - $1", 1, 10), int64(19))
	must(db.Exec("CREATE VIRTUAL TABLE words USING fts5(text); INSERT INTO words VALUES ('one two')"))
	equal(value(db, "SELECT count(*) FROM words('two')"), int64(1))
	canceledTransaction("sqlite")

	// An interrupted script does not leave its transaction open, where later writes would never be committed.
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err := db.ExecContext(ctx, "BEGIN; "+endlessQuery+"; COMMIT")
	equal(err, context.DeadlineExceeded)
	must(db.Exec("CREATE TABLE later (name varchar(9))"))
	must(0, db.Close())

	db = must(sql.Open("sqlite", path+"?_pragma=journal_mode(wal)"))
	rows := must(db.Query("SELECT name FROM later"))
	equal(must(rows.ColumnTypes())[0].DatabaseTypeName(), "VARCHAR(9)")
	must(0, rows.Close())
	// In WAL mode, each commit is still synced.
	equal(value(db, "PRAGMA synchronous"), int64(2))
}

func unsupportedOptions() {
	for _, option := range []string{"_auth_user", "_journal", "_txlock"} {
		err := must(sql.Open("sqlite3", ":memory:?"+option+"=other")).Ping()
		equal(strings.Contains(err.Error(), option), true)
	}
}
