//go:build go1.27

// Package sqlite3 substitutes for github.com/mattn/go-sqlite3, which needs cgo. A program that uses a part of the API
// that is missing here fails to compile.
package sqlite3

import (
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"coracle.dev/sqlite/engine"
	"github.com/ncruces/go-sqlite3"
)

type (
	SQLiteDriver struct {
		Extensions  []string
		ConnectHook func(*SQLiteConn) error
	}
	SQLiteConn   struct{ *engine.Conn }
	SQLiteStmt   = engine.Stmt
	SQLiteRows   = engine.Rows
	SQLiteTx     = engine.Tx
	SQLiteResult = engine.Result
)

// SQLiteTimestampFormats are tried in order when a time is read. The first is used to store times.
var SQLiteTimestampFormats = engine.TimeFormats

// Programs can change this with the linker's -X flag.
var driverName = "sqlite3"

// The original's build tags that change a default.
var pragmasByTag = map[string]string{
	"sqlite_foreign_keys":       "foreign_keys=1",
	"sqlite_secure_delete":      "secure_delete=1",
	"sqlite_secure_delete_fast": "secure_delete=fast",
	"sqlite_vacuum_full":        "auto_vacuum=full",
	"sqlite_vacuum_incr":        "auto_vacuum=incremental",
}

func init() {
	if driverName != "" {
		sql.Register(driverName, &SQLiteDriver{})
	}
}

func (d *SQLiteDriver) Open(dsn string) (driver.Conn, error) {
	if len(d.Extensions) > 0 {
		return nil, errExtensions
	}
	options, err := engine.ParseOptions(dsn)
	if err != nil {
		return nil, err
	}
	dialect, err := newDialect(options)
	if err != nil {
		return nil, err
	}
	opened, err := engine.Open(options, dialect)
	if err != nil {
		return nil, err
	}

	conn := &SQLiteConn{opened}
	if d.ConnectHook != nil {
		if err := d.ConnectHook(conn); err != nil {
			conn.Close()
			return nil, err
		}
	}
	return conn, nil
}

func newDialect(options *engine.Options) (engine.Dialect, error) {
	// Both modes are safe, because database/sql never shares a connection.
	if _, err := options.TakeChoice("_mutex", "no", "full"); err != nil {
		return engine.Dialect{}, err
	}
	var location *time.Location
	if name := options.Take("_loc"); strings.EqualFold(name, "auto") {
		location = time.Local
	} else if name != "" {
		var err error
		if location, err = time.LoadLocation(name); err != nil {
			return engine.Dialect{}, fmt.Errorf("invalid _loc: %w", err)
		}
	}

	pragmas := []string{"busy_timeout=5000"}
	for _, tag := range buildTags() {
		if tag == "sqlite_icu" || tag == "icu" {
			return engine.Dialect{}, fmt.Errorf("unsupported build tag %s: SQLite has no ICU support on WASI", tag)
		}
		if pragma, isKnown := pragmasByTag[tag]; isKnown {
			pragmas = append(pragmas, pragma)
		}
	}
	return engine.Dialect{
		Pragmas:     pragmas,
		Synchronous: "normal",
		EncodeTime:  func(value time.Time) any { return value.Format(SQLiteTimestampFormats[0]) },
		Decode:      func(declared string, value any) any { return decode(declared, value, location) },
		NewError:    newError,

		PreparesOneStatement: true,
	}, nil
}

func buildTags() []string {
	if info, isPresent := debug.ReadBuildInfo(); isPresent {
		for _, setting := range info.Settings {
			if setting.Key == "-tags" {
				return strings.Split(setting.Value, ",")
			}
		}
	}
	return nil
}

func decode(declared string, value any, location *time.Location) any {
	if number, isInteger := value.(int64); isInteger && declared == "BOOLEAN" {
		return number > 0
	}
	if !engine.IsTime(declared) && declared != "TIMESTAMP WITH TIME ZONE" {
		return value
	}

	var decoded time.Time
	switch value := value.(type) {
	case int64:
		decoded = engine.UnixTime(value)
	case string:
		// The original also returns the zero time for text that it cannot parse.
		decoded, _ = engine.ParseTime(SQLiteTimestampFormats, strings.TrimSuffix(value, "Z"), time.UTC)
	default:
		return value
	}
	if location != nil {
		return decoded.In(location)
	}
	return decoded
}

// Version returns SQLite's version as text and as a number, and its source ID.
func Version() (version string, number int, sourceID string) {
	db := sql.OpenDB(engine.Connector{Source: &SQLiteDriver{}, DSN: ":memory:"})
	defer db.Close()
	if err := db.QueryRow("SELECT sqlite_version(), sqlite_source_id()").Scan(&version, &sourceID); err != nil {
		panic(err)
	}
	for part := range strings.SplitSeq(version, ".") {
		digits, _ := strconv.Atoi(part)
		number = number*1000 + digits
	}
	return version, number, sourceID
}

var errExtensions = errors.New("failed to load a SQLite extension: WASI has no shared libraries")

func (c *SQLiteConn) LoadExtension(_, _ string) error { return errExtensions }

func (c *SQLiteConn) AutoCommit() bool { return c.Raw.GetAutocommit() }

func (c *SQLiteConn) GetFilename(schema string) string { return c.Raw.Filename(schema).String() }

func (c *SQLiteConn) GetLimit(id int) int { return c.SetLimit(id, -1) }

func (c *SQLiteConn) SetLimit(id, value int) int {
	return c.Raw.Limit(sqlite3.LimitCategory(id), value)
}

// SQLiteBackup copies a database in steps.
type SQLiteBackup struct {
	*sqlite3.Backup
	source *SQLiteConn
}

// Backup overwrites a database of c with one of source. Connections share no memory, so the target must be a file.
func (c *SQLiteConn) Backup(schema string, source *SQLiteConn, sourceSchema string) (*SQLiteBackup, error) {
	path := c.GetFilename(schema)
	if _, err := os.Stat(path); err != nil {
		return nil, fmt.Errorf("invalid backup target %q: expected a database in a file", schema)
	}
	backup, err := source.Raw.BackupInit(sourceSchema, path)
	if err != nil {
		return nil, source.Translate(err)
	}
	return &SQLiteBackup{backup, source}, nil
}

// Step reports no error if a database is locked, because the caller can try again.
func (b *SQLiteBackup) Step(pages int) (bool, error) {
	isDone, err := b.Backup.Step(pages)
	if errors.Is(err, sqlite3.BUSY) || errors.Is(err, sqlite3.LOCKED) {
		return false, nil
	}
	return isDone, b.source.Translate(err)
}

func (b *SQLiteBackup) Finish() error { return b.Close() }

func (b *SQLiteBackup) Close() error { return b.source.Translate(b.Backup.Close()) }
