// Transactions on a volume. A committed one adds 1 to every row, and each row has its own page.
package main

import (
	"database/sql"
	"fmt"
	"os"
	"time"

	sqlite3 "github.com/mattn/go-sqlite3"
)

const schema = `DROP TABLE IF EXISTS t; CREATE TABLE t (count, pad);
	WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 30)
	INSERT INTO t SELECT 0, zeroblob(3000) FROM n`

func transact(action, driver, journalMode string) {
	// With a small cache, uncommitted pages reach the file.
	dsn := "/data/locks.db?_cache_size=1&_txlock=immediate&_journal=" + journalMode
	if action == "probe" {
		equal(must(sql.Open(driver, dsn+"&_timeout=0")).Ping().(sqlite3.Error).Code, sqlite3.ErrBusy)
		return
	}
	db := must(sql.Open(driver, dsn+"&_timeout=60000"))
	increment := func() *sql.Tx {
		tx := must(db.Begin())
		var count int
		must(0, tx.QueryRow("SELECT DISTINCT count FROM t").Scan(&count))
		must(tx.Exec("UPDATE t SET count = ?", count+1))
		return tx
	}

	switch action {
	case "create":
		must(0, os.RemoveAll("/data/stop"))
		must(db.Exec(schema))
	case "write":
		must(0, increment().Commit())
		fmt.Println("started")
		commits := 1
		for ; !exists("/data/stop"); commits++ {
			must(0, increment().Commit())
		}
		fmt.Println(commits)
	case "stop":
		must(0, os.WriteFile("/data/stop", nil, 0o600))
	case "hang":
		increment()
		fmt.Println("started")
		time.Sleep(time.Hour)
	case "recover":
		equal(value(db, "PRAGMA integrity_check"), "ok")
		// This needs a temporary file.
		must(db.Exec("VACUUM"))
		fmt.Println(value(db, "SELECT min(count) FROM t HAVING min(count) = max(count)"))
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
